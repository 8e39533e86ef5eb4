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
    Stored {
        origin: &'a NodeId,
        holder: &'a NodeId,
    },
    /// The origin went away before they were copied.
    Lost { origin: &'a NodeId },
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
    let (origin, holder) = source(cluster, job, id)?;
    if origin == holder && *origin == worker.node {
        return None;
    }
    Some(EarlierFiles {
        origin: origin.clone(),
        holder: InputSource {
            node: holder.clone(),
            address: cluster.node(holder)?.offer.copies_address.clone(),
        },
    })
}

/// Whether all nodes of the job's last run are expected to take workers again.
pub(super) fn will_nodes_return(cluster: &Cluster, job: &Job) -> bool {
    let mut nodes = job
        .workers
        .values()
        .map(|worker| cluster.node(&worker.node));
    nodes.all(|node| node.is_some_and(|node| !node.needs_evacuation()))
}

/// The node for whose files a queued command waits before it moves. That node is either unreachable
/// or about to go away, in which case its bandwidth is needed for the copy of the drain.
pub(super) fn awaited_node<'a>(cluster: &Cluster, job: &'a Job) -> Option<&'a NodeId> {
    if !job.is_command() || job.phase != JobPhase::Waiting || will_nodes_return(cluster, job) {
        return None;
    }
    let is_ready = |node: &Node| node.is_alive() && node.leaving.is_none();
    let sources = job
        .workers
        .keys()
        .filter_map(|id| source(cluster, job, *id));
    let mut holders = sources.map(|(_, holder)| holder);
    holders.find(|holder| !cluster.node(holder).is_some_and(is_ready))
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
            Some((older, _)) => format!("it continues with the older ones from node {older}"),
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

/// The nodes to which workers of the current run have moved with their files.
pub fn restoring_nodes<'a>(cluster: &Cluster, job: &'a Job) -> Vec<&'a NodeId> {
    if !job.has_current_run() {
        return Vec::new();
    }
    let mut nodes = Vec::new();
    for (id, worker) in &job.workers {
        if source(cluster, job, *id).is_some_and(|(origin, _)| *origin != worker.node) {
            nodes.push(&worker.node);
        }
    }
    nodes
}

/// The origin and the holder of the newest files that worker `id` can continue with.
fn source<'a>(cluster: &Cluster, job: &'a Job, id: WorkerId) -> Option<(&'a NodeId, &'a NodeId)> {
    match locate(cluster, job, id) {
        Location::NotNeeded => None,
        Location::Stored { origin, holder } => Some((origin, holder)),
        Location::Lost { .. } => older_copy(cluster, job),
    }
}

fn locate<'a>(cluster: &Cluster, job: &'a Job, id: WorkerId) -> Location<'a> {
    let policy = job.spec.command();
    let is_shared = policy.is_some_and(|policy| policy.names_shared_folder);
    let Some(LastStart { node: origin, run }) = last_start(job, id).filter(|_| !is_shared) else {
        return Location::NotNeeded;
    };
    let is_current =
        |copy: &&FileCopy| copy.source == *origin && copy.generation >= Generation(run);
    let copies = Vec::from_iter(job.file_copies.iter().filter(is_current));
    // A copy has no output folder if there were no files, or if the holder shares the folder.
    if !copies.is_empty() && copies.iter().all(|copy| copy.output_folder.is_none()) {
        return Location::NotNeeded;
    }
    let holders = copies
        .into_iter()
        .filter_map(|copy| known_holder(cluster, copy));
    let is_alive = |holder: &&NodeId| cluster.node(holder).is_some_and(Node::is_alive);
    if let Some(holder) = holders.max_by_key(is_alive) {
        return Location::Stored { origin, holder };
    }
    let may_serve = |node: &Node| {
        let keeps_disk = node.is_alive() || !node.needs_evacuation();
        keeps_disk && !node.offer.copies_address.is_empty()
    };
    if cluster.node(origin).is_some_and(may_serve) {
        let holder = origin;
        return Location::Stored { origin, holder };
    }
    Location::Lost { origin }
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

/// The origin and the holder of the newest copy from any run. With several workers, it is not known
/// whose files that has.
fn older_copy<'a>(cluster: &Cluster, job: &'a Job) -> Option<(&'a NodeId, &'a NodeId)> {
    if job.max_workers > 1 {
        return None;
    }
    let copies = job.file_copies.iter();
    let stored = copies.filter_map(|copy| Some((&copy.source, known_holder(cluster, copy)?)));
    stored.max_by_key(|(origin, _)| job.runs.nodes.get(*origin))
}

/// The node that received output files with `copy`, unless it has been forgotten.
fn known_holder<'a>(cluster: &Cluster, copy: &'a FileCopy) -> Option<&'a NodeId> {
    copy.output_folder.as_ref()?;
    let holder = copy.holder.as_ref()?;
    cluster.node(holder).map(|_| holder)
}
