//! Uploads, what goes wrong with transfers, and the promises about inputs:
//!
//! - all workers of a job start on its pinned input
//! - no worker is evicted and no job fails for a timeout while its transfer moves
//! - a transfer that stalls is given up
//! - an input of an open job is not evicted from its last holder, and is on two nodes in the end
//! - a node that goes in order does not take the last copy along

use convoy_common::ids::WorkerRef;
use convoy_common::inputs::Digest;
use convoy_state_machine::job::JobPhase;
use convoy_state_machine::node::Node;
use convoy_state_machine::version::ClusterVersion;
use convoy_state_machine::{Command, CommandResult, Outcome};

use super::World;
use super::copies::{node_id, node_number};
use super::faults::Fate;
use super::plan::{Fault, Mutation, Plan, UPLOAD, WAITING_UPLOAD};
use super::stores::{Disk, KIND, Store};
use crate::record::{Checked, violated};

/// A move of this age has reached the leader, and is younger than `attach_ms`.
const RECENT_US: std::ops::Range<u64> = 6_000_000..12_000_000;
/// One leader gives a stalled transfer up within this time: `attach_ms`, and outages of the node.
const MAX_STALL_US: u64 = 40_000_000;
/// After the faults: a cut heals, a failed repair is tried again, and the longest transfer ends.
const MAX_REPAIR_US: u64 = 100_000_000;
/// A node that failed at a repair is not asked for this long.
const RETRY_US: u64 = 35_000_000;
/// For a leader to act on a change.
const SETTLE_US: u64 = 1_000_000;
/// More could make a job hopeless.
const MAX_STALLS: u64 = 2;

/// What the checks have to remember.
#[derive(Default)]
pub(super) struct History {
    /// When the job's input was uploaded, or would have been.
    submitted_us: Option<u64>,
    /// Reported moves: when, and on which node; none for those of a pinner, which count for all.
    moves: Vec<(u64, Option<u64>)>,
    stalls: u64,
    /// Until then, a leader may rightly believe that no other node can take a copy or needs one.
    unsettled_until_us: u64,
    /// A node or a transfer was hit before the first generation, which may fail the job.
    is_start_disturbed: bool,
    has_waiting_upload: bool,
}

impl History {
    pub(super) fn repair_failed(&mut self, now_us: u64) {
        self.unsettle(now_us + RETRY_US);
    }

    fn unsettle(&mut self, at_us: u64) {
        self.unsettled_until_us = self.unsettled_until_us.max(at_us + SETTLE_US);
    }
}

impl World {
    /// Uploads the job's input once the cluster takes that. Returns whether it may be submitted.
    pub(crate) fn prepare_submission(&mut self) -> bool {
        let (Some(plan), None) = (self.plan.inputs, self.stores.history.submitted_us) else {
            return true;
        };
        let pins = self.coordinators.state().version() >= ClusterVersion::PORTABLE;
        if !pins || (self.agents.len() as u64) < self.plan.nodes {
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
                disk.held.insert(id);
            }
            self.report_inputs(process, false);
        }
    }

    /// A second job, which never gets workers: only repairs keep its input.
    pub(super) fn submit_waiting_job(&mut self) -> Checked {
        let is_wanted = self.plan.inputs.is_some_and(|plan| plan.has_waiting_job);
        if !is_wanted || self.job.is_none() || self.is_needed(WAITING_UPLOAD) {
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

    /// Whether faults hit the transfers before the job's first generation now.
    pub(super) fn is_staging_exposed(&self) -> bool {
        let (Some(plan), Some(since_us)) = (self.plan.inputs, self.stores.history.submitted_us)
        else {
            return false;
        };
        let job = self.known_job();
        self.now_us < since_us + plan.exposed_us
            && job.is_some_and(|job| job.phase == JobPhase::Forming)
    }

    /// Counts a fault that hits a transfer. Returns whether it happens at all: before the job
    /// trains, only those of nodes and coordinators do.
    pub(super) fn admit_fault(&mut self, fault: Fault) -> bool {
        let what = match fault {
            Fault::CrashLeader | Fault::CutLeader | Fault::ReplaceLeader => {
                "leaders lost during a transfer"
            }
            Fault::KillAgent => "agents killed during a transfer",
            Fault::CutNodes | Fault::CutCoordinators | Fault::DropSession => {
                "connections lost during a transfer"
            }
            Fault::DrainNode | Fault::EndAgent => "nodes drained during a transfer",
            Fault::KillWorker
            | Fault::KillSeveral
            | Fault::KillEveryone
            | Fault::KillNewcomer
            | Fault::Pause
            | Fault::DamageCheckpoint
            | Fault::Resize
            | Fault::Hang => return self.is_training(),
        };
        if self.stores.agents.values().any(Store::is_busy) {
            self.see(what);
        }
        let spares_nodes = matches!(fault, Fault::CrashLeader | Fault::ReplaceLeader);
        self.stores.history.is_start_disturbed |= !self.is_training() && !spares_nodes;
        true
    }

    /// An agent has ended. A machine that vanished comes back with an empty store, unless that had
    /// the only safe copy of an input: nothing protects from that.
    pub(super) fn close_store(&mut self, process: u64, fate: Fate) {
        let Some(Store { node, .. }) = self.stores.agents.remove(&process) else {
            return;
        };
        self.stores.history.unsettle(self.now_us);
        let is_elsewhere = |id: &Digest| {
            let mut others = self.stores.agents.values();
            others.any(|other| {
                other.orders.pinned.contains(id) && self.stores.disks[&other.node].held.contains(id)
            })
        };
        let held = &self.stores.disks[&node].held;
        if fate == Fate::Vanished && !held.is_empty() && held.iter().all(is_elsewhere) {
            self.see("stores lost");
            self.stores.disks.insert(node, Disk::default());
        }
    }

    /// Staging got on. Returns the beginning of a stall, if one follows.
    pub(super) fn note_move(&mut self, process: u64, is_pinner: bool) -> Option<(u64, u64)> {
        let node = self.stores.agents[&process].node;
        let is_cut = self.cut_coordinators.iter().any(|way| way.0 == node);
        if !is_cut && self.has_session(process) {
            let moved = (self.now_us, (!is_pinner).then_some(node));
            self.stores.history.moves.push(moved);
        }
        let permille = self.plan.inputs.map_or(0, |plan| plan.stall_permille);
        let may_stall = !self.is_calm() && self.stores.history.stalls < MAX_STALLS;
        if !may_stall || !self.stores.random.chance(permille) {
            return None;
        }
        self.tell(|| format!("the transfer to node {node} stalls"));
        self.stores.history.stalls += 1;
        self.stores.history.is_start_disturbed |= !self.is_training();
        Some((self.now_us, self.coordinators.terms()))
    }

    pub(super) fn check_stall(&mut self, process: u64) -> Checked {
        let (now_us, terms) = (self.now_us, self.coordinators.terms());
        let is_faked = self.is_mutated(Mutation::StalledTransfersReportMoves);
        let store = self.stores.agents.get_mut(&process);
        let Some(work) = store.and_then(|store| store.work.as_mut()) else {
            return Ok(());
        };
        match work.stalled {
            // Each leader has a timeout of its own.
            Some((_, then)) if then != terms => work.stalled = Some((now_us, terms)),
            Some((since_us, _)) if now_us > since_us + MAX_STALL_US => {
                return violated(format!("the stalled transfer of {process} is not given up"));
            }
            Some(_) => work.staging.progress_counter += u64::from(is_faked),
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
        let moves = &self.stores.history.moves;
        let first_us = moves.first().map_or(self.now_us, |(at_us, _)| *at_us);
        let attach_us = self.plan.timings().attach_timeout.as_micros() as u64;
        if !self.is_training() && self.now_us > first_us + attach_us {
            self.see("stagings that outlasted the timeout");
        }
    }

    pub(super) fn check_eviction(&mut self, node: u64, id: Digest) -> Checked {
        self.see("inputs evicted");
        self.stores.history.unsettle(self.now_us);
        // Orders from before the commit may be on their way; a lease or a claim covers those.
        if self.is_needed(id) && self.stores.holders(id).next().is_none() {
            return violated(format!("node {node} evicts the last copy of {id:?}"));
        }
        Ok(())
    }

    /// A command was applied.
    pub(super) fn check_transfers(&mut self, command: &Command, answer: &CommandResult) -> Checked {
        if self.plan.inputs.is_none() || matches!(answer, Err(_) | Ok(Outcome::Unchanged)) {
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
            self.stores.history.unsettle(self.now_us);
        }
        if let Command::EvictWorker { worker, reason } = command {
            let node = self.job().workers[&worker.worker].node.as_str();
            return self.check_timeout(node_number(node), reason);
        }
        if let Command::FailJob { reason, .. } = command {
            let is_named = |node: &u64| reason.contains(&format!("node n{node} did not attach"));
            if let Some(node) = (0..self.plan.nodes).find(is_named) {
                return self.check_timeout(node, reason);
            }
        }
        Ok(())
    }

    fn check_timeout(&mut self, node: u64, reason: &str) -> Checked {
        if !reason.contains("(attach_ms)") {
            return Ok(());
        }
        self.see("workers given up for a timeout");
        let is_recent = |(at_us, on): &(u64, Option<u64>)| {
            on.is_none_or(|on| on == node) && RECENT_US.contains(&(self.now_us - at_us))
        };
        match self.stores.history.moves.iter().any(is_recent) {
            true => violated(format!(
                "the transfer to node {node} moves, and yet {reason}"
            )),
            false => Ok(()),
        }
    }

    /// An agent goes in order.
    pub(super) fn check_last_copies(&mut self, process: u64) {
        let Some(store) = self.stores.agents.get(&process) else {
            return;
        };
        let (node, state) = (store.node, self.coordinators.state());
        let could_copy = self.stores.agents.values().any(|other| {
            let stays = state
                .node(&node_id(other.node))
                .is_some_and(Node::is_in_service);
            stays && other.leaves_since_us.is_none()
        });
        let is_settled = store.leaves_since_us > Some(self.stores.history.unsettled_until_us);
        if could_copy && is_settled {
            let is_last = |id: &Digest| self.stores.holders(*id).eq([node]);
            let last = self.needed_inputs().find(is_last);
            assert_eq!(
                last, None,
                "node {node} goes with the last copy of an input"
            );
            self.see("agents that left their inputs to others");
        }
    }

    /// Whether the job failed at its start because of faults there.
    pub(crate) fn has_failed_to_start(&self) -> bool {
        let job = self.job();
        self.stores.history.is_start_disturbed
            && matches!(job.phase, JobPhase::Failed { .. })
            && job.newest_generation().is_none()
    }

    /// Whether each input of an open job is on two nodes, which must come about in time.
    pub(crate) fn are_inputs_safe(&self) -> Result<bool, crate::record::Violation> {
        let is_single = |id: &Digest| self.stores.holders(*id).count() == 1;
        match (self.needed_inputs().find(is_single), self.calm_since_us) {
            (Some(id), Some(calm_us)) if self.now_us > calm_us + MAX_REPAIR_US => {
                violated(format!("{id:?} stays on one node"))
            }
            (single, _) => Ok(single.is_none()),
        }
    }
}
