//! What all members of a group do together between two steps: they compare their states and step
//! times, and wait for the store of streamed data or for a planned pause.

use std::time::Duration;

use convoy_common::goodput::Activity;
use convoy_common::ids::Phase;
use convoy_engine::{Comparison, EngineError};
use convoy_membership::all_ready_to_switch;

use super::EventSender;
use super::data_waits::can_postpone;
use super::group::JoinedGroup;
use super::interruption::Interruption;
use super::training::Training;

const PAUSE_POLL_INTERVAL: Duration = Duration::from_millis(20);
const STORE_POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Training {
    /// After a step: reports the state digest if one is due. The engine first compares the members'
    /// states itself, so that it can blame a difference on the user's code before the coordinator
    /// blames a machine. It does the same before an evaluation, and before a checkpoint, whose
    /// digests the coordinator also compares.
    pub(super) fn check_state(
        &mut self,
        group: &JoinedGroup,
        sender: &EventSender,
    ) -> Result<(), EngineError> {
        let position = self.agenda.position();
        let is_digest_due = self.checks.is_digest_due(position.step);
        if is_digest_due || position.phase == Phase::Evaluate || self.agenda.is_checkpoint_planned()
        {
            self.compare_members(group, Comparison::State)?;
        }
        if !is_digest_due {
            return Ok(());
        }
        let digest = self.state_digest()?;
        sender.send_lossy(self.checks.digest_event(position, digest));
        Ok(())
    }

    /// `dispute` says that two members computed different results for a shard. Returns an error
    /// that blames the user's code if the engine finds such a cause, and otherwise `dispute`
    /// itself.
    pub(super) fn explain_dispute(
        &mut self,
        group: &JoinedGroup,
        dispute: EngineError,
    ) -> EngineError {
        let Some(shard) = self.checks.recomputed_shard() else {
            return dispute;
        };
        let compared = self.compare_members(group, Comparison::DisputedShard(shard));
        compared.err().unwrap_or(dispute)
    }

    pub(super) fn compare_members(
        &mut self,
        group: &JoinedGroup,
        comparison: Comparison,
    ) -> Result<(), EngineError> {
        let step = self.agenda.position().step;
        self.with_group(group, |engine, group| {
            engine.compare_members(comparison, step, group)
        })
    }

    pub(super) fn compare_step_notes(
        &mut self,
        group: &JoinedGroup,
        is_switching: bool,
        sender: &EventSender,
    ) -> Result<(), EngineError> {
        let is_interrupted = is_switching || self.agenda.position().phase != Phase::Train;
        if self.step_notes.is_due(is_interrupted) {
            let data_shards = self.loaded.spec.data_shards();
            let time = &mut self.progress.time;
            self.step_notes
                .compare(group, data_shards, time, &self.liveness)?;
            sender.publish(&self.progress);
        }
        Ok(())
    }

    /// Call after a step. Fails the job if it has skipped too many, once the checkpoint in flight
    /// is written.
    pub(super) fn check_skipped_steps(&mut self, group: &JoinedGroup) -> Result<(), Interruption> {
        let step = self.agenda.position().step;
        let total = self.loaded.timeline().total_steps();
        if !self.skipped_stretch.is_fatal(step.0, total) {
            return Ok(());
        }
        let disk_wait = self.liveness.wait_for_disk();
        self.checkpoints.finish(&group.abort)?;
        drop(disk_wait);
        // Another member may still be writing its slice, or diagnosing the step.
        let barrier = self.with_group(group, |_, group| (group.sum)(vec![0]));
        barrier.map_err(EngineError::from)?;
        let error = self.skipped_stretch.failure(&self.me.job, step);
        Err(EngineError::Script(error).into())
    }

    /// Returns once all members are ready to switch. If another group follows, it waits in turn.
    pub(super) fn wait_for_pause(
        &mut self,
        group: &JoinedGroup,
        sender: &EventSender,
    ) -> Result<(), EngineError> {
        // A generation that starts here has not reported its position yet.
        sender.publish(&self.progress);
        loop {
            // Each round counts as progress, so no timeout ends the wait.
            let armed = self.builder.armed_generation();
            let own = vec![armed.0 as i64];
            let sums = self.with_group(group, |_, group| (group.sum)(own))?;
            if all_ready_to_switch(armed, sums[0] as u64, group.ring.world()) {
                self.decide_to_switch();
                return Ok(());
            }
            std::thread::sleep(PAUSE_POLL_INTERVAL);
            self.record_time(Activity::Waiting);
        }
    }

    /// Returns once no member is waiting for the store, or all are ready to switch.
    pub(super) fn wait_for_store(&mut self, group: &JoinedGroup) -> Result<(), EngineError> {
        while self.loaded.files.is_streamed() && can_postpone(&self.loaded, &self.agenda) {
            // In each round, the members sum two values: 1 if the member's store is stalled, and
            // the generation that it is ready to switch to (0 for none).
            let armed = self.builder.armed_generation();
            let is_waiting = self.loaded.files.is_store_stalled();
            let own = vec![i64::from(is_waiting), armed.0 as i64];
            let sums = self.with_group(group, |_, group| (group.sum)(own))?;
            let (waiting_members, armed_sum) = (sums[0], sums[1] as u64);
            if waiting_members == 0 {
                break;
            }
            if all_ready_to_switch(armed, armed_sum, group.ring.world()) {
                self.decide_to_switch();
                break;
            }
            self.liveness.record_store_wait();
            std::thread::sleep(STORE_POLL_INTERVAL);
            self.record_time(Activity::Store);
        }
        Ok(())
    }
}
