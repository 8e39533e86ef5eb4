//! The status and warnings that users see for a job that runs an arbitrary command instead of
//! training steps.

use convoy_common::command::LOST_NODE_TIMEOUT;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::job_kind::JobKind;
use convoy_common::units::{duration, short_list};
use convoy_common::watch::describe_steps;

use super::wording::note;
use super::{LiveState, stall};
use crate::cluster::Cluster;
use crate::job::Job;
use crate::moved_commands;
use crate::node::Node;
use crate::spec::RestartPolicy;
use crate::text::pluralize;

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct CommandView {
    pub policy: RestartPolicy,
    pub restarts: u32,
    pub slots_per_worker: u32,
    pub exit_code: Option<u8>,
    pub is_watched: bool,
    pub steps: Option<u64>,
    pub steps_per_second: Option<f32>,
}

impl CommandView {
    pub(super) fn new(job: &Job, live: LiveState<'_>) -> Option<Self> {
        let is_moving = job.is_command_running() && stall::current(job, live).is_none();
        let speed = live.watched.and_then(|watched| watched.speed());
        match job.kind() {
            JobKind::Training => None,
            JobKind::Command(policy) => Some(Self {
                policy,
                restarts: job.runs.restarts,
                slots_per_worker: job.spec.slots_per_worker(),
                exit_code: job.runs.exit_code,
                is_watched: job.spec.is_watched(),
                steps: live.watched.map(|watched| watched.steps),
                steps_per_second: speed.filter(|_| is_moving),
            }),
        }
    }
}

/// The status message of a command job that has not ended. Returns `None` for other jobs, and while
/// the job only waits for slots.
pub(super) fn reason(cluster: &Cluster, job: &Job, live: LiveState<'_>) -> Option<Diagnostic> {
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
        let headline = format!("waiting up to {timeout} for node {lost}, which is unreachable");
        return Some(note(Code::RECOVERING, headline));
    }
    if job.has_failed_run() {
        return Some(note(Code::RECOVERING, "stopping because a worker failed"));
    }
    if !job.has_current_run() {
        let mut workers = job.workers.values();
        let cause = workers.find_map(|worker| worker.released.as_deref());
        let cause = cause.unwrap_or("its last run has ended");
        return Some(note(Code::RECOVERING, format!("stopping: {cause}")));
    }
    if nodes.is_empty() {
        return Some(note(Code::FINISHING, "finishing"));
    }
    if let Some(stall) = stall::current(job, live) {
        return Some(note(Code::STALLED, &stall.reason));
    }
    let (code, verb) = match job.is_command_running() {
        true => (Code::RUNNING, "running"),
        false => (Code::STARTING, "starting"),
    };
    let slots = pluralize(job.size() * job.spec.slots_per_worker(), "slot");
    let mut headline = format!("{verb} with {slots} on {}", short_list(nodes));
    if let Some(watched) = live.watched {
        headline = format!(
            "{headline}; {}",
            describe_steps(watched.steps, watched.speed())
        );
    }
    Some(note(code, headline))
}

fn files_wait(cluster: &Cluster, job: &Job) -> Option<Diagnostic> {
    let node = moved_commands::awaited_node(cluster, job)?;
    let is_shutting_down = |node: &Node| node.is_alive() && !node.needs_evacuation();
    if cluster.node(node).is_some_and(is_shutting_down) {
        let headline = format!(
            "waiting for node {node}, which has its files and whose agent is shutting down"
        );
        return Some(note(Code::WAITING_FOR_FILES, headline));
    }
    if cluster.node(node).is_some_and(Node::is_alive) {
        let headline = format!("waiting for its files to be copied from node {node}");
        return Some(note(Code::WAITING_FOR_FILES, headline));
    }
    let headline = format!("waiting for node {node}, which has its files and is unreachable");
    let hint = format!("after `convoy forget {node}`, it starts without them");
    Some(Diagnostic::warning(Code::WAITING_FOR_FILES, headline).hint(hint))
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
