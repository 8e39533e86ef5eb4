//! Simulates slow workers, and checks that:
//!
//! - a loss for which a spare is ready gives no member more data shards
//! - replacements end if the slowness follows a data shard
//! - a worker that supports no spares is never in a generation with spares

use convoy_common::ids::ShardIndex;
use convoy_state_machine::command::Resize;
use convoy_state_machine::records::Member;
use convoy_state_machine::{Command, CommandResult, Outcome};

use super::World;
use super::copies::node_number;
use super::plan::Slowness;
use crate::record::{CheckResult, violated};

/// The times that workers report for a data shard in runs with slow workers.
const USUAL_SHARD_US: u64 = 50_000;
const SLOW_SHARD_US: u64 = 200_000;

/// How often one leader may replace the owner of a slow data shard.
const MAX_FUTILE_REPLACEMENTS: u32 = 2;

#[derive(Default)]
pub(crate) struct SpareChecker {
    /// The owners of data shards in the newest generation, unless the job has shrunk since.
    owners: Vec<Member>,
    /// Slow workers replaced since the leader last lost what it knew of the job.
    replacements: u32,
}

impl World {
    pub(super) fn own_shards(&self, process: u64) -> &[ShardIndex] {
        let group = self.workers[&process].replica.group.as_ref();
        group.map_or(&[], |group| &group.members.listed[group.own_index].shards)
    }

    /// The time that a worker reports for a data shard. The simulated step does not depend on it.
    pub(super) fn shard_us(&self, process: u64) -> u64 {
        let is_slow = match self.plan.slowness {
            Some(Slowness::Node(node)) => self.node_of(process) == node,
            Some(Slowness::Shard(shard)) => self.own_shards(process).contains(&ShardIndex(shard)),
            None if self.plan.has_stragglers => {
                return 1_000 * (1 + u64::from(self.workers[&process].id.worker.0));
            }
            None => return 1_000,
        };
        match is_slow {
            true => SLOW_SHARD_US,
            false => USUAL_SHARD_US,
        }
    }

    /// Adds a completed step to the totals that the worker reports.
    pub(super) fn count_computed_shards(&mut self, process: u64) {
        let (shards, shard_us) = (
            self.own_shards(process).len() as u64,
            self.shard_us(process),
        );
        let replica = self.replica(process);
        replica.computed_shards += shards;
        replica.compute_us += shards * shard_us;
    }

    pub(super) fn check_spares(
        &mut self,
        command: &Command,
        result: &CommandResult,
    ) -> CheckResult {
        match (command, result) {
            (Command::FormGeneration(next), Ok(_)) => {
                self.check_promotion(&next.members)?;
                self.check_generation(&next.members)?;
            }
            (Command::PlanGeneration(next), Ok(_)) => self.check_generation(&next.members)?,
            (Command::WorkerSlow(slow), Ok(Outcome::Done))
                if slow.slowness.is_some_and(|slowness| slowness.is_replaced) =>
            {
                self.check_replacement()?
            }
            (Command::LeaderElected { .. }, _) => self.spares.replacements = 0,
            (Command::ChangeJob { .. }, Ok(_)) => self.spares.owners.clear(),
            (Command::ResizeJob { resize, .. }, Ok(_)) => match resize {
                Resize::Readmit { .. } => self.spares.replacements = 0,
                Resize::Shrink { reason, .. } => {
                    self.spares.owners.clear();
                    if reason.contains("no slot became free") {
                        self.cover("lost workers given up");
                    }
                }
                Resize::Grow { .. } => {}
            },
            (_, _) => {}
        }
        Ok(())
    }

    fn check_generation(&mut self, members: &[Member]) -> CheckResult {
        let job = self.job();
        let is_unable = |member: &Member| {
            self.plan.node_without_spares
                == Some(node_number(
                    job.workers[&member.worker.worker].node.as_str(),
                ))
        };
        let mut owners = members.to_vec();
        owners.retain(|member| !member.is_spare());
        if owners.len() < members.len() && members.iter().any(is_unable) {
            return violated("a worker that supports no spares is in a generation with spares");
        }
        // The job has shrunk while this generation was formed.
        if owners.len() > job.active_size() as usize {
            owners.clear();
        }
        self.spares.owners = owners;
        Ok(())
    }

    fn check_promotion(&mut self, members: &[Member]) -> CheckResult {
        let owners = &self.spares.owners;
        let is_loss = owners
            .iter()
            .any(|owner| !self.job().is_member(&owner.worker));
        // Faster workers get more data shards.
        let has_equal_speeds = !self.plan.has_stragglers && self.plan.slowness.is_none();
        if !is_loss || members.len() < owners.len() || !has_equal_speeds {
            return Ok(());
        }
        let (before, after) = (most_shards(owners), most_shards(members));
        if after > before {
            return violated(format!(
                "a spare was ready, and a member has {after} data shards instead of {before}"
            ));
        }
        self.cover("losses that kept the speed");
        Ok(())
    }

    fn check_replacement(&mut self) -> CheckResult {
        let Some(Slowness::Shard(shard)) = self.plan.slowness else {
            self.cover("slow workers replaced");
            return Ok(());
        };
        self.spares.replacements += 1;
        if self.spares.replacements > MAX_FUTILE_REPLACEMENTS {
            return violated(format!(
                "the owner of the slow data shard {shard} is replaced again and again"
            ));
        }
        if self.spares.replacements == MAX_FUTILE_REPLACEMENTS {
            self.cover("slowness that outlasted a replacement");
        }
        Ok(())
    }
}

fn most_shards(members: &[Member]) -> usize {
    members
        .iter()
        .map(|member| member.shards.len())
        .max()
        .unwrap_or(0)
}
