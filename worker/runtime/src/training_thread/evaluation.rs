//! Evaluates the model at the end of an epoch, sums the results over the group and reports them.

use convoy_common::goodput::Activity;
use convoy_common::ids::{EpochIndex, Phase};
use convoy_common::ledger::EpochSums;
use convoy_common::skipped::SkippedSamples;
use convoy_data::Split;
use convoy_engine::{ClassResult, EngineError};
use convoy_step::report::EvaluationCounts;
use convoy_step::state::Accounting;

use super::epoch_end::{EpochEnd, EpochSkips};
use super::group::JoinedGroup;
use super::training::Training;
use super::{EvaluationReport, Event, EventSender};

impl Training {
    /// Evaluates the validation and test splits, reports the results and advances the position.
    pub(super) fn evaluate(
        &mut self,
        epoch: EpochIndex,
        group: &JoinedGroup,
        sender: &EventSender,
    ) -> Result<(), EngineError> {
        let (mut validation, mut validation_skipped) = (None, 0);
        if self.loaded.job.plan.evaluation.validation_samples > 0 {
            validation = Some(self.evaluate_split(Split::Validation, group)?);
            validation_skipped = self.loaded.engine.skipped_samples();
        }
        let counts = self.evaluate_split(Split::Test, group)?;
        let skipped = self.skipped_samples(epoch, validation_skipped);
        let classes = self.with_group(group, |engine, group| engine.class_results(group))?;
        self.record_time(Activity::Evaluation);
        // Nothing below needs the other workers, so it can't be interrupted halfway. The epoch's
        // sample counts are reset together with the position, so workers at the same position
        // always have the same state, and any of them can report the totals.
        let Accounting { samples, hash_sum } = self.loaded.engine.state_counts().accounting;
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
        let recorded = self.record_evaluation(&end);
        recorded.inspect_err(|_| self.is_state_complete = false)?;
        sender.publish(&self.progress);
        sender.send(self.evaluation_event(end, classes));
        Ok(())
    }

    fn evaluate_split(
        &mut self,
        split: Split,
        group: &JoinedGroup,
    ) -> Result<EvaluationCounts, EngineError> {
        let tag = self.tag(Phase::Evaluate);
        // A script's evaluation that fails halfway may have swapped the weights for an average.
        // With ranks, it runs on a copy of the state.
        let spec = &self.loaded.spec;
        let may_change_state = spec.python.is_some() && !spec.has_ranks();
        let before = may_change_state.then(|| self.state_digest()).transpose()?;
        let counts = self.with_group(group, |engine, group| engine.evaluate(tag, split, group));
        let has_failed = matches!(&counts, Err(error) if !error.is_group_failure());
        if has_failed && before.is_some() {
            self.is_state_complete = self.loaded.engine.state_digest().ok() == before;
        }
        counts
    }

    /// The epoch's skipped samples. Call right after the test evaluation, with the validation
    /// split's count.
    fn skipped_samples(&self, epoch: EpochIndex, validation: u64) -> Option<SkippedSamples> {
        let train_samples = self.loaded.job.plan.samples.epoch_samples(epoch);
        let sizes = self.loaded.job.plan.evaluation;
        let skips = self.progress.epoch_skips;
        let skipped = SkippedSamples {
            train: skips.skipped,
            train_samples,
            test: self.loaded.engine.skipped_samples(),
            test_samples: sizes.samples,
            validation,
            validation_samples: sizes.validation_samples,
            is_lower_bound: skips.samples < train_samples,
        };
        skipped.any().then_some(skipped)
    }

    /// Ranks the evaluation and moves on to the next epoch, or to the end of the job.
    fn record_evaluation(&mut self, end: &EpochEnd) -> Result<(), EngineError> {
        let metrics = self.loaded.finish_epoch(end)?;
        // `finish_epoch` has changed the state, so its cached digest is stale.
        self.digest = None;
        self.agenda
            .on_evaluated(self.loaded.engine.state_counts().best);
        self.progress.position = self.agenda.position();
        self.curves.record_evaluation(end.step, &metrics);
        self.progress.epoch_end = Some(end.clone());
        Ok(())
    }

    /// The event that reports an epoch's results to the coordinators.
    pub(super) fn evaluation_event(&self, end: EpochEnd, classes: Vec<ClassResult>) -> Event {
        Event::Evaluated(Box::new(EvaluationReport {
            generation: self.agenda.position().generation,
            metrics: end.metrics(&self.loaded.job.metric_names),
            score: end.score(&self.loaded.job.metric_names, &self.loaded.ranking),
            ranking: self.loaded.ranking.clone(),
            end,
            classes,
        }))
    }
}
