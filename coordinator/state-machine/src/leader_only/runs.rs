//! Decides when a job that runs an arbitrary command finishes, restarts, is requeued or fails,
//! based on the exits of its workers. A *run* is one start of all of its workers. This module also
//! enforces the time limit of any job.

use std::collections::BTreeSet;
use std::time::Duration;

use convoy_common::command::{Rendezvous, TIME_LIMIT_EXIT_CODE};
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::exit::ExitCause;
use convoy_common::ids::{NodeId, WorkerId, WorkerRef};
use convoy_common::job_kind::JobKind;
use convoy_common::units;

use super::failed_installations::try_other_nodes;
use super::moved_commands::{earlier_files, lacks_files};
use crate::cluster::Cluster;
use crate::command::{Command, Resize, RunChange};
use crate::failure::{code_of_exit, from_text, with_last_lines};
use crate::job::{AssignedWorker, ExitReport, Job, WorkerProcess};
use crate::node::Node;
use crate::text::first_line;
use crate::worker_set::limit_failure;

/// From this run number on, an interruption counts as a failure instead of requeueing the job,
/// since the command itself may be causing the interruptions.
const MAX_REQUEUED_RUNS: u64 = 100;

/// The next change for a command job that has its slots; `None` while it runs or its workers are
/// exiting.
#[must_use]
pub fn decide(cluster: &Cluster, job: &Job, now_unix_ms: u64) -> Option<Command> {
    if let Some(failure) = limit_failure(job) {
        return Some(fail(job, failure, None));
    }
    if !job.has_failed_run() {
        if !job.has_processes() {
            return Some(change_run(job, RunChange::Finish));
        }
        return leave_draining_node(cluster, job);
    }
    // A worker has failed. Stop the others, and wait until all have exited before deciding what
    // follows.
    if job.live_entries().next().is_some() {
        return Some(change_run(job, RunChange::Stop));
    }
    if job.has_processes() {
        return None;
    }
    let failure = first_failure(job)?;
    let has_hung = has_hung(job) && failure.kind() == FailureKind::Worker;
    let mut diagnostic = match has_hung {
        true => failure.hang_diagnostic(),
        false => failure.diagnostic(),
    };
    let reason = diagnostic.to_string();
    let is_requeued = job.can_be_requeued()
        && !has_hung
        && failure.is_interruption(cluster, job)
        && job.runs.number < MAX_REQUEUED_RUNS;
    if !is_requeued
        && let Some(command) = try_other_nodes(cluster, job, nodes_at_fault(job), &reason)
    {
        return Some(command);
    }
    if !is_requeued && !job.has_restarts_left() {
        let advice = "if the program is just slow, raise --step-timeout or command.step_timeout_s";
        diagnostic.hints.extend(has_hung.then(|| advice.to_owned()));
        let exit_code = failure.report.rank_failure.map(|rank| rank.exit_code);
        return Some(fail(job, diagnostic, exit_code));
    }
    if let Some(limit) = reached_time_limit(job, now_unix_ms) {
        diagnostic.code = Code::TIME_LIMIT;
        diagnostic.headline = format!("{limit}; in its last run, {}", diagnostic.headline);
        return Some(fail(job, diagnostic, Some(TIME_LIMIT_EXIT_CODE)));
    }
    if is_requeued {
        return Some(requeue(job, first_line(&reason).to_owned()));
    }
    Some(change_run(job, RunChange::Restart { reason }))
}

/// Whether the leader has stopped the current run because it hung.
fn has_hung(job: &Job) -> bool {
    let alarms = job.hangs.and_then(|hangs| hangs.alarms);
    alarms.is_some_and(|alarms| alarms.last.start == job.runs.number)
}

/// Ends a command at its time limit. A training job is paused instead, which saves it first.
#[must_use]
pub fn enforce_time_limit(job: &Job, now_unix_ms: u64) -> Option<Command> {
    let reason = reached_time_limit(job, now_unix_ms)?;
    match job.kind() {
        JobKind::Training => {
            let job = job.id.clone();
            Some(Command::PauseJob { job, reason })
        }
        JobKind::Command(_) => {
            // If no worker is live, the run has already ended, and `decide` looks at its result.
            job.live_entries().next()?;
            let failure = Diagnostic::error(Code::TIME_LIMIT, reason);
            Some(fail(job, failure, Some(TIME_LIMIT_EXIT_CODE)))
        }
    }
}

/// The reason for ending or pausing the job, if it has used up its time.
fn reached_time_limit(job: &Job, now_unix_ms: u64) -> Option<String> {
    if job.time_to_limit_ms(now_unix_ms)? > 0 || job.paused.is_some() {
        return None;
    }
    let limit = units::duration(Duration::from_secs(job.request.time_limit_s?));
    Some(format!("it reached its time limit of {limit}"))
}

fn fail(job: &Job, failure: Diagnostic, exit_code: Option<u8>) -> Command {
    change_run(job, RunChange::fail(failure, exit_code))
}

/// What `worker` needs to join the current run. `None` unless the job is a command that has slots.
#[must_use]
pub fn rendezvous(cluster: &Cluster, job: &Job, worker: WorkerId) -> Option<Rendezvous> {
    if !job.has_current_run() {
        return None;
    }
    let first = job.workers.get(&WorkerId(0))?;
    let master = cluster.node(&first.node)?;
    // If worker 0 ended during a change of leader, its port was never recorded. Nobody can connect
    // to it any more, so the others start with port 0.
    let unused_port = (!first.holds_slot() && !job.has_failed_run()).then_some(0);
    Some(Rendezvous {
        workers: job.max_workers,
        is_continued: !job.runs.past_workers.is_empty(),
        restarts: job.runs.restarts,
        master_host: master.offer.advertised_host.clone(),
        master_port: job.runs.master_port.or(unused_port),
        run: job.runs.number,
        earlier_files: earlier_files(cluster, job, worker),
    })
}

/// Records the port that an agent has reported, unless it is known or the report is stale.
#[must_use]
pub fn record_master_port(cluster: &Cluster, worker: &WorkerRef, port: u16) -> Option<Command> {
    let (job, _) = cluster.current_worker(worker).ok()?;
    let is_new = job.has_current_run() && job.runs.master_port.is_none();
    (is_new && worker.worker == WorkerId(0))
        .then(|| change_run(job, RunChange::SetMasterPort(port)))
}

fn change_run(job: &Job, change: RunChange) -> Command {
    Command::ChangeRun {
        job: job.id.clone(),
        run: job.runs.number,
        change,
    }
}

/// Requeues a resumable command that runs on a draining node, if that node's agent is about to shut
/// down or the command can continue on another node.
fn leave_draining_node(cluster: &Cluster, job: &Job) -> Option<Command> {
    if !job.is_preemptible() {
        return None;
    }
    let must_leave =
        |node: &Node| node.leaving.is_some() || (node.drained.is_some() && job.may_change_nodes());
    let mut nodes = job.live_entries().map(|worker| &worker.node);
    let node = nodes.find(|node| cluster.node(node).is_some_and(must_leave))?;
    Some(requeue(job, format!("node {node} is draining")))
}

/// Returns the job to the queue. This does not count as a restart.
fn requeue(job: &Job, reason: String) -> Command {
    let workers = job.workers.keys().copied().collect();
    Command::ResizeJob {
        job: job.id.clone(),
        resize: Resize::Shrink { workers, reason },
    }
}

struct Failure<'a> {
    id: WorkerId,
    worker: &'a AssignedWorker,
    report: &'a ExitReport,
}

/// Why a worker ended without success. The earlier the variant, the more likely it is to have
/// caused the other failures.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum FailureKind {
    /// The worker could not start, or was killed together with all of its ranks.
    Worker,
    Rank {
        unix_ms: u64,
    },
    StoppedByLeader,
}

/// The failure that most likely caused the others.
fn first_failure(job: &Job) -> Option<Failure<'_>> {
    failures(job).min_by_key(Failure::kind)
}

/// The nodes on which a worker failed by itself, without a failure of its ranks.
fn nodes_at_fault(job: &Job) -> BTreeSet<NodeId> {
    let own = failures(job).filter(|failure| failure.kind() == FailureKind::Worker);
    own.map(|failure| failure.worker.node.clone()).collect()
}

fn failures(job: &Job) -> impl Iterator<Item = Failure<'_>> {
    job.workers.iter().filter_map(|(id, worker)| {
        let WorkerProcess::Ended(report) = &worker.process else {
            return None;
        };
        (!report.clean).then_some(Failure {
            id: *id,
            worker,
            report,
        })
    })
}

impl Failure<'_> {
    fn kind(&self) -> FailureKind {
        match self.report.rank_failure {
            Some(rank) => FailureKind::Rank {
                unix_ms: rank.unix_ms,
            },
            None if self.worker.is_stopped_with_run && !self.worker.has_lost_node => {
                FailureKind::StoppedByLeader
            }
            None => FailureKind::Worker,
        }
    }

    /// Whether the worker was ended by its agent or with its node, or did not start because its
    /// node began to drain or its files were out of reach.
    fn is_interruption(&self, cluster: &Cluster, job: &Job) -> bool {
        let cause = self.report.cause();
        let node = cluster.node(&self.worker.node);
        let is_in_service = node.is_some_and(Node::is_in_service);
        let could_start = is_in_service && !lacks_files(cluster, job, self.id);
        cause == ExitCause::Killed || (cause.is_not_started() && !could_start)
    }

    /// The description is the reason of the eviction, with the stacks.
    fn hang_diagnostic(&self) -> Diagnostic {
        let text = format!("the command hung: {}", self.report.description);
        from_text(Code::WORKER_HUNG, &text)
    }

    fn diagnostic(&self) -> Diagnostic {
        let node = &self.worker.node;
        let description = &self.report.description;
        let text = match self.report.rank_failure {
            Some(_) => format!("on node {node}, {description}"),
            None => format!("worker {} on node {node} failed: {description}", self.id),
        };
        let code = match self.worker.has_lost_node {
            true => Code::NODE_LOST,
            false => code_of_exit(self.report),
        };
        with_last_lines(from_text(code, &text), self.report)
    }
}
