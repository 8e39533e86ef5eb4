//! Evaluates the model on this worker's batches, and all-reduces the results across the *members*
//! of its group (the workers that train together).

use convoy_data::{Batch, NO_LABEL};
use convoy_step::counts::Counts;
use convoy_step::reduce::ReduceTag;
use convoy_step::report::EvaluationCounts;
use convoy_torch::{DeviceType, clear_autocast_cache};
use tch::{TchError, Tensor};

use crate::batch_source::BatchSource;
use crate::error::TrainingError;
use crate::forward::{ForwardInputs, ForwardOutput};
use crate::metrics::MetricSums;
use crate::model::{Model, Pass};
use crate::predictions::PredictionCounts;
use crate::trainer::Trainer;

/// What an evaluation accumulates in addition to [`Counts`].
pub(crate) struct EvaluationSums {
    pub(crate) metrics: Option<MetricSums>,
    predictions: PredictionCounts,
}

impl EvaluationSums {
    pub(crate) fn new(model: &Model, device_type: DeviceType) -> Self {
        Self {
            metrics: MetricSums::for_model(model, device_type),
            predictions: PredictionCounts::new(&model.task),
        }
    }

    fn clear(&mut self, model: &Model) -> Result<(), TchError> {
        self.predictions = PredictionCounts::new(&model.task);
        self.metrics.as_mut().map_or(Ok(()), MetricSums::clear)
    }

    /// Adds a micro-batch. A classifier's custom metrics only see labelled images.
    fn add(
        &mut self,
        model: &Model,
        batch: &Batch,
        inputs: &ForwardInputs,
        logits: &Tensor,
    ) -> Result<(), TchError> {
        let labels = &inputs.labels;
        self.predictions.add(batch, &model.predictions(logits)?)?;
        let Some(metrics) = &mut self.metrics else {
            return Ok(());
        };
        let sums = if model.task.is_classifier && batch.labels.contains(&NO_LABEL) {
            let labelled = labels.f_ge(0)?.f_nonzero()?.f_squeeze_dim(1)?;
            let [logits, labels] =
                [logits, labels].map(|tensor| tensor.f_index_select(0, &labelled));
            model.metric_sums(&logits?, &[labels?])
        } else {
            model.metric_sums(logits, inputs.targets())
        };
        sums.map_or(Ok(()), |sums| metrics.add(&sums?))
    }
}

impl Trainer {
    /// Evaluates `batches` micro-batches and sums the counts over all members.
    ///
    /// # Errors
    /// If a batch can't be read, libtorch fails or the group breaks.
    pub fn evaluate(
        &mut self,
        tag: ReduceTag,
        batches: usize,
        source: &mut dyn BatchSource,
    ) -> Result<EvaluationCounts, TrainingError> {
        self.enter_step(tag.step);
        self.gate.begin(tag);
        self.reset_readback();
        self.evaluation_sums
            .clear(&self.model)
            .map_err(torch_error)?;
        self.swap_average()?;
        let result = self.evaluate_batches(batches, source);
        self.swap_average()?;
        // Errors are returned only now, so that the trained weights are always swapped back.
        self.submit_counts(result?, self.metrics_reduction())?;
        self.gate.finish()?;
        let totals = self.reduced_counts();
        Ok(EvaluationCounts {
            samples: totals.samples,
            correct: totals.correct,
            loss: totals.mean_loss(),
            metrics: self
                .evaluation_sums
                .metrics
                .as_ref()
                .map_or(Vec::new(), MetricSums::values),
        })
    }

    /// The names of the network's custom metrics, followed by its standard ones.
    #[must_use]
    pub fn metric_names(&self) -> Vec<String> {
        self.model.metric_names.clone()
    }

    #[must_use]
    pub fn custom_metric_count(&self) -> usize {
        self.model.metrics.len()
    }

    /// This member's prediction counts from the latest evaluation.
    pub fn prediction_counts(&mut self) -> &mut PredictionCounts {
        &mut self.evaluation_sums.predictions
    }

    fn evaluate_batches(
        &mut self,
        batches: usize,
        source: &mut dyn BatchSource,
    ) -> Result<Counts, TrainingError> {
        let mut counts = Counts::default();
        for _ in 0..batches {
            self.gate.check()?;
            let batch = source.next_batch()?;
            let result = tch::no_grad(|| self.evaluate_batch(&batch, &mut counts));
            source.recycle(batch);
            result?;
            if self.readback.is_full() {
                self.read_back(&mut counts)?;
            }
        }
        self.read_back(&mut counts)?;
        self.evaluation_sums
            .predictions
            .flush()
            .map_err(torch_error)?;
        Ok(counts)
    }

    /// Swaps in the averaged weights, if the job keeps them. A second call swaps them back.
    fn swap_average(&mut self) -> Result<(), TrainingError> {
        if let Some(average) = &self.average {
            average.swap(&self.parameters.values, &self.buffers.live);
            clear_autocast_cache()?;
        }
        Ok(())
    }

    fn evaluate_batch(&mut self, batch: &Batch, counts: &mut Counts) -> Result<(), TrainingError> {
        let inputs = self.prepare_inputs(batch, Pass::Evaluation)?;
        let ForwardOutput { outputs, loss } = self.forward(batch, &inputs, Pass::Evaluation)?;
        self.evaluation_sums
            .add(&self.model, batch, &inputs, &outputs)
            .map_err(torch_error)?;
        self.count_batch(batch, &outputs, &loss, counts)
            .map_err(torch_error)
    }
}

fn torch_error(source: TchError) -> TrainingError {
    TrainingError::torch("evaluate a batch", source)
}
