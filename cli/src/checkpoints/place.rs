//! Which nodes may have a checkpoint.

use convoy_common::ids::NodeId;
use convoy_proto::v1;

/// In the order in which they are asked. Where the coordinators know who keeps it, only those; else it lies on a folder that all share, or
/// on the disk of the one node that wrote it: the job's own nodes first, then whoever else is there.
pub(super) fn places(
    view: &v1::JobView,
    checkpoint: &v1::Manifest,
    nodes: Vec<v1::NodeView>,
) -> Vec<NodeId> {
    let holders = checkpoint.holders.iter().map(|holder| &holder.node_id);
    let own = view.workers.iter().map(|worker| &worker.node_id);
    let alive = nodes.iter().filter(|node| node.lost.is_none());
    let names: Vec<&String> = match checkpoint.holders.is_empty() {
        true => own.chain(alive.map(|node| &node.node_id)).collect(),
        false => holders.collect(),
    };
    let mut places: Vec<NodeId> = Vec::new();
    for name in names {
        if let Ok(node) = NodeId::try_from(name.clone())
            && !places.contains(&node)
        {
            places.push(node);
        }
    }
    places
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
    fn holders_are_asked_or_else_the_jobs_own_nodes_first() {
        let worker = |id: &str| v1::WorkerView {
            node_id: id.to_owned(),
            ..Default::default()
        };
        let view = v1::JobView {
            workers: vec![worker("n3"), worker("n2"), worker("n3")],
            ..Default::default()
        };
        let told = |checkpoint: &v1::Manifest| {
            let nodes = vec![node("n1", None), node("n2", None), node("n4", Some("gone"))];
            let places = places(&view, checkpoint, nodes);
            places.iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        let mut checkpoint = v1::Manifest::default();
        assert_eq!(told(&checkpoint), ["n3", "n2", "n1"]);
        let holder = |id: &str| v1::Holder {
            node_id: id.to_owned(),
            ..Default::default()
        };
        checkpoint.holders = vec![holder("n4"), holder("n1")];
        assert_eq!(told(&checkpoint), ["n4", "n1"]);
    }
}
