//! Evaluates a script's model. Each worker evaluates its share of the samples; the partial results
//! are then gathered from all workers, and Python merges them into named metrics. A script that
//! validates inside its steps has left the metrics in its state instead.

use std::sync::Arc;

use convoy_checkpoint::{Dtype, TensorView};
use convoy_common::best::{RankingMetric, direction_warning, is_reserved};
use convoy_common::diagnostic::{Code, Diagnostic, Severity};
use convoy_common::ids::{EpochIndex, ShardIndex, StepIndex};
use convoy_common::limits::{MAX_METRIC_NAME_BYTES, MAX_METRICS};
use convoy_common::metrics::{ACCURACY, LOSS, NO_LOSS};
use convoy_common::spec::BestIs;
use convoy_data::{BatchRequest, Split, evaluation_requests};
use convoy_engine::{EngineError, Group};
use convoy_step::activity;
use convoy_step::counts::Counts;
use convoy_step::logged_values::NamedValues;
use convoy_step::reduce::ReduceTag;
use convoy_step::report::EvaluationCounts;

use crate::batches::Batch;
use crate::engine::ScriptEngine;
use crate::failure;
use crate::link::Link;
use crate::state::to_tensor;

/// The members that each write an evaluation's file of metrics, so that it survives a lost worker.
const METRICS_WRITERS: u32 = 2;

impl ScriptEngine {
    /// Evaluates one batch to learn the names of the metrics. This also reveals mistakes in the
    /// evaluation code before a whole epoch has been trained.
    pub(crate) fn find_metric_names(&self) -> Result<Vec<String>, EngineError> {
        let mut results = NamedValues::new();
        if self.validates_in_steps {
            let validate = || self.runner.sample_metrics();
            results = activity::during("validating a few batches", validate)?;
        } else if let Some(batch) = self.first_validation_batch(EpochIndex(0))? {
            // Hash the training state, to check afterwards that evaluating did not change it.
            let state = self.checks.state_digests()?;
            results = self.evaluate_alone(&batch)?;
            self.checks.require_unchanged(state, "evaluate")?;
        }
        // Called only as a check: it fails if the accuracy is not between 0 and 1.
        self.accuracy(&results)?;
        let reported = Vec::from_iter(results.into_iter().map(|(name, _)| name));
        let mut names = self
            .runner
            .choose_metrics(reported, MAX_METRICS, MAX_METRIC_NAME_BYTES)?;
        self.runner.check_monitors(&names)?;
        // Put accuracy first, then loss (`false` sorts first). The other names keep their order.
        names.sort_by_key(|name| (name != ACCURACY, name != LOSS));
        self.check_metric_names(&names)
            .map_err(EngineError::Script)?;
        Ok(names)
    }

    /// Evaluates `batch` on this worker only, without communicating with the group.
    fn evaluate_alone(&self, batch: &Batch) -> Result<NamedValues, EngineError> {
        self.runner.begin_evaluation(0)?;
        activity::during(batch.describe(), || self.evaluate_batch(batch))?;
        let export = self.runner.export_evaluation()?.into_tensor();
        self.runner.merge_evaluations(vec![export])
    }

    /// Requests all validation samples, as if the job had a single data shard.
    fn validation_requests(&self) -> impl Iterator<Item = BatchRequest> {
        let sizes = self.plan.evaluation;
        evaluation_requests(sizes.samples, 1, &[ShardIndex(0)], sizes.micro_batch)
    }

    /// Checks the number and length of the names, and that epochs can be ranked if the spec needs
    /// it.
    fn check_metric_names(&self, names: &[String]) -> Result<(), Diagnostic> {
        let count = names.iter().filter(|name| !is_reserved(name)).count();
        if count > MAX_METRICS {
            let headline = format!(
                "the script reports {count} metrics, but at most {MAX_METRICS} are supported"
            );
            // A ported Lightning script may have no `evaluate` either.
            let summarize = "if the script has evaluate(), return a subset from summarize(metrics)";
            return Err(Diagnostic::error(Code::SCRIPT_CONTRACT, headline)
                .hint("log fewer in validation, or return fewer")
                .hints((!self.has_trainer()).then_some(summarize)));
        }
        let invalid = names
            .iter()
            .find(|name| !(1..=MAX_METRIC_NAME_BYTES).contains(&name.len()));
        // Of a Trainer's long names, only those that a scheduler monitors are left. Coordinators
        // shorten them.
        if let Some(name) = invalid.filter(|_| !self.has_trainer()) {
            let headline =
                format!("the metric name {name:?} must be 1 to {MAX_METRIC_NAME_BYTES} bytes long");
            return Err(Diagnostic::error(Code::SCRIPT_CONTRACT, headline).hint("rename it"));
        }
        self.check_ranking(names)
    }

    fn check_ranking(&self, names: &[String]) -> Result<(), Diagnostic> {
        let training = &self.spec.training;
        let invalid = |headline| Diagnostic::error(Code::INVALID_VALUE, headline);
        // Whether the job acts on which epoch is best.
        let uses_ranking = training.patience.is_some() || self.spec.checkpoints.keep_best.is_some();
        // The first name is the metric that ranks epochs by default; there is none if the script
        // has no validation data.
        match names.first() {
            None if uses_ranking || training.best_by.is_some() => {
                let headline =
                    "training.patience, training.best_by and checkpoints.keep_best need a metric";
                let hint = match self.has_trainer() {
                    true => "give the script validation data, as an argument of its Trainer",
                    false if self.spec.has_decode() => "name validation data in data.test",
                    false => "give the script validation data, in validation_dataset()",
                };
                Err(invalid(headline).hint(hint))
            }
            None => Ok(()),
            // The default would be a custom metric (not accuracy or loss), for which we can't tell
            // whether higher or lower is better.
            Some(first) if uses_ranking && training.best_by.is_none() && !is_reserved(first) => {
                let hint = format!(
                    "set training.best_by to one of {names:?}, and also set training.best_is if \
                     lower is better"
                );
                Err(invalid("no metric is selected for choosing the best epoch").hint(hint))
            }
            // Build the ranking only to check that the spec's settings fit these names.
            Some(_) => RankingMetric::from_spec(training, names)
                .map(drop)
                .map_err(|error| convoy_engine::diagnose(&error, Code::INVALID_VALUE)),
        }
    }

    /// Whether the script starts a Trainer itself, and so defines none of Convoy's functions.
    fn has_trainer(&self) -> bool {
        self.spec.python.as_ref().is_some_and(|python| python.main)
    }

    /// Warns if epochs are ranked by a custom metric for which higher is assumed to be better. The
    /// CLI has the same warning, but can't give it when the spec does not name the metric.
    pub(crate) fn warn_of_default_ranking(&self) -> Result<(), EngineError> {
        let training = &self.spec.training;
        let Ok(ranking) = RankingMetric::from_spec(training, &self.metric_names) else {
            return Ok(());
        };
        let name = ranking.metric;
        if training.best_by.is_some() || is_reserved(&name) || ranking.direction == BestIs::Lowest {
            return Ok(());
        }
        let diagnostic = direction_warning(training, &name, &self.metric_names);
        // Only these keys make the job act on the ranking.
        let is_used = training.patience.is_some() || self.spec.checkpoints.keep_best.is_some();
        if is_used && diagnostic.severity == Severity::Error {
            return Err(EngineError::Fatal(diagnostic));
        }
        self.warn(diagnostic)
    }

    pub(crate) fn evaluate_split(
        &mut self,
        tag: ReduceTag,
        split: Split,
        group: &Group<'_>,
    ) -> Result<EvaluationCounts, EngineError> {
        self.runner.begin_evaluation(tag.step.0)?;
        let (plan, mut counts) = (self.plan, Counts::default());
        let batch_count = plan
            .evaluation
            .batches(&plan.samples.pass, &self.loaded_shards, split);
        for _ in 0..batch_count {
            self.reducer.check()?;
            let batch = self.batches.next()?;
            // A spare worker of a script with ranks loads the batches of the rank that it mirrors,
            // but must not evaluate them.
            if group.shards.is_empty() {
                continue;
            }
            activity::during(batch.describe(), || self.evaluate_batch(&batch))
                .map_err(|error| failure::in_evaluation(error, tag.step, &batch))?;
            counts.samples += batch.samples();
            counts.skipped_samples += batch.skipped + batch.dropped;
        }
        // Run the script's `report()` before the reduction, so that the evaluation is repeated if
        // the report is interrupted.
        if split == Split::Test && group.shards.contains(&ShardIndex(0)) {
            self.report(tag.step)?;
        }
        let totals = self.reduce_counts(counts, &Link::new(Arc::clone(&self.reducer), tag))?;
        self.latest.skipped_samples = totals.skipped_samples;
        let (samples, results) = match totals.samples {
            0 if self.validates_in_steps => self.step_results()?,
            0 => (0, NamedValues::new()),
            samples if self.spec.has_decode() && totals.skipped_samples == samples => {
                return Err(no_validation_sample(samples));
            }
            samples => (samples, self.merge_results(group)?),
        };
        if samples > 0 && group.rank.0 < METRICS_WRITERS {
            self.runner.save_metrics(tag.step.0, &results)?;
        }
        let custom = self.metric_names.iter().filter(|name| !is_reserved(name));
        let value = |name: &str| value_of(&results, name).unwrap_or(f64::NAN);
        let mut metrics = Vec::from_iter(custom.map(|name| value(name)));
        if self.has_trainer() {
            metrics.push(value(ACCURACY));
        }
        Ok(EvaluationCounts {
            samples,
            correct: (self.accuracy(&results)? * samples as f64).round() as u64,
            loss: value_of(&results, LOSS).unwrap_or(NO_LOSS),
            metrics,
        })
    }

    /// The samples and metrics of the validation in the latest step; none if it had no validation.
    fn step_results(&self) -> Result<(u64, NamedValues), EngineError> {
        // Every member has rank 0's state, and loads it into a rank that it has already built.
        let shard = self.loaded_shards.first().map_or(0, |shard| shard.0);
        Ok(match self.runner.step_metrics(shard)? {
            Some(results) => (self.runner.validated_samples(shard)?, results),
            None => (0, NamedValues::new()),
        })
    }

    /// Accuracy is stored as a count of correct samples, so it must be between 0 and 1.
    fn accuracy(&self, results: &NamedValues) -> Result<f64, EngineError> {
        match value_of(results, ACCURACY).unwrap_or(0.0) {
            value if value.is_nan() || (0.0..=1.0).contains(&(value as f32)) => Ok(value),
            // Take it for a percentage. This only affects how it is shown: epochs are ranked by the
            // reported value.
            value if self.has_trainer() => Ok((value / 100.0).clamp(0.0, 1.0)),
            value => {
                let headline = format!(
                    "the metric \"accuracy\" is {value}, but must be the fraction of correct \
                     samples, from 0 to 1"
                );
                let error = Diagnostic::error(Code::SCRIPT_CONTRACT, headline);
                Err(EngineError::Script(error.hint("scale it or rename it")))
            }
        }
    }

    /// Lets the script write its images and files after `step` steps.
    pub(crate) fn report(&self, step: StepIndex) -> Result<(), EngineError> {
        let report = || self.checks.report(step.0);
        activity::during("running report()", report)
    }

    /// Loads the first validation batch that has samples, with the datasets set to `epoch`. Returns
    /// `None` if there is no validation data.
    pub(crate) fn first_validation_batch(
        &self,
        epoch: EpochIndex,
    ) -> Result<Option<Batch>, EngineError> {
        for request in self.validation_requests() {
            let batch = self.batches.load(BatchRequest { epoch, ..request })?;
            if batch.kept_samples() > 0 {
                return Ok(Some(batch));
            }
        }
        match self.plan.evaluation.samples {
            0 => Ok(None),
            samples => Err(no_validation_sample(samples)),
        }
    }

    pub(crate) fn evaluate_batch(&self, batch: &Batch) -> Result<(), EngineError> {
        if batch.kept_samples() == 0 {
            return Ok(());
        }
        let (shard, first_sample) = (batch.request.shard.0, batch.request.positions.start);
        self.runner
            .evaluate(&batch.source, shard, first_sample, batch.kept_samples())
    }

    /// Gathers every worker's partial results, which travel as i64 tensors, and merges them.
    fn merge_results(&self, group: &Group<'_>) -> Result<NamedValues, EngineError> {
        let own = self.runner.export_evaluation()?;
        let mut exports = Vec::new();
        for bytes in &group.all_gather(own.values())? {
            let (dtype, shape) = (Dtype::I64, &[bytes.len() / size_of::<i64>()]);
            exports.push(to_tensor(TensorView {
                name: "",
                dtype,
                shape,
                bytes,
            })?);
        }
        self.runner.merge_evaluations(exports)
    }
}

fn no_validation_sample(samples: u64) -> EngineError {
    let headline = format!("decode() kept none of the {samples} validation samples");
    let error = Diagnostic::error(Code::INVALID_DATA, headline)
        .hint("return the decoded sample, since None drops it")
        .hint("if the spec has data.on_broken, remove it to see the exceptions");
    EngineError::Script(error)
}

fn value_of(results: &NamedValues, wanted: &str) -> Option<f64> {
    results
        .iter()
        .find_map(|(name, value)| (name == wanted).then_some(*value))
}
