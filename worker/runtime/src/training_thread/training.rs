//! The loop of a worker's training thread: steps and checkpoints. See `evaluation`
//! for the end of an epoch, `group` for joining a group of workers and `generations` for switching
//! between groups. A switch is *armed* once the coordinator has committed the next group.
//!
//! **Invariant:** the training state and the position in the job change together. A completed step
//! advances both, receiving or restoring a state sets both, and an interrupted step changes
//! neither.

use std::sync::Arc;
use std::time::Instant;

use convoy_common::digest::StateDigest;
use convoy_common::goodput::Activity;
use convoy_common::hangs::Work;
use convoy_common::ids::{Attempt, EpochIndex, Phase, Position, ShardIndex, WorkerRef};
use convoy_engine::{Comparison, EngineError, StepRequest};
use convoy_membership::{Agenda, DueCheckpoint, Input, WorkerTask, all_ready_to_switch};
use convoy_step::activity;
use convoy_step::counts::CheckpointStatus;
use convoy_step::pauses::{self, with_full_timeout};
use convoy_step::reduce::ReduceTag;
use convoy_step::report::StepReport;

use super::checkpoint_timer::CheckpointTimer;
use super::checkpoint_writer::{CheckpointWriter, SaveError};
use super::consistency::ConsistencyChecks;
use super::curves::CurveWriter;
use super::data_waits::{DataWaits, next_task};
use super::diagnosis::diagnose;
use super::group::JoinedGroup;
use super::interruption::Interruption;
use super::last_checkpoint::LastGroup;
use super::liveness::Liveness;
use super::load::LoadedJob;
use super::loss_file::LossFile;
use super::next_group::{GroupBuilder, PreparedSwitch};
use super::planned_pause::PlannedPause;
use super::profiling::Profiler;
use super::progress::{CompletedWork, Progress};
use super::skipped_steps::SkippedStretch;
use super::step_waits::StepNotes;
use super::stopwatch::Stopwatch;
use super::work::work_kind;
use super::{Event, EventSender};

/// The training thread's state: the loaded job and its current group.
pub(super) struct Training {
    pub(super) loaded: LoadedJob,
    pub(super) me: WorkerRef,
    /// Builds groups, and holds the next one until the switch.
    pub(super) builder: Arc<GroupBuilder>,
    /// The current position, which determines the next task.
    pub(super) agenda: Agenda,
    /// The cached digest of the current state.
    pub(super) digest: Option<StateDigest>,
    /// The connected group, while the training thread is not training.
    pub(super) group: Option<JoinedGroup>,
    pub(super) last_group: Option<LastGroup>,
    /// Whether an error of this worker has ended its training.
    pub(super) has_failed: bool,
    /// False after an error that may have left a part of a step or an evaluation in the state.
    pub(super) is_state_complete: bool,
    pub(super) progress: Progress,
    /// Measures the time not yet attributed to an activity.
    pub(super) stopwatch: Stopwatch,
    pub(super) step_notes: StepNotes,
    pub(super) checkpoints: CheckpointWriter,
    pub(super) checkpoint_timer: CheckpointTimer,
    pub(super) skipped_stretch: SkippedStretch,
    pub(super) checks: ConsistencyChecks,
    pub(super) liveness: Arc<Liveness>,
    pub(super) curves: CurveWriter,
    pub(super) loss_file: LossFile,
    pub(super) data_waits: DataWaits,
    pub(super) profiler: Profiler,
    /// The data shards whose batches the engine is loading.
    prefetched_shards: Option<Vec<ShardIndex>>,
    /// Set once all members have armed the switch, which then happens before the next step.
    switch: Option<PreparedSwitch>,
}

impl Training {
    pub(super) fn new(
        loaded: LoadedJob,
        me: WorkerRef,
        builder: Arc<GroupBuilder>,
        liveness: Arc<Liveness>,
        profiler: Profiler,
    ) -> Self {
        let checkpoints = CheckpointWriter::new(&loaded, me.job.clone());
        let checkpoint_timer = CheckpointTimer::for_this_launch(&loaded.spec.checkpoints);
        let checks = ConsistencyChecks::new(&loaded.spec);
        let curves = CurveWriter::new(&loaded, &me);
        let loss_file = LossFile::new(&loaded, &me);
        let agenda = loaded.agenda();
        let progress = Progress::from_timeline(loaded.job.plan.timeline);
        Self {
            loaded,
            me,
            builder,
            agenda,
            digest: None,
            group: None,
            last_group: None,
            has_failed: false,
            is_state_complete: true,
            progress,
            stopwatch: Stopwatch::start(),
            step_notes: StepNotes::default(),
            checkpoints,
            checkpoint_timer,
            skipped_stretch: SkippedStretch::default(),
            checks,
            liveness,
            curves,
            loss_file,
            data_waits: DataWaits::default(),
            profiler,
            prefetched_shards: None,
            switch: None,
        }
    }

    /// Leaves the group, discards any next group, and reports the position and state digest.
    pub(super) fn stop(&mut self, attempt: Attempt) -> Event {
        self.leave();
        self.switch = None;
        drop(self.builder.take());
        // The time since the last group ended counts as waiting.
        self.record_time(Activity::Waiting);
        let state_digest = match self.state_digest() {
            Ok(digest) => digest,
            Err(error) => return error.into(),
        };
        Event::Membership(Input::WorkerState {
            attempt,
            position: self.agenda.position(),
            generation_start: self.agenda.training_position().generation_start,
            state_digest,
        })
    }

    /// Closes the ring, with its thread and connections.
    pub(super) fn leave(&mut self) {
        self.loaded.engine.disconnect();
        self.prefetched_shards = None;
        self.group = None;
    }

    /// Starts loading this member's batches in `group` from the current position, unless the engine
    /// is already loading the same data shards.
    pub(super) fn prefetch(&mut self, group: &JoinedGroup) -> Result<(), EngineError> {
        let shards = &group.own_member.shards;
        if self.prefetched_shards.as_ref() != Some(shards) {
            let start = self.agenda.position();
            self.loaded.engine.prefetch(shards, start)?;
            self.prefetched_shards = Some(shards.clone());
        }
        Ok(())
    }

    pub(super) fn state_digest(&mut self) -> Result<StateDigest, EngineError> {
        match self.digest {
            Some(digest) => Ok(digest),
            None => Ok(*self.digest.insert(self.loaded.engine.state_digest()?)),
        }
    }

    /// Trains until the job ends, or until a switch is due, which it then returns.
    pub(super) fn train_generation(
        &mut self,
        group: &JoinedGroup,
        sender: &EventSender,
    ) -> Result<Option<PreparedSwitch>, Interruption> {
        self.skipped_stretch = SkippedStretch::default();
        let spec = &self.loaded.spec;
        let keeps_epochs = spec.keeps_best_checkpoint() || spec.checkpoints.keep_every.is_some();
        self.agenda.keep_epoch_checkpoints(keeps_epochs);
        self.agenda.inherit_checkpoint();
        // Save a due checkpoint before waiting for the store of streamed data, since saving needs
        // no data.
        if let WorkerTask::Save(due) = self.agenda.next_task(None) {
            self.save(due, group, sender)?;
        }
        let pause = self.with_group(group, |_, group| PlannedPause::agree(group))?;
        let next = self.agenda.next_task(None);
        if !matches!(next, WorkerTask::Step { epoch } if pause.is_reached(epoch)) {
            self.wait_for_store(group)?;
        }
        loop {
            let successor = self.switch.as_ref().map(PreparedSwitch::successor);
            let task = next_task(&self.loaded, &self.agenda, successor);
            let timed = self.start_task(task, group, sender);
            match task {
                WorkerTask::Step { epoch } if pause.is_reached(epoch) => {
                    with_full_timeout(|| self.wait_for_pause(group, sender))?;
                }
                WorkerTask::Step { epoch } => {
                    self.step(epoch, group, sender)?;
                    self.check_skipped_steps(group)?;
                }
                WorkerTask::Save(due) => self.save(pause.require(due), group, sender)?,
                WorkerTask::Evaluate { epoch } => self.evaluate(epoch, group, sender)?,
                WorkerTask::Switch => return Ok(self.switch.take()),
                WorkerTask::Done => return Ok(None),
            }
            timed.complete();
        }
    }

    /// Announces `task` to everything that watches this thread.
    fn start_task(
        &mut self,
        task: WorkerTask,
        group: &JoinedGroup,
        sender: &EventSender,
    ) -> pauses::Task {
        let position = self.agenda.position();
        self.data_waits
            .allow_postponing(task, &self.loaded, &self.agenda);
        self.liveness.start_task(position);
        crate::current_task::start(task, position.step, &group.ring);
        self.profiler
            .before_task(task, position.step, &mut *self.loaded.engine, sender);
        let is_profiling = self.profiler.is_recording();
        pauses::Task::start(work_kind(task, &self.loaded, &self.agenda, is_profiling))
    }

    /// Runs one training step, advances the position and publishes the progress.
    fn step(
        &mut self,
        epoch: EpochIndex,
        group: &JoinedGroup,
        sender: &EventSender,
    ) -> Result<(), EngineError> {
        crate::injected_faults::apply(&mut *self.loaded.engine)?;
        // This member's term of a sum that is zero unless two members disagree on a data shard; see
        // `consistency`.
        let (position, engine) = (self.agenda.position(), &mut *self.loaded.engine);
        let comparison = with_full_timeout(|| self.checks.compare_shard(position, engine))?;
        // The step's reduction also tells all members who has armed a switch to the next group, and
        // whether to save.
        let armed = self.builder.armed_generation();
        let request = StepRequest {
            tag: self.tag(Phase::Train),
            shards: group.own_member.shards.len(),
            checkpoint: CheckpointStatus {
                is_writing: self.checkpoints.is_writing(),
                is_recent: self.checkpoint_timer.is_recent(Instant::now()),
            },
            next_generation: armed,
            comparison,
            records_samples: self.loaded.spec.logging.records_sample_losses(),
        };
        let cached_before = self.loaded.engine.cached_samples();
        let result = self.loaded.engine.step(request);
        let report = result.map_err(|error| self.on_step_failed(error, group))?;
        let has_cache_grown = self.loaded.engine.cached_samples() > cached_before;
        self.record_speed(request.shards, has_cache_grown);
        let advanced = self.advance(epoch, &report);
        advanced.inspect_err(|_| self.is_state_complete = false)?;
        // Benchmarks rely on this log event.
        tracing::trace!(
            target: "convoy::step",
            generation = position.generation.0,
            step = position.step.0,
            "step completed"
        );
        if all_ready_to_switch(armed, report.next_generation_sum, group.ring.world()) {
            self.decide_to_switch();
        }
        self.record_step(epoch, request.tag, report, group, sender)?;
        // What follows is rare, and slower than a step.
        pauses::set_work(Work::Other);
        if report.skipped {
            let engine = &mut *self.loaded.engine;
            let (progress, liveness) = (&self.progress, &self.liveness);
            diagnose(engine, position.step, group, progress, liveness, sender);
        }
        self.skipped_stretch.record(report.skipped);
        if report.skipped && self.skipped_stretch.calls_for_checkpoint() {
            self.agenda.request_checkpoint();
        }
        self.compare_members(group, Comparison::Step)?;
        self.check_state(group, sender)?;
        self.compare_step_notes(group, self.switch.is_some(), sender)
    }

    fn on_step_failed(&mut self, error: EngineError, group: &JoinedGroup) -> EngineError {
        if error.is_dispute() {
            return self.explain_dispute(group, error);
        }
        self.is_state_complete = error.is_group_failure() || self.loaded.engine.is_rolled_back();
        error
    }

    /// Takes the armed switch, which then happens before the next step. All members call this in
    /// the same step, since they decide from the same reduced values.
    pub(super) fn decide_to_switch(&mut self) {
        let Some(next) = self.builder.take() else {
            unreachable!("only a Stop discards an armed switch, and this thread handles it");
        };
        self.switch = Some(next);
    }

    /// Advances the position by one step. At the end of an epoch, verifies its sample accounting.
    fn advance(&mut self, epoch: EpochIndex, report: &StepReport) -> Result<(), EngineError> {
        self.digest = None;
        self.agenda.set_timeline(self.loaded.timeline());
        self.agenda.on_step_completed(report.writers);
        self.checkpoint_timer.on_step_completed(report);
        if self.checkpoint_timer.is_due(report) {
            self.agenda.request_checkpoint();
        }
        if self.agenda.position().phase == Phase::Evaluate {
            let expected = self.loaded.planned_sums(epoch);
            let found = self.loaded.engine.state_counts().accounting;
            found.check(epoch, expected).map_err(EngineError::fatal)?;
        }
        Ok(())
    }

    fn save(
        &mut self,
        due: DueCheckpoint,
        group: &JoinedGroup,
        sender: &EventSender,
    ) -> Result<(), SaveError> {
        self.agenda.on_checkpoint_handled();
        let step = due.position.step;
        // The final checkpoint, and one before a switch, are written even if they repeat a restored
        // one.
        let is_last = due.is_final || self.switch.is_some();
        if self.checkpoints.restored_step == Some(step) && !is_last {
            // This step was just restored from a checkpoint. The coordinator would ignore a second
            // one of the same step, and never delete it.
            return Ok(());
        }
        if !due.is_skipped() {
            self.checkpoint_timer.on_checkpoint_started(Instant::now());
        }
        let engine = &mut self.loaded.engine;
        // The writer first waits for the previous checkpoint, and calls `fill` afterwards. So
        // `fill` ends the reported wait for the disk.
        let disk_wait = self.liveness.wait_for_disk();
        let fill = |rank, world, copy: &mut _| {
            drop(disk_wait);
            activity::during("taking a checkpoint", || {
                engine.copy_slice(step, rank, world, copy)
            })
        };
        self.checkpoints
            .save(due, fill, sender.events(), &group.abort)?;
        self.record_time(Activity::Checkpoints);
        Ok(())
    }

    pub(super) fn tag(&self, phase: Phase) -> ReduceTag {
        let Position {
            generation, step, ..
        } = self.agenda.position();
        ReduceTag {
            generation,
            step,
            phase,
        }
    }

    /// The job's totals, derived from the position and the state.
    pub(super) fn completed(&self) -> CompletedWork {
        let position = self.agenda.position();
        CompletedWork {
            position,
            samples: self.loaded.job.plan.samples.samples_before(position.step),
            updates: self.loaded.numbered_updates(),
        }
    }
}
