//! Checkpoints by time (`checkpoints.every_minutes`). The timer is a model of the one in
//! `worker/runtime/src/training_thread/checkpoint_timer.rs`. What follows from the members' vote is
//! decided by production code: the agenda, and then the coordinators.
//!
//! These promises are checked:
//!
//! - all members of a generation start the same checkpoints
//! - a checkpoint that is due by time starts before the next step, unless one is being written
//! - an epoch's checkpoint is not skipped because the one before it was by time

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::ids::{Generation, StepIndex};
use convoy_membership::{DueCheckpoint, StateSource};

use super::World;
use super::plan::Mutation;
use super::toy::Sums;
use crate::record::{CheckResult, violated};

/// A generation, and a number of completed steps.
type Boundary = (Generation, StepIndex);

/// One worker's timer, and what the checks remember of that worker.
#[derive(Default)]
pub(crate) struct CheckpointTimer {
    /// When this member last had a state that is known to be saved.
    saved_at_us: Option<u64>,
    /// The start of a checkpoint that some worker may still be writing.
    pending_since_us: Option<u64>,
    /// This member's vote in the current step.
    is_recent: bool,
    /// Where the vote last called for a checkpoint while no member was writing.
    due_at: Option<Boundary>,
    /// Where this member last started a checkpoint of any kind.
    started_at: Option<Boundary>,
    /// The current generation, if its latest checkpoint was by time alone.
    timed_in: Option<Generation>,
}

/// What the checks remember of all workers.
#[derive(Default)]
pub(crate) struct TimedCheckpoints {
    /// Whether the first member that went on from a boundary had started a checkpoint there.
    decisions: BTreeMap<Boundary, bool>,
    /// The checkpoints that only the timer asked for.
    started: BTreeSet<Boundary>,
}

impl World {
    /// Call when a group begins to train after a stop, which may have left a checkpoint incomplete.
    pub(crate) fn restart_timer(&mut self, process: u64) {
        let now_us = self.now_us;
        let replica = self.replica(process);
        let start = replica
            .group
            .as_ref()
            .and_then(|group| group.start.as_ref());
        let is_restored =
            start.is_some_and(|start| matches!(start.state, StateSource::Checkpoint { .. }));
        replica.timer.pending_since_us = None;
        if is_restored || replica.agenda.position().step == StepIndex(0) {
            replica.timer.saved_at_us = Some(now_us);
        }
    }

    /// Call when a member starts a step. Checks what it did since the previous one, and takes its
    /// vote.
    pub(crate) fn vote_on_checkpoint(&mut self, process: u64) -> CheckResult {
        let Some(interval_us) = self.plan.checkpoint_every_us else {
            return Ok(());
        };
        let now_us = self.now_us;
        let replica = self.replica(process);
        let position = replica.agenda.position();
        let boundary @ (generation, step) = (position.generation, position.step);
        let timer = &mut replica.timer;
        let last_us = timer.pending_since_us.or(timer.saved_at_us);
        timer.is_recent = last_us.is_some_and(|last_us| now_us - last_us < interval_us);
        let has_saved = timer.started_at == Some(boundary);
        if timer.due_at == Some(boundary) && !has_saved {
            return violated(format!(
                "generation {generation} goes on after {step} steps without the checkpoint that is due by time"
            ));
        }
        let decisions = &mut self.timed_checkpoints.decisions;
        if *decisions.entry(boundary).or_insert(has_saved) != has_saved {
            return violated(format!(
                "only some members of generation {generation} save after {step} steps"
            ));
        }
        Ok(())
    }

    /// Call after the agenda has recorded a completed step. Asks it for a checkpoint if no member
    /// knows of a recent one.
    pub(crate) fn count_checkpoint_votes(&mut self, process: u64, sums: Sums) {
        if self.plan.checkpoint_every_us.is_none() {
            return;
        }
        let ignores_others = self.is_mutated(Mutation::WorkersSaveByTheirOwnClocks);
        let replica = self.replica(process);
        let position = replica.agenda.position();
        let timer = &mut replica.timer;
        if sums.writers == 0 {
            timer.saved_at_us = timer.pending_since_us.take().or(timer.saved_at_us);
        }
        let is_due = sums.recent_checkpoints == 0;
        if is_due && sums.writers == 0 {
            timer.due_at = Some((position.generation, position.step));
        }
        let is_outvoted = !is_due && !timer.is_recent;
        if is_due || (is_outvoted && ignores_others) {
            replica.agenda.request_checkpoint();
        }
        if is_outvoted {
            self.cover("votes for a checkpoint that others overruled");
        }
        if is_due && sums.writers > 0 {
            self.cover("checkpoints by time that waited for a writer");
        }
    }

    /// Call when the agenda calls for a checkpoint of any kind, even one that is skipped.
    pub(crate) fn record_due_checkpoint(
        &mut self,
        process: u64,
        due: DueCheckpoint,
    ) -> CheckResult {
        let boundary @ (generation, step) = (due.position.generation, due.position.step);
        let (now_us, course) = (self.now_us, self.toy.course_after(step));
        let ends_epoch = course.completed_epoch(step).is_some();
        let replica = self.replica(process);
        let is_writing = replica.is_writing;
        let timer = &mut replica.timer;
        let follows_timed = timer.timed_in.take() == Some(generation);
        if due.is_skipped() {
            return match ends_epoch && follows_timed {
                true => violated(format!(
                    "a checkpoint by time displaces that of the epoch that ends after {step} steps"
                )),
                false => Ok(()),
            };
        }
        (timer.pending_since_us, timer.started_at) = (Some(now_us), Some(boundary));
        if timer.due_at == Some(boundary) && !course.is_checkpoint_due(step) {
            timer.timed_in = Some(generation);
            self.timed_checkpoints.started.insert(boundary);
            self.cover(match ends_epoch {
                true => "checkpoints by time at the end of an epoch",
                false => "checkpoints by time within an epoch",
            });
        }
        if ends_epoch && follows_timed && is_writing && !due.is_final {
            self.cover("checkpoints of epochs that waited for one by time");
        }
        Ok(())
    }

    /// Call when a member has restored the checkpoint that `generation` wrote after `step` steps.
    pub(crate) fn record_restore(&mut self, generation: Generation, step: StepIndex) {
        if self.timed_checkpoints.started.contains(&(generation, step)) {
            self.cover("checkpoints by time read");
        }
    }
}

impl CheckpointTimer {
    /// Whether this member knew of a checkpoint within the interval when the current step began.
    pub(crate) fn is_recent(&self) -> bool {
        self.is_recent
    }
}
