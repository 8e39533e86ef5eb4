//! The forward pass: from a micro-batch to the network's outputs and loss.

use convoy_common::spec::Precision;
use convoy_data::Batch;
use convoy_torch::{Autocast, AutocastDtype};
use tch::{Kind, TchError, Tensor};

use crate::adversary::Adversary;
use crate::batch_source::BatchSource;
use crate::error::TrainingError;
use crate::fields::Fields;
use crate::loss::evaluation_loss;
use crate::mixing::MixRatio;
use crate::model::Pass;
use crate::trainer::Trainer;

/// A micro-batch as tensors.
pub(crate) struct ForwardInputs {
    /// Undefined on a GPU if the features of all images are cached.
    pub(crate) images: Tensor,
    pub(crate) labels: Tensor,
    pub(crate) fields: Fields,
    pub(crate) mix_ratio: Option<MixRatio>,
}

impl ForwardInputs {
    /// The task's targets. For a batch without fields, the labels are the only target.
    pub(crate) fn targets(&self) -> &[Tensor] {
        match self.fields.targets.as_slice() {
            [] => std::slice::from_ref(&self.labels),
            targets => targets,
        }
    }
}

pub(crate) struct ForwardOutput {
    /// In f32. For a classifier, these are the class logits.
    pub(crate) outputs: Tensor,
    /// The sum over the samples.
    pub(crate) loss: Tensor,
}

impl Trainer {
    /// Makes all later steps train on adversarial images. `mean` and `std` are the images'
    /// normalisation constants.
    ///
    /// # Errors
    /// If libtorch fails.
    pub fn train_adversarially(
        &mut self,
        epsilon: f64,
        mean: &[f32],
        std: &[f32],
    ) -> Result<(), TrainingError> {
        self.adversary = Some(
            Adversary::new(epsilon, mean, std, self.device_type.device()).map_err(torch_error)?,
        );
        Ok(())
    }

    /// Starts uploading the next step's first batch, before the host waits for the GPU. Other
    /// batches need no prefetch, since the host already runs ahead of the GPU for them.
    pub(crate) fn prefetch(&self, source: &dyn BatchSource) {
        if self.device_type.is_gpu() {
            // Upload outside the callback: `peek` locks the source, and CUDA calls may block.
            let mut next = None;
            source.peek(&mut |batch| next = Some((batch.pinned.clone(), self.needs_images(batch))));
            if let Some((Some(pinned), with_images)) = next {
                crate::inputs::prefetch(&pinned, with_images);
            }
        }
    }

    /// False if the features of all images in the batch are cached.
    fn needs_images(&self, batch: &Batch) -> bool {
        !self
            .feature_cache_for(batch)
            .is_some_and(|features| features.contains_all(batch))
    }

    /// Converts a batch to tensors, and applies mixup or CutMix when training.
    pub(crate) fn prepare_inputs(
        &mut self,
        batch: &Batch,
        pass: Pass,
    ) -> Result<ForwardInputs, TrainingError> {
        self.load_inputs(batch, pass, self.needs_images(batch))
    }

    /// Like `prepare_inputs`, but on a GPU the images stay undefined unless `with_images`.
    pub(crate) fn load_inputs(
        &mut self,
        batch: &Batch,
        pass: Pass,
        with_images: bool,
    ) -> Result<ForwardInputs, TrainingError> {
        let tensors = self.inputs.load(batch, with_images)?;
        let mut inputs = ForwardInputs {
            images: tensors.images,
            labels: tensors.labels,
            fields: Fields::from_flat(self.task(), tensors.fields).map_err(torch_error)?,
            mix_ratio: None,
        };
        if pass.is_training() && inputs.images.defined() {
            inputs.mix_ratio = self
                .mixing
                .apply(&batch.request, &inputs.images)
                .map_err(torch_error)?;
        }
        Ok(inputs)
    }

    /// A forward pass in the job's precision, and its loss in f32.
    pub(crate) fn forward(
        &mut self,
        batch: &Batch,
        inputs: &ForwardInputs,
        pass: Pass,
    ) -> Result<ForwardOutput, TrainingError> {
        self.forward_with(Some(batch), inputs, pass)
    }

    /// Like `forward`. The feature cache is used only if `batch`, the source of `inputs`, is given.
    pub(crate) fn forward_with(
        &mut self,
        batch: Option<&Batch>,
        inputs: &ForwardInputs,
        pass: Pass,
    ) -> Result<ForwardOutput, TrainingError> {
        self.buffers.before_pass().map_err(torch_error)?;
        let autocast = self.autocast()?;
        let features = batch.and_then(|batch| self.cached_features(batch, &inputs.images, pass));
        let model = &self.model;
        let outputs = match features {
            Some(features) => features.and_then(|features| model.head(features, &[], pass)),
            None => model.forward(&inputs.images, &inputs.fields.inputs, pass),
        };
        drop(autocast);
        let outputs = outputs
            .and_then(|outputs| outputs.f_to_kind(Kind::Float))
            .map_err(torch_error)?;
        let loss = match pass {
            // A classifier is evaluated with plain cross-entropy, whatever loss it trains with, so
            // that jobs are comparable.
            Pass::Evaluation if model.task.is_classifier => {
                evaluation_loss(&outputs, &inputs.labels)
            }
            Pass::Evaluation | Pass::Training { .. } => {
                let (targets, mix_ratio) = (inputs.targets(), inputs.mix_ratio);
                self.loss.total(Some(model), &outputs, targets, mix_ratio)
            }
        };
        if pass.is_training() {
            self.buffers.after_pass().map_err(torch_error)?;
        }
        Ok(ForwardOutput {
            loss: loss.map_err(torch_error)?,
            outputs: model.without_auxiliary(outputs).map_err(torch_error)?,
        })
    }

    /// Returns a guard under which the network computes in the job's precision.
    pub(crate) fn autocast(&self) -> Result<Option<Autocast>, TrainingError> {
        let autocast = match self.precision {
            Precision::F32 | Precision::Tf32 | Precision::Pytorch => None,
            Precision::Bf16 => Some(Autocast::new(self.device_type, AutocastDtype::Bf16)?),
            Precision::F16 => Some(Autocast::new(self.device_type, AutocastDtype::F16)?),
        };
        Ok(autocast)
    }

    /// In adversarial training, runs an extra pass whose only effect is to replace the images with
    /// perturbed ones. `divisor` is what the training pass divides its loss by.
    pub(crate) fn perturb_images(
        &mut self,
        batch: &Batch,
        inputs: &mut ForwardInputs,
        pass: Pass,
        divisor: f64,
    ) -> Result<(), TrainingError> {
        if self.adversary.is_none() {
            return Ok(());
        }
        inputs.images = inputs.images.detach().set_requires_grad(true);
        let ForwardOutput { loss, .. } = self.forward(batch, inputs, pass)?;
        // Apply the loss scale, which `divisor` includes. Without it, small image gradients would
        // underflow to 0 in f16.
        let loss = if self.precision == Precision::F16 {
            loss.f_div_scalar(divisor).map_err(torch_error)?
        } else {
            loss
        };
        if let Some(adversary) = &self.adversary {
            let _generator = self.model.lock_generator();
            inputs.images = adversary
                .attack(&inputs.images, &loss)
                .map_err(torch_error)?;
        }
        // Undo the extra pass's update of the BatchNorm statistics.
        self.buffers.restore().map_err(torch_error)
    }
}

fn torch_error(source: TchError) -> TrainingError {
    TrainingError::torch("run the model", source)
}
