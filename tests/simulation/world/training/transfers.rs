//! Simulated uploads and transfer faults, and these invariants about job inputs:
//!
//! - all workers of a job start on its pinned input
//! - no worker or job times out while its transfer is progressing
//! - a stalled transfer times out
//! - an open job's input is not evicted from its last holder, and ends up on two nodes
//! - a node never shuts down gracefully with the last copy

use convoy_common::ids::WorkerRef;
use convoy_common::inputs::Digest;
use convoy_state_machine::job::JobPhase;
use convoy_state_machine::node::Node;
use convoy_state_machine::{Command, CommandResult, Outcome};

use super::World;
use super::copies::{node_id, node_number};
use super::faults::ExitKind;
use super::plan::{Fault, Mutation, Plan, UPLOAD, WAITING_UPLOAD};
use super::stores::{Disk, InputStore, KIND};
use crate::record::{CheckResult, violated};

/// A progress report of this age has reached the leader and is still within `attach_ms`.
const RECENT_US: std::ops::Range<u64> = 6_000_000..12_000_000;
/// A single leader must time out a stalled transfer within this: `attach_ms` plus node outages.
const MAX_STALL_US: u64 = 40_000_000;
/// Time allowed after faults stop for a partition to heal, a repair to be retried, and the longest
/// transfer to finish.
const MAX_REPAIR_US: u64 = 100_000_000;
/// Backoff before a node that failed a repair is asked again.
const RETRY_US: u64 = 35_000_000;
/// Time for the leader to react to a change.
const SETTLE_US: u64 = 1_000_000;
/// More stalls could exhaust the job's limit on failed starts.
const MAX_STALLS: u64 = 2;

/// The observations needed by the transfer checks.
#[derive(Default)]
pub(super) struct TransferHistory {
    /// When the job's input was uploaded, or would have been.
    submitted_us: Option<u64>,
    /// `(time, node)` of reported progress. The node is `None` for pinning, which counts as
    /// progress for all nodes.
    progress: Vec<(u64, Option<u64>)>,
    stalls: u64,
    /// Until this time, the leader may legitimately believe that no other node can take or needs a
    /// copy.
    unsettled_until_us: u64,
    /// A fault hit a node or transfer before the first generation, which may fail the job.
    had_startup_fault: bool,
    has_waiting_upload: bool,
}

impl TransferHistory {
    pub(super) fn record_repair_failure(&mut self, now_us: u64) {
        self.mark_unsettled(now_us + RETRY_US);
    }

    fn mark_unsettled(&mut self, at_us: u64) {
        self.unsettled_until_us = self.unsettled_until_us.max(at_us + SETTLE_US);
    }
}

impl World {
    /// Uploads the job's input once all agents run. Returns whether the job can be
    /// submitted.
    pub(crate) fn prepare_submission(&mut self) -> bool {
        let (Some(plan), None) = (self.plan.inputs, self.stores.history.submitted_us) else {
            return true;
        };
        if (self.agents.len() as u64) < self.plan.nodes {
            return false;
        }
        self.stores.history.submitted_us = Some(self.now_us);
        if plan.is_uploaded {
            self.upload(UPLOAD);
        }
        true
    }

    fn upload(&mut self, id: Digest) {
        let mut agents = Vec::from_iter(self.stores.agents.keys().copied());
        for _ in 0..agents.len().min(2) {
            let index = self.stores.random.below(agents.len() as u64);
            let process = agents.swap_remove(index as usize);
            if let Some(store) = self.stores.agents.get_mut(&process) {
                store.leases.insert(id);
                let disk = self.stores.disks.entry(store.node).or_default();
                disk.inputs.insert(id);
            }
            self.report_inputs(process, false);
        }
    }

    /// Submits a second job that never gets workers, so only repairs keep its input replicated.
    pub(super) fn submit_waiting_job(&mut self) -> CheckResult {
        let is_enabled = self.plan.inputs.is_some_and(|plan| plan.has_waiting_job);
        if !is_enabled || self.job.is_none() || self.is_needed(WAITING_UPLOAD) {
            return Ok(());
        }
        if !std::mem::replace(&mut self.stores.history.has_waiting_upload, true) {
            self.upload(WAITING_UPLOAD);
        }
        self.submit_large_job(Plan::waiting_spec_json())
    }

    /// The inputs of open jobs.
    fn needed_inputs(&self) -> impl Iterator<Item = Digest> {
        let jobs = self.coordinators.state().open_jobs();
        jobs.flat_map(|job| job.pins().into_values())
    }

    fn is_needed(&self, id: Digest) -> bool {
        self.needed_inputs().any(|needed| needed == id)
    }

    /// Whether faults may currently hit the transfers that precede the job's first generation.
    pub(super) fn allows_staging_faults(&self) -> bool {
        let (Some(plan), Some(since_us)) = (self.plan.inputs, self.stores.history.submitted_us)
        else {
            return false;
        };
        let job = self.try_job();
        self.now_us < since_us + plan.staging_faults_us
            && job.is_some_and(|job| job.phase == JobPhase::Forming)
    }

    /// Returns whether `fault` may be injected: before training, only node and coordinator faults
    /// may. Also counts faults that hit a transfer.
    pub(super) fn admit_fault(&mut self, fault: Fault) -> bool {
        let situation = match fault {
            Fault::CrashLeader | Fault::CutLeader | Fault::ReplaceLeader => {
                "leaders lost during a transfer"
            }
            Fault::KillAgent => "agents killed during a transfer",
            Fault::CutNodes | Fault::CutCoordinators | Fault::DropSession => {
                "connections lost during a transfer"
            }
            Fault::DrainNode | Fault::ShutDownAgent => "nodes drained during a transfer",
            Fault::KillWorker
            | Fault::KillSeveral
            | Fault::KillAllWorkers
            | Fault::KillJoiner
            | Fault::KillStartingNode
            | Fault::Pause
            | Fault::DamageCheckpoint
            | Fault::Resize
            | Fault::Hang => return self.is_training(),
        };
        if self.stores.agents.values().any(InputStore::is_busy) {
            self.cover(situation);
        }
        let spares_nodes = matches!(fault, Fault::CrashLeader | Fault::ReplaceLeader);
        self.stores.history.had_startup_fault |= !self.is_training() && !spares_nodes;
        true
    }

    /// Closes an exited agent's store. A vanished machine returns with an empty store, unless it
    /// had the only safe copy of an input, which would be unrecoverable.
    pub(super) fn close_store(&mut self, process: u64, exit: ExitKind) {
        let Some(InputStore { node, .. }) = self.stores.agents.remove(&process) else {
            return;
        };
        self.stores.history.mark_unsettled(self.now_us);
        let is_elsewhere = |id: &Digest| {
            let mut others = self.stores.agents.values();
            others.any(|other| {
                other.orders.pinned.contains(id)
                    && self.stores.disks[&other.node].inputs.contains(id)
            })
        };
        let inputs = &self.stores.disks[&node].inputs;
        if exit == ExitKind::Vanished && !inputs.is_empty() && inputs.iter().all(is_elsewhere) {
            self.cover("stores lost");
            self.stores.disks.insert(node, Disk::default());
        }
    }

    /// Records staging progress and may inject a stall. Returns the stall's start time and term
    /// count.
    pub(super) fn record_transfer_progress(
        &mut self,
        process: u64,
        is_pinner: bool,
    ) -> Option<(u64, u64)> {
        let node = self.stores.agents[&process].node;
        let is_cut = self.cut_coordinators.iter().any(|link| link.0 == node);
        if !is_cut && self.has_session(process) {
            let entry = (self.now_us, (!is_pinner).then_some(node));
            self.stores.history.progress.push(entry);
        }
        let permille = self.plan.inputs.map_or(0, |plan| plan.stall_permille);
        let may_stall = !self.faults_stopped() && self.stores.history.stalls < MAX_STALLS;
        if !may_stall || !self.stores.random.chance(permille) {
            return None;
        }
        self.trace(|| format!("the transfer to node {node} stalls"));
        self.stores.history.stalls += 1;
        self.stores.history.had_startup_fault |= !self.is_training();
        Some((self.now_us, self.coordinators.terms()))
    }

    pub(super) fn check_stall(&mut self, process: u64) -> CheckResult {
        let (now_us, terms) = (self.now_us, self.coordinators.terms());
        let is_faked = self.is_mutated(Mutation::StalledTransfersReportProgress);
        let store = self.stores.agents.get_mut(&process);
        let Some(staging_task) = store.and_then(|store| store.task.as_mut()) else {
            return Ok(());
        };
        match staging_task.stalled {
            // A new leader restarts the timeout.
            Some((_, terms_at_stall)) if terms_at_stall != terms => {
                staging_task.stalled = Some((now_us, terms))
            }
            Some((since_us, _)) if now_us > since_us + MAX_STALL_US => {
                return violated(format!("the stalled transfer of {process} is not given up"));
            }
            Some(_) => staging_task.staging.progress_counter += u64::from(is_faked),
            None => {}
        }
        Ok(())
    }

    pub(super) fn check_start(&mut self, worker: &WorkerRef, id: Digest) {
        let job = self.coordinators.state().job(&worker.job);
        let pinned = job.and_then(|job| job.pins().remove(&KIND));
        assert_eq!(
            Some(id),
            pinned,
            "{worker} starts on another input than the pinned one"
        );
        let progress = &self.stores.history.progress;
        let first_us = progress.first().map_or(self.now_us, |(at_us, _)| *at_us);
        let attach_us = self.plan.timings().attach_timeout.as_micros() as u64;
        if !self.is_training() && self.now_us > first_us + attach_us {
            self.cover("stagings that outlasted the timeout");
        }
    }

    pub(super) fn check_eviction(&mut self, node: u64, id: Digest) -> CheckResult {
        self.cover("inputs evicted");
        self.stores.history.mark_unsettled(self.now_us);
        // Orders sent before the commit may still be in flight; a lease or claim protects the input
        // then.
        if self.is_needed(id) && self.stores.holders(id).next().is_none() {
            return violated(format!("node {node} evicts the last copy of {id:?}"));
        }
        Ok(())
    }

    /// Checks that an applied command did not time out a progressing transfer.
    pub(super) fn check_transfers(
        &mut self,
        command: &Command,
        result: &CommandResult,
    ) -> CheckResult {
        if self.plan.inputs.is_none() || matches!(result, Err(_) | Ok(Outcome::Unchanged)) {
            return Ok(());
        }
        if matches!(
            command,
            Command::SubmitJob { .. }
                | Command::ChangeJob { .. }
                | Command::ResizeJob { .. }
                | Command::SetQuota { .. }
                | Command::PinInputs { .. }
                | Command::RegisterNode { .. }
                | Command::NodeLost { .. }
                | Command::DrainNode { .. }
        ) {
            self.stores.history.mark_unsettled(self.now_us);
        }
        if let Command::EvictWorker { worker, reason } = command {
            let node = self.job().workers[&worker.worker].node.as_str();
            return self.check_timeout(node_number(node), reason);
        }
        if let Command::FailJob { reason, .. } = command {
            let is_named = |node: &u64| reason.contains(&format!("node n{node} did not connect"));
            if let Some(node) = (0..self.plan.nodes).find(is_named) {
                return self.check_timeout(node, reason);
            }
        }
        Ok(())
    }

    fn check_timeout(&mut self, node: u64, reason: &str) -> CheckResult {
        if !reason.contains("(attach_ms)") {
            return Ok(());
        }
        self.cover("workers given up for a timeout");
        let is_recent = |(at_us, target): &(u64, Option<u64>)| {
            target.is_none_or(|target| target == node) && RECENT_US.contains(&(self.now_us - at_us))
        };
        match self.stores.history.progress.iter().any(is_recent) {
            true => violated(format!(
                "the transfer to node {node} moves, and yet {reason}"
            )),
            false => Ok(()),
        }
    }

    /// Checks that an agent shutting down gracefully does not have the last copy of a needed input.
    pub(super) fn check_last_copies(&mut self, process: u64) {
        let Some(store) = self.stores.agents.get(&process) else {
            return;
        };
        let (node, state) = (store.node, self.coordinators.state());
        let could_copy = self.stores.agents.values().any(|other| {
            let stays = state
                .node(&node_id(other.node))
                .is_some_and(Node::is_in_service);
            stays && other.leaving_since_us.is_none()
        });
        let is_settled = store.leaving_since_us > Some(self.stores.history.unsettled_until_us);
        if could_copy && is_settled {
            let is_last = |id: &Digest| self.stores.holders(*id).eq([node]);
            let last = self.needed_inputs().find(is_last);
            assert_eq!(
                last, None,
                "node {node} goes with the last copy of an input"
            );
            self.cover("agents that left their inputs to others");
        }
    }

    /// Whether faults before the first generation made the job fail.
    pub(crate) fn has_failed_to_start(&self) -> bool {
        let job = self.job();
        self.stores.history.had_startup_fault
            && matches!(job.phase, JobPhase::Failed { .. })
            && job.newest_generation().is_none()
    }

    /// Whether each input of an open job is on two nodes. Taking too long is a violation.
    pub(crate) fn are_inputs_replicated(&self) -> Result<bool, crate::record::Violation> {
        let is_single = |id: &Digest| self.stores.holders(*id).count() == 1;
        match (
            self.needed_inputs().find(is_single),
            self.faults_stopped_at_us,
        ) {
            (Some(id), Some(stopped_us)) if self.now_us > stopped_us + MAX_REPAIR_US => {
                violated(format!("{id:?} stays on one node"))
            }
            (single, _) => Ok(single.is_none()),
        }
    }
}
