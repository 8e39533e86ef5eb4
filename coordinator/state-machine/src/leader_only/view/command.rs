//! The status and warnings that users see for a job that runs an arbitrary command instead of
//! training steps.

use convoy_common::command::LOST_NODE_TIMEOUT;
use convoy_common::job_kind::JobKind;
use convoy_common::units::{duration, short_list};

use crate::cluster::Cluster;
use crate::job::Job;
use crate::moved_commands;
use crate::node::Node;
use crate::spec::RestartPolicy;
use crate::text::pluralize;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommandView {
    pub policy: RestartPolicy,
    pub restarts: u32,
    pub slots_per_worker: u32,
    pub exit_code: Option<u8>,
}

impl CommandView {
    pub(super) fn new(job: &Job) -> Option<Self> {
        match job.kind() {
            JobKind::Training => None,
            JobKind::Command(policy) => Some(Self {
                policy,
                restarts: job.runs.restarts,
                slots_per_worker: job.spec.slots_per_worker(),
                exit_code: job.runs.exit_code,
            }),
        }
    }
}

/// The status message of a command job that has not ended. Returns `None` for other jobs, and while
/// the job only waits for slots.
pub(super) fn reason(cluster: &Cluster, job: &Job) -> Option<String> {
    if job.phase.is_over() {
        return None;
    }
    if !job.has_current_run() && !job.awaits_end_of_run() {
        return files_wait(cluster, job);
    }
    let holders = job.workers.values().filter(|worker| worker.holds_slot());
    let mut nodes = Vec::from_iter(holders.map(|worker| &worker.node));
    nodes.sort();
    nodes.dedup();
    if let Some(lost) = nodes
        .iter()
        .find(|node| !cluster.node(node).is_some_and(Node::is_alive))
    {
        let timeout = duration(LOST_NODE_TIMEOUT);
        return Some(format!(
            "waiting up to {timeout} for node {lost}, which is unreachable"
        ));
    }
    if job.has_failed_run() {
        return Some("stopping because a worker failed".to_owned());
    }
    if !job.has_current_run() {
        let cause = job
            .workers
            .values()
            .find_map(|worker| worker.released.as_deref());
        return Some(format!(
            "stopping: {}",
            cause.unwrap_or("its last run has ended")
        ));
    }
    if nodes.is_empty() {
        return Some("finishing".to_owned());
    }
    let verb = if job.is_command_running() {
        "running"
    } else {
        "starting"
    };
    let slots = pluralize(job.size() * job.spec.slots_per_worker(), "slot");
    Some(format!("{verb} with {slots} on {}", short_list(nodes)))
}

fn files_wait(cluster: &Cluster, job: &Job) -> Option<String> {
    let node = moved_commands::awaited_node(cluster, job)?;
    let is_shutting_down = |node: &Node| node.is_alive() && !node.needs_evacuation();
    if cluster.node(node).is_some_and(is_shutting_down) {
        return Some(format!(
            "waiting for node {node}, which has its files and whose agent is shutting down"
        ));
    }
    if cluster.node(node).is_some_and(Node::is_alive) {
        return Some(format!(
            "waiting for its files to be copied from node {node}"
        ));
    }
    Some(format!(
        "waiting for node {node}, which has its files and is unreachable; after `convoy forget \
         {node}`, it starts without them"
    ))
}

/// Warns about the last restart, and about a worker that moved without its files.
pub(super) fn warnings(cluster: &Cluster, job: &Job) -> impl Iterator<Item = String> {
    let runs = &job.runs;
    let restart = match job.kind() {
        JobKind::Training => None,
        JobKind::Command(policy) => runs.restart_reason.as_ref().map(|reason| {
            format!(
                "restart {} of {}: {reason}",
                runs.restarts, policy.max_restarts
            )
        }),
    };
    restart
        .into_iter()
        .chain(moved_commands::warning(cluster, job))
}
