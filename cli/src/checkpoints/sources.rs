//! Chooses the nodes from which to download a checkpoint.

use convoy_common::ids::NodeId;
use convoy_proto::v1;

/// The nodes to try, in order: the checkpoint's recorded holders, if any. Otherwise it is in a
/// shared folder or on the node that wrote it, so the job's nodes come first, then all other live
/// nodes.
pub(super) fn source_nodes(
    view: &v1::JobView,
    checkpoint: &v1::Manifest,
    nodes: Vec<v1::NodeView>,
) -> Vec<NodeId> {
    let holders = checkpoint.holders.iter().map(|holder| &holder.node_id);
    let job_nodes = view.workers.iter().map(|worker| &worker.node_id);
    let alive = nodes.iter().filter(|node| node.lost.is_none());
    let names: Vec<&String> = match checkpoint.holders.is_empty() {
        true => job_nodes.chain(alive.map(|node| &node.node_id)).collect(),
        false => holders.collect(),
    };
    let mut sources: Vec<NodeId> = Vec::new();
    for name in names {
        if let Ok(node) = NodeId::try_from(name.clone())
            && !sources.contains(&node)
        {
            sources.push(node);
        }
    }
    sources
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: &str, lost: Option<&str>) -> v1::NodeView {
        v1::NodeView {
            node_id: id.to_owned(),
            lost: lost.map(str::to_owned),
            ..Default::default()
        }
    }

    #[test]
    fn sources_are_the_holders_or_else_the_jobs_nodes_first() {
        let worker = |id: &str| v1::WorkerView {
            node_id: id.to_owned(),
            ..Default::default()
        };
        let view = v1::JobView {
            workers: vec![worker("n3"), worker("n2"), worker("n3")],
            ..Default::default()
        };
        let source_names = |checkpoint: &v1::Manifest| {
            let nodes = vec![node("n1", None), node("n2", None), node("n4", Some("gone"))];
            let sources = source_nodes(&view, checkpoint, nodes);
            sources.iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        let mut checkpoint = v1::Manifest::default();
        assert_eq!(source_names(&checkpoint), ["n3", "n2", "n1"]);
        let holder = |id: &str| v1::Holder {
            node_id: id.to_owned(),
            ..Default::default()
        };
        checkpoint.holders = vec![holder("n4"), holder("n1")];
        assert_eq!(source_names(&checkpoint), ["n4", "n1"]);
    }
}
