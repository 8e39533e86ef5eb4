//! The evaluation.

use convoy_data::{Batch, NO_LABEL};
use convoy_torch::{DeviceType, clear_autocast_cache};
use tch::{TchError, Tensor};

use crate::batch_source::BatchSource;
use crate::counts::Counts;
use crate::error::TrainingError;
use crate::forward::{Computed, Given};
use crate::metrics::MetricSums;
use crate::model::{Model, Pass};
use crate::predictions::PredictionCounts;
use crate::reduce::ReduceTag;
use crate::trainer::{EvaluationCounts, Trainer};

/// What is added up besides the usual counts.
pub(crate) struct EvaluationSums {
    pub(crate) metrics: Option<MetricSums>,
    predictions: PredictionCounts,
}

impl EvaluationSums {
    pub(crate) fn new(model: &Model, processor: DeviceType) -> Self {
        Self {
            metrics: MetricSums::of(model, processor),
            predictions: PredictionCounts::new(&model.task),
        }
    }

    fn clear(&mut self, model: &Model) -> Result<(), TchError> {
        self.predictions = PredictionCounts::new(&model.task);
        self.metrics.as_mut().map_or(Ok(()), MetricSums::clear)
    }

    /// Adds a micro-batch. A classifier's custom metrics see images with a label only.
    fn add(
        &mut self,
        model: &Model,
        batch: &Batch,
        given: &Given,
        scores: &Tensor,
    ) -> Result<(), TchError> {
        let labels = &given.labels;
        self.predictions.add(batch, &model.predictions(scores)?)?;
        let Some(metrics) = &mut self.metrics else {
            return Ok(());
        };
        let own = if model.task.is_classifier && batch.labels.contains(&NO_LABEL) {
            let labelled = labels.f_ge(0)?.f_nonzero()?.f_squeeze_dim(1)?;
            let [scores, labels] = [scores, labels].map(|all| all.f_index_select(0, &labelled));
            model.metric_sums(&scores?, &[labels?])
        } else {
            model.metric_sums(scores, given.targets())
        };
        own.map_or(Ok(()), |own| metrics.add(&own?))
    }
}

impl Trainer {
    /// Counts right answers over `batches` micro-batches, and adds up what all members counted.
    ///
    /// # Errors
    /// If a batch can't be had, libtorch fails or the group breaks.
    pub fn evaluate(
        &mut self,
        tag: ReduceTag,
        batches: usize,
        source: &mut dyn BatchSource,
    ) -> Result<EvaluationCounts, TrainingError> {
        self.enter(tag.step);
        self.gate.begin(tag);
        self.begin_counts();
        self.evaluated.clear(&self.model).map_err(failure)?;
        self.exchange_average()?;
        let counted = self.count_all(batches, source);
        self.exchange_average()?;
        self.submit_counts(counted?, self.metrics_reduction())?;
        self.gate.finish()?;
        let all = self.reduced_counts();
        Ok(EvaluationCounts {
            samples: all.samples,
            correct: all.correct,
            loss: all.mean_loss(),
            metrics: self
                .evaluated
                .metrics
                .as_ref()
                .map_or(Vec::new(), MetricSums::values),
        })
    }

    /// Of the network's custom metrics, then of its standard ones.
    #[must_use]
    pub fn metric_names(&self) -> Vec<String> {
        self.model.metric_names.clone()
    }

    /// How many of them are custom.
    #[must_use]
    pub fn custom_metrics(&self) -> usize {
        self.model.metrics.len()
    }

    /// What this member counted of the predictions in the newest evaluation.
    pub fn prediction_counts(&mut self) -> &mut PredictionCounts {
        &mut self.evaluated.predictions
    }

    fn count_all(
        &mut self,
        batches: usize,
        source: &mut dyn BatchSource,
    ) -> Result<Counts, TrainingError> {
        let mut counts = Counts::default();
        for _ in 0..batches {
            self.gate.check()?;
            let batch = source.next_batch()?;
            let counted = tch::no_grad(|| self.evaluate_batch(&batch, &mut counts));
            source.recycle(batch);
            counted?;
            if self.readback.is_full() {
                self.read_back(&mut counts)?;
            }
        }
        self.read_back(&mut counts)?;
        self.evaluated.predictions.flush().map_err(failure)?;
        Ok(counts)
    }

    /// Has the network compute with the average of the weights if the job keeps one; the same again undoes it.
    fn exchange_average(&mut self) -> Result<(), TrainingError> {
        if let Some(average) = &self.average {
            average.exchange(&self.parameters.values, &self.buffers.live);
            clear_autocast_cache()?;
        }
        Ok(())
    }

    fn evaluate_batch(&mut self, batch: &Batch, counts: &mut Counts) -> Result<(), TrainingError> {
        let given = self.given(batch, Pass::Evaluation)?;
        let Computed { outputs, loss } = self.forward(batch, &given, Pass::Evaluation)?;
        self.evaluated
            .add(&self.model, batch, &given, &outputs)
            .map_err(failure)?;
        self.count(batch, &outputs, &loss, counts).map_err(failure)
    }
}

fn failure(source: TchError) -> TrainingError {
    TrainingError::Torch {
        operation: "evaluate a batch",
        source,
    }
}
