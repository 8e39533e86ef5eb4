//! Checkpoint invariants for nodes with separate disks:
//!
//! - a job never rolls back past the newest checkpoint that is intact on some disk
//! - a node never shuts down gracefully while it has the only copy of a job's state

use convoy_state_machine::Command;
use convoy_state_machine::job::Job;
use convoy_state_machine::node::Node;

use super::copies::node_number;
use super::{Event, World};
use crate::record::{CheckResult, violated};

/// Interval at which the owner polls a job that has lost checkpoints.
const OWNER_POLL_US: u64 = 1_000_000;

#[derive(Default)]
pub(crate) struct CommittedCheckpoints {
    /// `(generation, step)` of the checkpoints that had a manifest before the current command.
    complete: Vec<(u64, u64)>,
    has_lost_any: bool,
}

impl World {
    /// Checks that an applied command did not roll the job back too far.
    pub(crate) fn check_disks(&mut self, command: &Command, succeeded: bool) -> CheckResult {
        if !self.committed.has_lost_any && !self.job().lost_checkpoints().is_empty() {
            self.committed.has_lost_any = true;
            self.schedule(OWNER_POLL_US, Event::GiveUpLostState);
        }
        if let (
            Command::RestoreFrom {
                checkpoint: None, ..
            },
            true,
        ) = (command, succeeded)
            && self.committed.complete.iter().any(|(_, step)| *step > 0)
        {
            return violated("the job had a checkpoint, and starts again unasked");
        }
        if !self.plan.has_own_disks {
            return Ok(());
        }
        if let (Command::RestoreFrom { checkpoint, .. }, true) = (command, succeeded)
            && !self.storage.is_damaged
        {
            let restored_step = checkpoint.map_or(0, |step| step.0);
            let newer_intact = self.committed.complete.iter().find(|(generation, step)| {
                *step > restored_step && self.storage.holders(*generation, *step).next().is_some()
            });
            if let Some((_, step)) = newer_intact {
                return violated(format!(
                    "the job goes back to step {restored_step}, and the checkpoint of step {step} lies whole on a disk"
                ));
            }
        }
        let checkpoints = self.job().checkpoints.iter();
        let complete = checkpoints.filter(|entry| entry.manifest_written);
        let complete = complete.map(|entry| (entry.key.generation.0, entry.key.step.0));
        self.committed.complete = complete.collect();
        Ok(())
    }

    pub(crate) fn give_up_lost_state(&mut self) -> CheckResult {
        if !self.storage.is_damaged && self.storage.wiped.is_empty() {
            return violated("an intact checkpoint counts as lost");
        }
        self.schedule(OWNER_POLL_US, Event::GiveUpLostState);
        if self.is_training() && self.job().has_lost_state() {
            self.cover("lost states given up");
            return self.request_restart();
        }
        Ok(())
    }

    /// Checks a graceful shutdown. Skipped after injected corruption, which can't be known until
    /// the copy is read.
    pub(crate) fn check_departure(&self, node: u64) {
        let is_checkable = self.plan.has_own_disks && !self.storage.is_damaged;
        let (Some(job), true) = (self.try_job(), is_checkable) else {
            return;
        };
        let is_elsewhere = |id: &str| node_number(id) != node;
        let state = self.coordinators.state();
        // An agent that has not reconnected since the cluster version rose is not known to support
        // copies.
        let can_hold_copies =
            |entry: &Node| entry.is_in_service() && !entry.offer.copies_address.is_empty();
        let mut staying_nodes = state.nodes().filter(|(_, entry)| can_hold_copies(entry));
        let could_copy = staying_nodes.any(|(id, _)| is_elsewhere(id.as_str()));
        let mut live = job.workers.values().filter(|worker| worker.is_live());
        let runs_elsewhere = live.any(|worker| is_elsewhere(worker.node.as_str()));
        let is_needed = !job.phase.is_over() && could_copy && !runs_elsewhere;
        assert!(
            !(is_needed && self.is_sole_holder(job, node)),
            "node {node} goes with the only state of the job"
        );
    }

    /// Whether this node alone has the newest checkpoint.
    fn is_sole_holder(&self, job: &Job, node: u64) -> bool {
        let mut newest_first = job.checkpoints.iter().rev();
        let newest = newest_first.find(|entry| entry.manifest_written);
        newest.is_some_and(|newest| {
            let key = &newest.key;
            let mut readers = self.storage.nodes_with_slices(key.generation.0, key.step.0);
            readers.next() == Some(node) && readers.next().is_none()
        })
    }
}
