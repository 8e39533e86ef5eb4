//! Moves a command job off the nodes that could not install its packages. Labels can't show all
//! causes of that, such as a missing version of Python or an index that a node does not reach.

use std::collections::BTreeSet;

use convoy_common::ids::NodeId;

use crate::cluster::Cluster;
use crate::command::{Command, Requeue};
use crate::job::Job;
use crate::limits::MAX_EXCLUDED_NODES;
use crate::scheduler::fits_without;
use crate::text::first_line;

/// After this many tries, the packages are the likelier cause.
const MAX_TRIES: u64 = 3;

/// Queues the job again without the nodes `failed`, if it has never run and fits on others. This
/// does not count as a restart.
pub(super) fn try_other_nodes(
    cluster: &Cluster,
    job: &Job,
    failed: BTreeSet<NodeId>,
    reason: &str,
) -> Option<Command> {
    let avoid = Vec::from_iter(failed);
    let may_try = job.request.requires_uv()
        && job.has_never_run()
        && job.runs.number < MAX_TRIES
        && !avoid.is_empty()
        && job.excluded_nodes.len() + avoid.len() <= MAX_EXCLUDED_NODES
        && fits_without(cluster, job, &avoid);
    may_try.then(|| {
        Command::RequeueJob(Requeue {
            job: job.id.clone(),
            avoid,
            reason: first_line(reason).to_owned(),
        })
    })
}
