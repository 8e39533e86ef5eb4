//! Promises about checkpoints where each node has a disk of its own:
//!
//! - a job goes back no further than to the newest checkpoint that lies whole on some disk
//! - a node that goes in order is not the only one that has the state of a job

use convoy_state_machine::Command;
use convoy_state_machine::job::Job;
use convoy_state_machine::node::Node;

use super::copies::node_number;
use super::{Event, World};
use crate::record::{Checked, violated};

/// How often the owner looks at a job that has lost checkpoints.
const OWNER_POLL_US: u64 = 1_000_000;

/// The checkpoints that were committed so far.
#[derive(Default)]
pub(crate) struct Committed {
    /// Generations and steps of those with a manifest, before the newest command.
    complete: Vec<(u64, u64)>,
    has_lost_any: bool,
}

impl World {
    /// A command was applied.
    pub(crate) fn check_disks(&mut self, command: &Command, is_done: bool) -> Checked {
        if !self.committed.has_lost_any && !self.job().lost_checkpoints().is_empty() {
            self.committed.has_lost_any = true;
            self.after(OWNER_POLL_US, Event::GiveUpLostState);
        }
        if let (
            Command::RestoreFrom {
                checkpoint: None, ..
            },
            true,
        ) = (command, is_done)
            && self.committed.complete.iter().any(|(_, step)| *step > 0)
        {
            return violated("the job had a checkpoint, and starts again unasked");
        }
        if !self.plan.has_own_disks {
            return Ok(());
        }
        if let (Command::RestoreFrom { checkpoint, .. }, true) = (command, is_done)
            && !self.storage.is_damaged
        {
            let point = checkpoint.map_or(0, |step| step.0);
            let left = self.committed.complete.iter().find(|(generation, step)| {
                *step > point && self.storage.keepers(*generation, *step).next().is_some()
            });
            if let Some((_, step)) = left {
                return violated(format!(
                    "the job goes back to step {point}, and the checkpoint of step {step} lies whole on a disk"
                ));
            }
        }
        let checkpoints = self.job().checkpoints.iter();
        let complete = checkpoints.filter(|known| known.manifest_written);
        let complete = complete.map(|known| (known.key.generation.0, known.key.step.0));
        self.committed.complete = complete.collect();
        Ok(())
    }

    pub(crate) fn give_up_lost_state(&mut self) -> Checked {
        if !self.storage.is_damaged && self.storage.wiped.is_empty() {
            return violated("an intact checkpoint counts as lost");
        }
        self.after(OWNER_POLL_US, Event::GiveUpLostState);
        if self.is_training() && self.job().has_lost_state() {
            self.see("lost states given up");
            return self.ask_to_start_again();
        }
        Ok(())
    }

    /// An agent goes in order. Nobody knows of a damaged copy elsewhere before it is read.
    pub(crate) fn check_departure(&self, node: u64) {
        let is_certain = self.plan.has_own_disks && !self.storage.is_damaged;
        let (Some(job), true) = (self.known_job(), is_certain) else {
            return;
        };
        let is_elsewhere = |id: &str| node_number(id) != node;
        let state = self.coordinators.state();
        // Who has not come back to a leader since the cluster's version rose is not known to copy checkpoints.
        let copies = |known: &Node| known.is_in_service() && !known.offer.copies_address.is_empty();
        let mut stay = state.nodes().filter(|(_, known)| copies(known));
        let could_copy = stay.any(|(id, _)| is_elsewhere(id.as_str()));
        let mut live = job.workers.values().filter(|worker| worker.is_live());
        let goes_on = live.any(|worker| is_elsewhere(worker.node.as_str()));
        let is_needed = !job.phase.is_over() && could_copy && !goes_on;
        assert!(
            !(is_needed && self.has_only_state(job, node)),
            "node {node} goes with the only state of the job"
        );
    }

    /// Whether this node alone has the newest checkpoint.
    fn has_only_state(&self, job: &Job, node: u64) -> bool {
        let mut newest_first = job.checkpoints.iter().rev();
        let newest = newest_first.find(|known| known.manifest_written);
        newest.is_some_and(|newest| {
            let key = &newest.key;
            let mut readers = self.storage.readers(key.generation.0, key.step.0);
            readers.next() == Some(node) && readers.next().is_none()
        })
    }
}
