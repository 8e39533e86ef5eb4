//! Evaluates the model at the end of an epoch, sums the results over the group and reports them.

use convoy_collective::{OpTag, ReduceOp};
use convoy_common::goodput::Activity;
use convoy_common::ids::{EpochIndex, Phase, Rank};
use convoy_common::ledger::EpochSums;
use convoy_common::skipped::SkippedSamples;
use convoy_data::{Pipeline, Split};
use convoy_training::{Accounting, EvaluationCounts};

use super::batches::evaluation_sizes;
use super::classes::{ClassResult, Confusions};
use super::epoch_end::{EpochEnd, EpochSkips};
use super::exchange::all_reduce;
use super::group::{JoinError, JoinedGroup};
use super::handshake::GroupVersion;
use super::training::{Interruption, Training};
use super::{EvaluationReport, Event, EventSender};

/// Distinguishes these collective operations from others; see `super::handover`.
const TAG_PHASE: u8 = 252;

impl Training {
    /// Evaluates the validation and test splits, reports the results and advances the position.
    pub(super) fn evaluate(
        &mut self,
        epoch: EpochIndex,
        group: &JoinedGroup,
        batches: &mut Pipeline,
        sender: &EventSender,
    ) -> Result<(), Interruption> {
        let (mut validation, mut validation_skipped) = (None, None);
        if self.loaded.splits.validation.is_some() {
            validation = Some(self.evaluate_split(Split::Validation, group, batches)?);
            validation_skipped = self.loaded.trainer.skipped_samples();
        }
        let counts = self.evaluate_split(Split::Test, group, batches)?;
        let skipped = self.skipped_samples(validation_skipped);
        let classes = self.class_results(group)?;
        self.record_time(Activity::Evaluation);
        // Nothing fails from here on, so the sample accounting is reset together with the position:
        // equal positions have equal state, and any member that evaluates can report the totals.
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
        self.record_evaluation(&end);
        sender.publish(&self.progress);
        sender.send(self.evaluation_event(end, classes));
        Ok(())
    }

    fn evaluate_split(
        &mut self,
        split: Split,
        group: &JoinedGroup,
        batches: &mut Pipeline,
    ) -> Result<EvaluationCounts, Interruption> {
        let sizes = evaluation_sizes(&self.loaded);
        let batch_count = sizes.batches(&self.loaded.plan, &group.own_member.shards, split);
        let tag = self.tag(Phase::Evaluate);
        let mut counts = self.loaded.trainer.evaluate(tag, batch_count, batches)?;
        let trainer = &mut self.loaded.trainer;
        // The network's own metrics come first and are already in `counts`. The standard metrics
        // follow, and need a reduction of their own.
        let metric_count = group.version.metric_count(trainer);
        let names = trainer.metric_names();
        let standard = &names[trainer.custom_metric_count()..metric_count];
        if !standard.is_empty() {
            let mut accumulator = std::mem::take(&mut trainer.prediction_counts().tally);
            accumulator.all_reduce(counts.samples as usize, |local| {
                self.sum_over_group(local, group)
            })?;
            let results = accumulator.results().into_iter();
            let results = results.filter(|metric| standard.contains(&metric.name));
            counts
                .metrics
                .extend(results.map(|metric| metric.value.unwrap_or(f64::NAN)));
        }
        Ok(counts)
    }

    /// Adds up counts of an evaluation over all members.
    fn sum_over_group(&self, local: Vec<i64>, group: &JoinedGroup) -> Result<Vec<i64>, JoinError> {
        if local.is_empty() {
            return Ok(local);
        }
        let position = self.agenda.position();
        let tag = OpTag {
            generation: position.generation.0,
            step: position.step.0,
            phase: TAG_PHASE,
            bucket: 0,
        };
        let sum = || all_reduce(&*group.ring, local, ReduceOp::Sum, tag);
        Ok(self.liveness.wait_uncounted(sum)?)
    }

    /// Sums the per-class results of the latest evaluation. Only rank 0 returns them.
    fn class_results(&mut self, group: &JoinedGroup) -> Result<Vec<ClassResult>, Interruption> {
        if group.version < GroupVersion::CLASSES {
            return Ok(Vec::new());
        }
        let counts = self.loaded.trainer.prediction_counts();
        let (matrix, cells) = (std::mem::take(&mut counts.confusions), counts.cells.take());
        // With many classes the confusion matrix is too large to reduce, so the members reduce each
        // sample's cell index instead.
        let confusions = match cells {
            Some(mut cells) if group.version >= GroupVersion::MANY_CLASSES => {
                cells.resize(self.loaded.splits.test.len(), 0);
                Confusions::from_cells(&self.sum_over_group(cells, group)?)
            }
            Some(_) | None => Confusions::from_matrix(&self.sum_over_group(matrix, group)?),
        };
        let classes = self.loaded.trainer.task().classes as usize;
        Ok(match group.own_member.rank {
            Rank(0) => confusions.worst_classes(classes, self.loaded.splits.train.class_names()),
            Rank(_) => Vec::new(),
        })
    }

    /// The epoch's skipped samples. Call right after the test evaluation, with the validation
    /// split's count.
    fn skipped_samples(&self, validation: Option<u64>) -> Option<SkippedSamples> {
        let (plan, sizes) = (&self.loaded.plan, evaluation_sizes(&self.loaded));
        let epoch = self.progress.epoch_skips;
        let skipped = SkippedSamples {
            train: epoch.skipped,
            train_samples: plan.samples(),
            test: self.loaded.trainer.skipped_samples()?,
            test_samples: sizes.samples,
            validation: validation.unwrap_or(0),
            validation_samples: sizes.validation_samples,
            is_lower_bound: epoch.samples < plan.samples(),
        };
        skipped.any().then_some(skipped)
    }

    /// Ranks the evaluation and moves on to the next epoch, or to the end of the job.
    fn record_evaluation(&mut self, end: &EpochEnd) {
        let metrics = end.metrics(&self.loaded.metric_names);
        let score = self.loaded.ranking.score(&metrics);
        self.loaded
            .trainer
            .record_evaluation(score.unwrap_or(end.ranking_counts().correct));
        self.digest = None;
        self.agenda
            .on_evaluated(self.loaded.trainer.best_evaluation());
        self.progress.position = self.agenda.position();
        self.curves.record_evaluation(end.step, &metrics);
        self.progress.epoch_end = Some(end.clone());
    }

    /// The event that reports an epoch's results to the coordinators.
    pub(super) fn evaluation_event(&self, end: EpochEnd, classes: Vec<ClassResult>) -> Event {
        Event::Evaluated(Box::new(EvaluationReport {
            generation: self.agenda.position().generation,
            metrics: end.metrics(&self.loaded.metric_names),
            ranking: self.loaded.ranking.clone(),
            end,
            classes,
        }))
    }
}
