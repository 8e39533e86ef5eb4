//! Finds the files of a command whose workers move to other nodes. Without a shared folder, each
//! worker's files are on the node where it last ran (their *origin*), or on the node that received
//! them when that one was drained.

use convoy_common::command::EarlierFiles;
use convoy_common::ids::{Generation, NodeId, WorkerId};
use convoy_common::inputs::InputSource;

use crate::cluster::Cluster;
use crate::job::{FileCopy, Job, JobPhase};
use crate::node::Node;

/// Where a worker's files are.
enum Location<'a> {
    /// It has written none, or all nodes see them.
    NotNeeded,
    Stored(Source<'a>),
    /// The origin went away before they were copied.
    Lost {
        origin: &'a NodeId,
    },
}

#[derive(Clone, Copy)]
struct Source<'a> {
    origin: &'a NodeId,
    /// The node that received the files when their origin was drained. It can have the origin's
    /// name, if the copy has since returned to a new disk there.
    copy_holder: Option<&'a NodeId>,
}

impl<'a> Source<'a> {
    fn holder(self) -> &'a NodeId {
        self.copy_holder.unwrap_or(self.origin)
    }
}

/// The node on which a worker last started, and the number of that run.
#[derive(Clone, Copy)]
struct LastStart<'a> {
    node: &'a NodeId,
    run: u64,
}

/// What the agent must fetch before it starts worker `id` of the current run.
pub(super) fn earlier_files(cluster: &Cluster, job: &Job, id: WorkerId) -> Option<EarlierFiles> {
    let worker = job.workers.get(&id).filter(|worker| worker.pid() == 0)?;
    let source = source(cluster, job, id)?;
    if source.copy_holder.is_none() && *source.origin == worker.node {
        return None;
    }
    let holder = source.holder();
    Some(EarlierFiles {
        drained_node: source.copy_holder.map(|_| source.origin.clone()),
        holder: InputSource {
            node: holder.clone(),
            address: cluster.node(holder)?.offer.copies_address.clone(),
        },
    })
}

/// The node to which worker `id` should return. A run in which it did not start does not count.
fn home_node(job: &Job, id: WorkerId) -> Option<&NodeId> {
    let assigned = job.workers.get(&id).map(|worker| &worker.node);
    last_start(job, id).map(|start| start.node).or(assigned)
}

pub(super) fn home_nodes(job: &Job) -> impl Iterator<Item = &NodeId> {
    job.workers.keys().filter_map(|id| home_node(job, *id))
}

/// Whether all of the job's [`home_nodes`] are expected to take workers again.
pub(super) fn will_nodes_return(cluster: &Cluster, job: &Job) -> bool {
    let mut nodes = home_nodes(job).map(|node| cluster.node(node));
    nodes.all(|node| node.is_some_and(|node| !node.needs_evacuation()))
}

/// The node for whose files a queued command waits before it starts. That node is unreachable, is
/// shutting down, or is about to go away and needs its bandwidth for the drain's copy.
pub(super) fn awaited_node<'a>(cluster: &Cluster, job: &'a Job) -> Option<&'a NodeId> {
    if !job.is_command() || job.phase != JobPhase::Waiting {
        return None;
    }
    let is_moving = !will_nodes_return(cluster, job);
    let ids = job.workers.keys();
    let sources = ids.filter_map(|id| source(cluster, job, *id));
    let fetched = sources.filter(|source| is_moving || source.copy_holder.is_some());
    let mut holders = fetched.map(Source::holder);
    let unready_holder = holders.find(|holder| !is_ready(cluster, holder));
    unready_holder.or_else(|| absent_node(cluster, job))
}

/// A node on which a worker last ran, and which is unreachable or shutting down but expected to
/// return. It has the worker's files, and may know that the worker has succeeded.
fn absent_node<'a>(cluster: &Cluster, job: &'a Job) -> Option<&'a NodeId> {
    if job.may_change_nodes() {
        return None;
    }
    let is_absent = |node: &Node| !node.is_in_service() && !node.needs_evacuation();
    let starts = job.workers.keys().filter_map(|id| last_start(job, *id));
    let mut nodes = starts.map(|start| start.node);
    nodes.find(|id| cluster.node(id).is_some_and(is_absent))
}

/// Whether worker `id` needs files from a node that can't send them now.
pub(super) fn lacks_files(cluster: &Cluster, job: &Job, id: WorkerId) -> bool {
    earlier_files(cluster, job, id).is_some_and(|files| !is_ready(cluster, &files.holder.node))
}

fn is_ready(cluster: &Cluster, holder: &NodeId) -> bool {
    let node = cluster.node(holder);
    node.is_some_and(|node| node.is_alive() && node.leaving.is_none())
}

/// Warns of the first worker of the current run that lacks its newest files.
pub(super) fn warning(cluster: &Cluster, job: &Job) -> Option<String> {
    if !job.has_current_run() {
        return None;
    }
    job.workers.iter().find_map(|(id, worker)| {
        let Location::Lost { origin } = locate(cluster, job, *id) else {
            return None;
        };
        let consequence = match older_copy(cluster, job) {
            Some(older) => format!(
                "it continues with the older ones from node {}",
                older.origin
            ),
            None => "it starts without them".to_owned(),
        };
        let node = &worker.node;
        (origin != node).then(|| {
            format!(
                "worker {id} moved from node {origin} to {node}, but its files could not be \
                 copied, so {consequence}"
            )
        })
    })
}

/// The newest files that worker `id` can continue with.
fn source<'a>(cluster: &Cluster, job: &'a Job, id: WorkerId) -> Option<Source<'a>> {
    match locate(cluster, job, id) {
        Location::NotNeeded => None,
        Location::Stored(source) => Some(source),
        Location::Lost { .. } => older_copy(cluster, job),
    }
}

fn locate<'a>(cluster: &Cluster, job: &'a Job, id: WorkerId) -> Location<'a> {
    let Some(LastStart { node: origin, run }) = last_start(job, id) else {
        return Location::NotNeeded;
    };
    let is_current =
        |copy: &&FileCopy| copy.source == *origin && copy.generation >= Generation(run);
    let copies = Vec::from_iter(job.file_copies.iter().filter(is_current));
    // A copy has no output folder if there were no files, or if the holder shares the folder.
    // Until a drain has found out, a folder that the spec names counts as shared.
    let names_shared_folder = job.names_shared_folder();
    let has_copied_files = copies.iter().any(|copy| copy.output_folder.is_some());
    if !has_copied_files && (names_shared_folder || !copies.is_empty()) {
        return Location::NotNeeded;
    }
    let copies = copies.into_iter().filter_map(|copy| stored(cluster, copy));
    let is_alive = |source: &Source<'_>| cluster.node(source.holder()).is_some_and(Node::is_alive);
    // Any copy is better than the origin, whose disk may have been replaced since the drain.
    if let Some(copy) = copies.max_by_key(is_alive) {
        return Location::Stored(copy);
    }
    let can_serve = |node: &Node| !node.offer.copies_address.is_empty();
    if !cluster.node(origin).is_some_and(can_serve) {
        return Location::Lost { origin };
    }
    Location::Stored(Source {
        origin,
        copy_holder: None,
    })
}

/// The last start before the current run, or before the next one if the job has no slots.
fn last_start(job: &Job, id: WorkerId) -> Option<LastStart<'_>> {
    let worker = job.workers.get(&id)?;
    if !job.has_current_run() && worker.pid() != 0 {
        return Some(LastStart {
            node: &worker.node,
            run: job.runs.number,
        });
    }
    let past = job.runs.past_workers.get(&id)?;
    let newest_run_on_node = job.runs.nodes.get(&past.node).copied();
    Some(LastStart {
        node: &past.node,
        run: past.run.or(newest_run_on_node)?,
    })
}

/// The newest copy from any run. With several workers, it is not known whose files that has.
fn older_copy<'a>(cluster: &Cluster, job: &'a Job) -> Option<Source<'a>> {
    if job.max_workers > 1 {
        return None;
    }
    let copies = job
        .file_copies
        .iter()
        .filter_map(|copy| stored(cluster, copy));
    copies.max_by_key(|source| job.runs.nodes.get(source.origin))
}

/// `None` if `copy` has no output files, or its holder has been forgotten.
fn stored<'a>(cluster: &Cluster, copy: &'a FileCopy) -> Option<Source<'a>> {
    copy.output_folder.as_ref()?;
    let holder = copy.holder.as_ref()?;
    cluster.node(holder)?;
    Some(Source {
        origin: &copy.source,
        copy_holder: Some(holder),
    })
}
