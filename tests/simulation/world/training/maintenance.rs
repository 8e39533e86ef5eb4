//! Disks that return empty, after a drain or a sudden loss. The promise: a kept checkpoint survives
//! any sequence of drains, and of single losses with time to repair.

use convoy_coordinator::simulation::Call;
use convoy_proto::v1;
use convoy_state_machine::backups::COPIES;
use convoy_state_machine::records::Checkpoint;

use super::copies::node_id;
use super::faults::Fate;
use super::{Event, World};
use crate::record::{Checked, violated};

/// Between two actions of the administrator.
const POLL_US: u64 = 200_000;
/// A drain or a repair must be done by then, whatever else went wrong.
const MAX_STAGE_US: u64 = 80_000_000;

/// How far the administrator is.
#[derive(Default)]
pub(crate) struct Maintenance {
    replaced: u64,
    stage: Stage,
    since_us: u64,
    listing: Option<Call<v1::ListNodesReply>>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Stage {
    #[default]
    Idle,
    Draining(u64),
    Undraining(u64),
    /// Waits for two copies of everything; then this node's disk fails.
    Repairing(Option<u64>),
    Done,
}

impl World {
    pub(crate) fn is_maintenance_done(&self) -> bool {
        self.plan.replaced_disks == 0 || self.maintenance.stage == Stage::Done
    }

    pub(crate) fn maintain(&mut self) -> Checked {
        let stage = self.maintenance.stage;
        let next = match stage {
            Stage::Idle => self.choose_maintenance(),
            Stage::Draining(node) => {
                if self.is_drained(node) {
                    self.see("disks replaced after a drain");
                    self.replace_disk(node)?;
                    Stage::Undraining(node)
                } else {
                    self.ask_to_drain(node, Some("new disks".to_owned()))?;
                    self.maintenance.listing = self.ask_for_nodes()?;
                    stage
                }
            }
            Stage::Undraining(node) if self.is_draining(node) => {
                self.ask_to_drain(node, None)?;
                stage
            }
            Stage::Undraining(_) => Stage::Idle,
            Stage::Repairing(_) if !self.is_repaired() => stage,
            Stage::Repairing(Some(node)) => {
                self.see("disks of nodes lost without a drain");
                self.replace_disk(node)?;
                Stage::Idle
            }
            Stage::Repairing(None) | Stage::Done => Stage::Done,
        };
        if next != stage || next == Stage::Idle {
            self.tell(|| format!("maintenance: {next:?}"));
            (self.maintenance.stage, self.maintenance.since_us) = (next, self.now_us);
        }
        if self.now_us > self.maintenance.since_us + MAX_STAGE_US {
            return violated(format!("{stage:?} does not end"));
        }
        if next != Stage::Done {
            self.after(POLL_US, Event::Maintain);
        }
        Ok(())
    }

    fn choose_maintenance(&mut self) -> Stage {
        let is_over = self.known_job().is_some_and(|job| job.phase.is_over());
        let is_last = self.maintenance.replaced == self.plan.replaced_disks;
        let node = self.random.below(self.plan.nodes);
        match (is_last, is_over) {
            (true, true) => Stage::Repairing(None),
            (_, false) if is_last || !self.is_training() => Stage::Idle,
            (_, _) if self.random.chance(300) => Stage::Repairing(Some(node)),
            (_, _) => Stage::Draining(node),
        }
    }

    fn is_draining(&self, node: u64) -> bool {
        let known = self.coordinators.state().node(&node_id(node));
        known.is_some_and(|known| known.drained.is_some())
    }

    /// As `convoy drain --wait` finds it.
    fn is_drained(&mut self, node: u64) -> bool {
        let answer = self
            .maintenance
            .listing
            .take()
            .and_then(|mut call| call.poll_response());
        let mut views = answer
            .and_then(Result::ok)
            .unwrap_or_default()
            .nodes
            .into_iter();
        self.is_draining(node)
            && views.any(|view| view.node_id == node_id(node).as_str() && view.is_drained)
    }

    fn replace_disk(&mut self, node: u64) -> Checked {
        let agent = self.agents.iter().find(|(_, agent)| agent.node == node);
        if let Some(process) = agent.map(|(process, _)| *process) {
            self.process_ends(process, Fate::Killed);
        }
        self.maintenance.replaced += 1;
        self.see(match self.job().phase.is_over() {
            true => "disks replaced under an ended job",
            false => "disks replaced under an open job",
        });
        // The state has all that a manifest says.
        let is_on = |kept: &Checkpoint, node| {
            kept.slices
                .iter()
                .all(|slice| self.storage.holds(node, &slice.file, &slice.blake3.0))
        };
        let is_only_there = |kept: &&Checkpoint| {
            (0..self.plan.nodes)
                .filter(|disk| is_on(kept, *disk))
                .eq([node])
        };
        if let Some(step) = self.kept().find(is_only_there).map(|lost| lost.key.step) {
            return violated(format!(
                "the checkpoint of step {step} is lost with the disk of node {node}"
            ));
        }
        self.storage.wipe(node);
        Ok(())
    }

    /// Whether two disks really hold each kept checkpoint, and the state knows of them.
    fn is_repaired(&self) -> bool {
        self.kept().all(|kept| {
            let real = self.storage.keepers(kept.key.generation.0, kept.key.step.0);
            real.filter(|node| {
                kept.holders
                    .iter()
                    .any(|holder| holder.node == node_id(*node))
            })
            .count()
                >= COPIES
        })
    }

    fn kept(&self) -> impl Iterator<Item = &Checkpoint> {
        self.job()
            .checkpoints
            .iter()
            .filter(|kept| kept.manifest_written)
    }
}
