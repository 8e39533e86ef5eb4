//! Handles a job's startup, until its first generation (set of workers that train together) is
//! formed. Workers that fail to start are retried on other nodes, as long as there are any.

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::{NodeId, WorkerId, WorkerRef};
use convoy_state_machine::Command;
use convoy_state_machine::cause::Cause;
use convoy_state_machine::command::{Requeue, Resize};
use convoy_state_machine::failure;
use convoy_state_machine::job::{AssignedWorker, JobPhase, WorkerProcess};
use convoy_state_machine::limits::MAX_EXCLUDED_NODES;
use convoy_state_machine::node::{Node, NodeState};
use convoy_state_machine::scheduler::fits_without;
use convoy_state_machine::starts::{MAX_FAILED_STARTS, interruption_failure};
use convoy_state_machine::text::first_line;
use convoy_state_machine::time::Seconds;

use super::{JobContext, LiveJob};
use crate::config::ms;

impl LiveJob {
    /// Starts an attempt to form the first generation, once all of the job's workers have loaded
    /// it.
    pub(super) fn start_first_attempt(&mut self, cx: &mut JobContext<'_>) {
        let job = cx.job;
        if job.phase != JobPhase::Forming {
            return;
        }
        self.attempts.await_workers(cx.now);
        if self.attempts.current().is_some() || self.has_faults() {
            return;
        }
        let workers = job.live_workers();
        let present = workers.filter(|worker| cx.sessions.is_present(worker));
        let present: Vec<WorkerRef> = present.collect();
        if present.len() >= job.size() as usize {
            self.start_attempt(cx, &present);
        }
    }

    /// Records the faults that the state shows: workers that ended, and disconnected workers on
    /// lost nodes.
    pub(super) fn record_losses(&mut self, cx: &mut JobContext<'_>) {
        let job = cx.job;
        let attached = cx.sessions.attached(&job.id);
        for (worker, assigned) in job.current_workers() {
            let worker = *worker;
            let cause = match &assigned.process {
                WorkerProcess::Ended(exit_report) => {
                    let exit_report = exit_report.clone();
                    Cause::Ended {
                        worker,
                        exit_report,
                    }
                }
                // Evicted by a leader that was about to place the worker elsewhere.
                WorkerProcess::Evicted { reason, .. } => {
                    let failure = failure::from_text(Code::WORKER_FAILED, reason);
                    Cause::Unusable { worker, failure }
                }
                WorkerProcess::Assigned | WorkerProcess::Started { .. } => {
                    let node = cx.cluster.node(&assigned.node);
                    match node.map(|node| &node.state) {
                        Some(NodeState::Lost { reason }) if !attached.contains(&worker) => {
                            let (node, reason) = (assigned.node.clone(), reason.clone());
                            Cause::NodeLost { node, reason }
                        }
                        Some(NodeState::Lost { .. } | NodeState::Alive) | None => continue,
                    }
                }
            };
            self.record_fault_once(cx, cause);
        }
    }

    /// Returns the next command towards moving the workers that block the first generation to other
    /// nodes. Returns `None` if no particular worker is at fault, if one has failed too often, or
    /// if no other node has a free slot. In those cases the job itself is the likely cause, and it
    /// fails.
    pub(super) fn retry_elsewhere(
        &mut self,
        cx: &JobContext<'_>,
        failure: &Diagnostic,
    ) -> Option<Command> {
        let job = cx.job;
        if job.phase != JobPhase::Forming {
            return None;
        }
        self.recovery.update_tried_nodes(job);
        let culprits = BTreeSet::from_iter(self.evidence.culprits(job));
        if culprits.is_empty() {
            return None;
        }
        // The stuck workers are those that are gone, and those that the faults point to.
        let workers = job.current_workers();
        let stuck = workers.filter(|(id, assigned)| !assigned.is_live() || culprits.contains(*id));
        let stuck: BTreeMap<WorkerId, &AssignedWorker> =
            stuck.map(|(id, assigned)| (*id, assigned)).collect();
        if let Some(failure) = stuck.keys().find_map(|id| interruption_failure(job, *id)) {
            return Some(cx.fail_command(failure));
        }
        if let Some(command) = avoid_bad_nodes(cx, &stuck, failure) {
            return Some(command);
        }
        let is_out_of_starts = |id: &WorkerId| job.failed_starts_after(*id) >= MAX_FAILED_STARTS;
        if stuck.keys().any(is_out_of_starts) {
            return None;
        }
        let stuck_nodes = BTreeSet::from_iter(stuck.values().map(|assigned| &assigned.node));
        let is_tried = |node: &NodeId| self.recovery.was_tried(node) || stuck_nodes.contains(node);
        let is_stuck = |worker| stuck.contains_key(&worker);
        let placements = cx.plan?.replacements(cx.cluster, job, is_stuck, is_tried);
        let reason = first_line(&failure.to_string()).to_owned();
        if placements.is_empty() {
            return shrink_off_lost_nodes(cx, &stuck, reason);
        }
        Some(
            // Evict the stuck workers that still run, one per call, before replacing them all.
            match stuck.iter().find(|(_, assigned)| assigned.is_live()) {
                Some((worker, _)) => Command::EvictWorker {
                    worker: job.worker_ref(*worker)?,
                    reason,
                },
                None => {
                    tracing::warn!(job = %job.id, reason, "some workers failed to start; trying other nodes");
                    Command::ReplaceWorkers {
                        job: job.id.clone(),
                        placements,
                    }
                }
            },
        )
    }

    /// Finds a worker that has stalled while loading the job.
    pub(super) fn late_workers(&mut self, cx: &mut JobContext<'_>) -> Option<Cause> {
        let job = cx.job;
        // Once all workers have connected, the heartbeat timeout covers them instead.
        let since = self.attempts.awaits_workers_since()?;
        let late = job.current_workers().filter(|(id, assigned)| {
            let worker_ref = job.worker_ref(**id);
            worker_ref.is_none_or(|worker_ref| !cx.sessions.is_present(&worker_ref))
                && cx.stalled_ms(&assigned.node, since) >= ms(cx.timings.attach_timeout)
        });
        // Blame the pinner (the node that lists and hashes the job's input files) first, because
        // the others may only be waiting for it.
        let (worker, assigned) =
            late.min_by_key(|(_, assigned)| !cx.inputs.is_pinner(&assigned.node, &job.id))?;
        let node = &assigned.node;
        let waited = Seconds {
            ms: cx.stalled_ms(node, since),
        };
        let process = match &assigned.process {
            WorkerProcess::Assigned => match cx.inputs.status_on(&job.id, node) {
                Some(status) => format!("its agent is {status}"),
                None => "the node's agent has not reported starting the worker".to_owned(),
            },
            WorkerProcess::Started { pid, log_path } => {
                format!("the worker was started with pid {pid}, and its log is {log_path}")
            }
            WorkerProcess::Evicted { reason, .. } => reason.clone(),
            WorkerProcess::Ended(exit_report) => exit_report.description.clone(),
        };
        let timeout = format!(
            "worker {worker} on node {node} did not connect and load the job, with no progress \
             for {waited} (attach_ms)"
        );
        let stack_report = self.locate(cx, job.worker_ref(*worker).as_slice())?;
        let mut failure = stack_report.failure(Code::WORKER_FAILED, &timeout);
        failure.headline += &format!("; {}", first_line(&process));
        let failure = failure.hint(format!(
            "if startup is just slow, raise attach_ms or {}",
            convoy_process::STARTUP_TIMEOUT.name
        ));
        let worker = *worker;
        Some(Cause::Unusable { worker, failure })
    }
}

/// Requeues the job if its nodes are at fault: they were lost or no longer accept workers, or they
/// lack a resource such as disk space and other nodes remain to be tried.
fn avoid_bad_nodes(
    cx: &JobContext<'_>,
    stuck: &BTreeMap<WorkerId, &AssignedWorker>,
    failure: &Diagnostic,
) -> Option<Command> {
    if cx.is_single_run {
        return None;
    }
    // Collect the nodes on which a worker failed although the node itself is still usable.
    let failed = stuck.values().filter(|worker| !worker.has_lost_node);
    let mut nodes = BTreeSet::from_iter(failed.map(|worker| worker.node.clone()));
    nodes.retain(|node| cx.cluster.node(node).is_some_and(Node::accepts_workers));
    // `avoid` is empty if none of the failed nodes still accepts workers. The job is then requeued
    // without excluding any.
    let avoid = Vec::from_iter(nodes);
    let can_avoid = failure.code == Code::MACHINE_RESOURCES
        && cx.job.excluded_nodes.len() + avoid.len() <= MAX_EXCLUDED_NODES
        && fits_without(cx.cluster, cx.job, &avoid);
    (avoid.is_empty() || can_avoid).then(|| {
        Command::RequeueJob(Requeue {
            job: cx.job.id.clone(),
            avoid,
            reason: first_line(&failure.to_string()).to_owned(),
        })
    })
}

/// Shrinks a resizable job whose stuck workers are all on lost nodes. Such a job takes all idle
/// slots, so none is left for a replacement.
fn shrink_off_lost_nodes(
    cx: &JobContext<'_>,
    stuck: &BTreeMap<WorkerId, &AssignedWorker>,
    reason: String,
) -> Option<Command> {
    let is_lost =
        |worker: &&AssignedWorker| !cx.cluster.node(&worker.node).is_some_and(Node::is_alive);
    let may_shrink = cx.job.request.min_workers.is_some();
    (may_shrink && stuck.values().all(is_lost)).then(|| Command::ResizeJob {
        job: cx.job.id.clone(),
        resize: Resize::Shrink {
            workers: stuck.keys().copied().collect(),
            reason,
        },
    })
}
