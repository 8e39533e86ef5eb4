//! Records completed steps, and attributes a worker's wall time to activities such as steps,
//! checkpoints and recovery, without gaps or double counting. The totals form the job's *time
//! account*.

use std::time::Duration;

use convoy_common::goodput::{Activity, TimeAccount};
use convoy_common::ids::EpochIndex;
use convoy_engine::EngineError;
use convoy_step::reduce::ReduceTag;
use convoy_step::report::StepReport;

use super::EventSender;
use super::group::JoinedGroup;
use super::training::Training;

impl Training {
    /// Adds a completed step to the progress, the curves and the loss file.
    pub(super) fn record_step(
        &mut self,
        epoch: EpochIndex,
        tag: ReduceTag,
        report: StepReport,
        group: &JoinedGroup,
        sender: &EventSender,
    ) -> Result<(), EngineError> {
        let (completed, elapsed) = (self.completed(), self.take_step_time());
        self.progress
            .record_step(completed, epoch, &report, group.roles.owners(), elapsed);
        self.step_notes
            .note_step(&*self.loaded.engine, elapsed, &mut self.progress.time.waits);
        let skipped = self.loaded.engine.skipped_samples();
        self.progress.epoch_skips.add(report.samples, skipped);
        let learning_rate = self.loaded.engine.learning_rate();
        let values = self.loaded.engine.take_logged_values();
        if self.loaded.spec.python.is_some() {
            self.progress.record_values(learning_rate, &values);
        }
        self.curves.record_step(&self.progress, learning_rate);
        sender.publish(&self.progress);
        let (engine, rank) = (&mut *self.loaded.engine, group.ring.rank());
        self.loss_file.record(engine, rank, tag, report, values)
    }

    /// Attributes the time since the last lap to `activity`.
    pub(super) fn record_time(&mut self, activity: Activity) {
        let elapsed = self.stopwatch.lap();
        self.progress.time.record(activity, elapsed);
    }

    /// Records the latest step for the search for stragglers. A step with a validation is left out,
    /// since the members' shares of that may differ, and so is one that a profile slows down.
    pub(super) fn record_speed(&self, shards: usize, has_cache_grown: bool) {
        let engine = &self.loaded.engine;
        if engine.validation_time().is_some() || self.profiler.is_recording() {
            return;
        }
        self.liveness
            .record_step(engine.times(), shards, has_cache_grown);
        self.liveness.record_loading(engine.loading_time());
    }

    /// Returns the time of the latest step, less any validation in it, which counts as evaluation.
    fn take_step_time(&mut self) -> Duration {
        let elapsed = self.stopwatch.lap();
        let validation = self.loaded.engine.validation_time().unwrap_or_default();
        let validation = validation.min(elapsed);
        self.progress.time.record(Activity::Evaluation, validation);
        elapsed.saturating_sub(validation)
    }

    /// Call when a group of workers starts training. Opens a time account if the job is new or was
    /// restored. All workers use the group's formation time as its start, so that it identifies the
    /// account no matter which worker reports it.
    pub(super) fn start_time_account(&mut self, formed_unix_ms: u64) {
        self.record_time(Activity::Recovery);
        if !self.progress.time.has_started() {
            self.progress.time = TimeAccount::starting_at(formed_unix_ms);
        }
    }
}
