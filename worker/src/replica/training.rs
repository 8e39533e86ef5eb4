//! What the replica does between commands: stand, and train. How it comes to a group stands in `group`, how it changes from one to the next
//! in `generations`.
//!
//! **Invariant:** the state never changes without the position. A step that is complete moves both, a state that was handed over or
//! restored comes with its position, and what was interrupted has changed neither.

use std::sync::Arc;

use convoy_common::digest::StateDigest;
use convoy_common::goodput::Activity;
use convoy_common::ids::{Attempt, EpochIndex, Phase, Position, Rank};
use convoy_common::ledger::EpochSums;
use convoy_common::skipped::SkippedSamples;
use convoy_data::{DataError, Pipeline, Split};
use convoy_membership::{Agenda, DueCheckpoint, Input, WorkerTask, all_ready_to_switch};
use convoy_training::{Accounting, EvaluationCounts, ReduceTag, TrainingError};

use super::batches::evaluation;
use super::classes::{self, ClassResult, Confusions};
use super::comparisons::Comparisons;
use super::curves::Curves;
use super::epoch_end::{EpochEnd, EpochSkips};
use super::greeting::GroupVersion;
use super::group::{JoinError, Joined};
use super::liveness::Liveness;
use super::load::Loaded;
use super::next::{Next, Prepared};
use super::progress::{Completed, Progress};
use super::saving::{Saving, SavingError};
use super::stopwatch::Stopwatch;
use super::{Evaluated, Event, Teller};

/// Why training ended before the job did.
#[derive(Debug, thiserror::Error)]
pub(super) enum Interruption {
    #[error(transparent)]
    Training(#[from] TrainingError),
    #[error(transparent)]
    Joining(#[from] JoinError),
    #[error(transparent)]
    Saving(#[from] SavingError),
}

impl Interruption {
    /// Whether the worker itself could go on.
    pub(super) fn is_of_the_group(&self) -> bool {
        match self {
            Self::Joining(error) => error.is_of_the_group(),
            Self::Training(error) => matches!(
                error,
                TrainingError::Reduce(_) | TrainingError::ResultMismatch { .. }
            ),
            Self::Saving(error) => matches!(error, SavingError::Interrupted(_)),
        }
    }
}

impl From<DataError> for Interruption {
    fn from(error: DataError) -> Self {
        Self::Training(error.into())
    }
}

/// A loaded replica and its place in a group.
pub(super) struct Training {
    pub(super) loaded: Loaded,
    /// Where the group that follows is built and kept until the switch.
    pub(super) next: Arc<Next>,
    /// Where the replica stands, and what follows from it.
    pub(super) agenda: Agenda,
    /// Of the state at the position, once it was asked for.
    pub(super) digest: Option<StateDigest>,
    /// The group that stands.
    pub(super) joined: Option<Joined>,
    pub(super) progress: Progress,
    /// Since the newest entry in the account of the job's time.
    pub(super) stopwatch: Stopwatch,
    pub(super) saving: Saving,
    pub(super) comparisons: Comparisons,
    pub(super) liveness: Arc<Liveness>,
    pub(super) curves: Curves,
    /// All members hold it: the group switches before its next step.
    switch: Option<Prepared>,
}

impl Training {
    pub(super) fn new(loaded: Loaded, next: Arc<Next>, liveness: Arc<Liveness>) -> Self {
        let saving = Saving::new(&loaded);
        let comparisons = Comparisons::new(&loaded.spec);
        let curves = Curves::of(&loaded);
        let agenda = loaded.agenda();
        let progress = Progress::new(loaded.course.epochs, loaded.course.total_steps());
        Self {
            loaded,
            next,
            agenda,
            digest: None,
            joined: None,
            progress,
            stopwatch: Stopwatch::start(),
            saving,
            comparisons,
            liveness,
            curves,
            switch: None,
        }
    }

    /// Leaves the group, gives up the next one, and says where the replica stands.
    pub(super) fn stand(&mut self, attempt: Attempt) -> Event {
        self.leave();
        self.switch = None;
        drop(self.next.take());
        // Since the last group ended, until there is another to come.
        self.spent_on(Activity::Waiting);
        Event::Group(Input::WorkerState {
            attempt,
            position: self.agenda.position(),
            generation_start: self.agenda.training_position().generation_start,
            state_digest: self.state_digest(),
        })
    }

    /// Ends the ring, its thread and its connections.
    pub(super) fn leave(&mut self) {
        self.loaded.trainer.disconnect();
        self.joined = None;
    }

    pub(super) fn state_digest(&mut self) -> StateDigest {
        let trainer = &self.loaded.trainer;
        *self.digest.get_or_insert_with(|| trainer.state_digest())
    }

    /// Trains to the end of the job, or up to the step before which the group switches.
    pub(super) fn train_generation(
        &mut self,
        joined: &Joined,
        batches: &mut Pipeline,
        teller: &Teller,
    ) -> Result<Option<Prepared>, Interruption> {
        loop {
            let successor = self.switch.as_ref().map(Prepared::successor);
            match self.agenda.next_task(successor) {
                WorkerTask::Step { epoch } => self.step(epoch, joined, batches, teller)?,
                WorkerTask::Save(due) => {
                    self.save(due, joined, teller)?;
                    self.spent_on(Activity::Checkpoints);
                }
                WorkerTask::Evaluate { epoch } => {
                    let validation = match self.loaded.splits.validation {
                        Some(_) => Some(self.evaluate(Split::Validation, joined, batches)?),
                        None => None,
                    };
                    let skipped = validation
                        .as_ref()
                        .and(self.loaded.trainer.skipped_samples());
                    let counts = self.evaluate(Split::Test, joined, batches)?;
                    let skipped = self.skipped_samples(skipped);
                    let classes = self.class_results(joined)?;
                    self.spent_on(Activity::Evaluation);
                    self.tell_evaluation(epoch, (counts, validation), skipped, classes, teller);
                }
                WorkerTask::Switch => return Ok(self.switch.take()),
                WorkerTask::Done => return Ok(None),
            }
        }
    }

    fn step(
        &mut self,
        epoch: EpochIndex,
        joined: &Joined,
        batches: &mut Pipeline,
        teller: &Teller,
    ) -> Result<(), TrainingError> {
        self.compare_shard()?;
        let members = joined.ring.world();
        let Position {
            generation, step, ..
        } = self.agenda.position();
        let plan = &self.loaded.plan;
        let batch = plan.batch(step.0 % plan.steps());
        let held = self.next.held();
        self.loaded.trainer.set_next_generation(held);
        self.loaded.trainer.set_writing(self.saving.is_writing());
        let report = self.loaded.trainer.step(
            self.tag(Phase::Train),
            joined.own.shards.len(),
            batch.end - batch.start,
            batches,
        )?;
        let times = self.loaded.trainer.times();
        self.liveness.computed(times, joined.own.shards.len());
        self.advance(epoch, report.writers)?;
        self.tell_state(teller);
        // Benchmarks ask for it.
        tracing::trace!(
            target: "convoy::step",
            generation = generation.0,
            step = step.0,
            "step completed"
        );
        if all_ready_to_switch(held, report.next_generation_sum, members) {
            self.decide_to_switch();
        }
        let (completed, took) = (self.completed(), self.stopwatch.lap());
        self.progress.step(completed, epoch, &report, members, took);
        if let Some(skipped) = self.loaded.trainer.skipped_samples() {
            self.progress.epoch_skips.add(report.samples, skipped);
        }
        self.curves.step(&self.progress);
        teller.publish(&self.progress);
        Ok(())
    }

    /// As all members do, from the same reduced numbers.
    fn decide_to_switch(&mut self) {
        let Some(next) = self.next.take() else {
            unreachable!("what is held is only given up by a Stop, which this thread obeys");
        };
        self.switch = Some(next);
    }

    /// A step is complete. With the last of an epoch its accounting is checked.
    fn advance(&mut self, epoch: EpochIndex, writers: u64) -> Result<(), TrainingError> {
        self.digest = None;
        self.agenda.on_step_completed(writers);
        if self.agenda.position().phase == Phase::Evaluate {
            let whole = self.loaded.whole_epoch;
            self.loaded.trainer.check_epoch(epoch, whole)?;
        }
        Ok(())
    }

    fn evaluate(
        &mut self,
        split: Split,
        joined: &Joined,
        batches: &mut Pipeline,
    ) -> Result<EvaluationCounts, Interruption> {
        let cut = evaluation(&self.loaded);
        let count = cut.batches(&self.loaded.plan, &joined.own.shards, split);
        let tag = self.tag(Phase::Evaluate);
        let mut counts = self.loaded.trainer.evaluate(tag, count, batches)?;
        let trainer = &mut self.loaded.trainer;
        let (names, count) = (trainer.metric_names(), joined.version.metric_count(trainer));
        let standard = &names[trainer.custom_metric_count()..count];
        if !standard.is_empty() {
            let mut tally = std::mem::take(&mut trainer.prediction_counts().tally);
            tally.all_reduce(counts.samples as usize, |own| self.sum(own, joined))?;
            let results = tally.results().into_iter();
            let results = results.filter(|metric| standard.contains(&metric.name));
            counts
                .metrics
                .extend(results.map(|metric| metric.value.unwrap_or(f64::NAN)));
        }
        Ok(counts)
    }

    /// Adds up counts of an evaluation over all members.
    fn sum(&self, own: Vec<i64>, joined: &Joined) -> Result<Vec<i64>, JoinError> {
        let at = self.agenda.position();
        let sum = || classes::of_all(own, &*joined.ring, (at.generation, at.step));
        Ok(self.liveness.wait_uncounted(sum)?)
    }

    /// What the newest evaluation made of single classes, if this member is to tell.
    fn class_results(&mut self, joined: &Joined) -> Result<Vec<ClassResult>, Interruption> {
        if joined.version < GroupVersion::CLASSES {
            return Ok(Vec::new());
        }
        let counts = self.loaded.trainer.prediction_counts();
        let (matrix, cells) = (std::mem::take(&mut counts.confusions), counts.cells.take());
        let confusions = match cells.filter(|_| joined.version >= GroupVersion::MANY_CLASSES) {
            Some(mut cells) => {
                cells.resize(self.loaded.splits.test.len(), 0);
                Confusions::from_cells(&self.sum(cells, joined)?)
            }
            None => Confusions::from_matrix(&self.sum(matrix, joined)?),
        };
        let classes = self.loaded.trainer.task().classes as usize;
        Ok(match joined.own.rank {
            Rank(0) => confusions.lowest(classes, self.loaded.splits.train.class_names()),
            Rank(_) => Vec::new(),
        })
    }

    /// What the epoch skipped, with the test split just evaluated and `validation` before it.
    fn skipped_samples(&self, validation: Option<u64>) -> Option<SkippedSamples> {
        let Loaded { splits, plan, .. } = &self.loaded;
        let epoch = self.progress.epoch_skips;
        let skipped = SkippedSamples {
            train: epoch.skipped,
            train_samples: plan.samples(),
            test: self.loaded.trainer.skipped_samples()?,
            test_samples: splits.test.len() as u64,
            validation: validation.unwrap_or(0),
            validation_samples: splits.validation.as_ref().map_or(0, |all| all.len() as u64),
            is_lower_bound: epoch.samples < plan.samples(),
        };
        skipped.any().then_some(skipped)
    }

    /// The evaluation is complete, and the position behind it. At once the accounting begins anew, so that the state is the same
    /// wherever the position is, and whoever evaluates an epoch can tell what it took.
    fn tell_evaluation(
        &mut self,
        epoch: EpochIndex,
        (counts, validation): (EvaluationCounts, Option<EvaluationCounts>),
        skipped: Option<SkippedSamples>,
        classes: Vec<ClassResult>,
        teller: &Teller,
    ) {
        let Accounting { samples, hash_sum } = self.loaded.trainer.begin_epoch();
        self.progress.epoch_skips = EpochSkips::default();
        let end = EpochEnd {
            step: self.agenda.position().step,
            counts,
            validation,
            skipped,
            sums: EpochSums {
                epoch,
                samples,
                hash_sum,
            },
        };
        let metrics = end.metrics(&self.loaded.metric_names);
        let score = self.loaded.best.score(&metrics);
        self.loaded
            .trainer
            .record_evaluation(score.unwrap_or(end.decisive().correct));
        self.digest = None;
        self.agenda
            .on_evaluated(self.loaded.trainer.best_evaluation());
        self.progress.position = self.agenda.position();
        self.curves.evaluated(end.step, &metrics);
        self.progress.epoch_end = Some(end.clone());
        teller.publish(&self.progress);
        teller.tell(self.told(end, classes));
    }

    /// What came of an epoch, for the coordinators.
    pub(super) fn told(&self, end: EpochEnd, classes: Vec<ClassResult>) -> Event {
        Event::Evaluated(Box::new(Evaluated {
            generation: self.agenda.position().generation,
            metrics: end.metrics(&self.loaded.metric_names),
            ranking: self.loaded.best.clone(),
            end,
            classes,
        }))
    }

    fn save(
        &mut self,
        due: DueCheckpoint,
        joined: &Joined,
        teller: &Teller,
    ) -> Result<(), SavingError> {
        self.agenda.on_checkpoint_handled();
        let trainer = &self.loaded.trainer;
        self.saving
            .save(due, trainer, teller.events(), &joined.abort)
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

    /// What the position and the state say of the job so far.
    pub(super) fn completed(&self) -> Completed {
        let Loaded { plan, trainer, .. } = &self.loaded;
        let position = self.agenda.position();
        let step = position.step.0;
        let (epochs, within) = (step / plan.steps(), step % plan.steps());
        Completed {
            position,
            samples: epochs * plan.samples() + plan.batch(within).start,
            updates: trainer.state_counts().updates,
        }
    }
}
