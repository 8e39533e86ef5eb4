//! From a micro-batch to the network's outputs and their loss.

use convoy_common::spec::Precision;
use convoy_data::Batch;
use convoy_torch::{Autocast, AutocastDtype};
use tch::{Kind, TchError, Tensor};

use crate::adversary::Adversary;
use crate::batch_source::BatchSource;
use crate::error::TrainingError;
use crate::fields::Fields;
use crate::loss::evaluation_sum;
use crate::mixing::Mixed;
use crate::model::Pass;
use crate::trainer::Trainer;

/// A micro-batch as tensors.
pub(crate) struct Given {
    /// Undefined if their features are cached on a GPU.
    pub(crate) images: Tensor,
    pub(crate) labels: Tensor,
    fields: Fields,
    mixed: Option<Mixed>,
}

impl Given {
    /// The task's targets. A batch without fields has one: its labels.
    pub(crate) fn targets(&self) -> &[Tensor] {
        match self.fields.targets.as_slice() {
            [] => std::slice::from_ref(&self.labels),
            targets => targets,
        }
    }
}

/// What became of it.
pub(crate) struct Computed {
    /// In f32; of a classifier, the scores of the classes.
    pub(crate) outputs: Tensor,
    /// The sum over the samples.
    pub(crate) loss: Tensor,
}

impl Trainer {
    /// From now on each step trains on adversarial images; `mean` and `std` are those of their normalisation.
    ///
    /// # Errors
    /// If libtorch fails.
    pub fn train_adversarially(
        &mut self,
        epsilon: f64,
        mean: &[f32],
        std: &[f32],
    ) -> Result<(), TrainingError> {
        self.adversary =
            Some(Adversary::new(epsilon, mean, std, self.processor.device()).map_err(failure)?);
        Ok(())
    }

    /// Begins to upload the next step's first batch, before the host waits for the GPU. For all
    /// other batches the host is ahead of the GPU anyway.
    pub(crate) fn prefetch(&self, source: &dyn BatchSource) {
        if self.processor.is_gpu() {
            // The source is locked during the visit, and CUDA's calls may block.
            let mut next = None;
            source.peek(&mut |batch| next = Some((batch.pinned.clone(), self.needs_images(batch))));
            if let Some((Some(pinned), with_images)) = next {
                crate::inputs::prefetch(&pinned, with_images);
            }
        }
    }

    /// False if the features of all of them are cached.
    fn needs_images(&self, batch: &Batch) -> bool {
        !self
            .features_for(batch)
            .is_some_and(|features| features.has_all(batch))
    }

    /// What a pass is computed from.
    pub(crate) fn given(&mut self, batch: &Batch, pass: Pass) -> Result<Given, TrainingError> {
        let tensors = self.inputs.fill(batch, self.needs_images(batch))?;
        let mut given = Given {
            images: tensors.images,
            labels: tensors.labels,
            fields: Fields::from_flat(self.task(), tensors.fields).map_err(failure)?,
            mixed: None,
        };
        if pass.is_training() && given.images.defined() {
            given.mixed = self
                .mixing
                .apply(&batch.request, &given.images)
                .map_err(failure)?;
        }
        Ok(given)
    }

    /// A forward pass in the job's precision, and its loss in f32.
    pub(crate) fn forward(
        &mut self,
        batch: &Batch,
        given: &Given,
        pass: Pass,
    ) -> Result<Computed, TrainingError> {
        self.buffers.before_pass().map_err(failure)?;
        let autocast = self.autocast()?;
        let features = self.cached_features(batch, &given.images, pass);
        let model = &self.model;
        let outputs = match features {
            Some(features) => features.and_then(|features| model.head(features, &[], pass)),
            None => model.forward(&given.images, &given.fields.inputs, pass),
        };
        drop(autocast);
        let outputs = outputs
            .and_then(|outputs| outputs.f_to_kind(Kind::Float))
            .map_err(failure)?;
        let loss = match pass {
            // Comparable between jobs, whatever loss they minimise.
            Pass::Evaluation if model.task.is_classifier => evaluation_sum(&outputs, &given.labels),
            Pass::Evaluation | Pass::Training { .. } => {
                let (targets, mixed) = (given.targets(), given.mixed);
                self.loss.total(Some(model), &outputs, targets, mixed)
            }
        };
        if pass.is_training() {
            self.buffers.after_pass().map_err(failure)?;
        }
        Ok(Computed {
            loss: loss.map_err(failure)?,
            outputs: model.without_auxiliary(outputs).map_err(failure)?,
        })
    }

    /// While it lives, the network computes in the job's precision.
    pub(crate) fn autocast(&self) -> Result<Option<Autocast>, TrainingError> {
        let autocast = match self.precision {
            Precision::F32 | Precision::Tf32 => None,
            Precision::Bf16 => Some(Autocast::new(self.processor, AutocastDtype::Bf16)?),
            Precision::F16 => Some(Autocast::new(self.processor, AutocastDtype::F16)?),
        };
        Ok(autocast)
    }

    /// A first pass that leaves nothing but other images, where training is adversarial. The pass
    /// that trains divides its loss by `divisor`.
    pub(crate) fn attack(
        &mut self,
        batch: &Batch,
        given: &mut Given,
        pass: Pass,
        divisor: f64,
    ) -> Result<(), TrainingError> {
        if self.adversary.is_none() {
            return Ok(());
        }
        given.images = given.images.detach().set_requires_grad(true);
        let Computed { loss, .. } = self.forward(batch, given, pass)?;
        // Without the loss scale, small gradients of images become 0 in f16.
        let loss = match self.precision == Precision::F16 {
            true => loss.f_div_scalar(divisor).map_err(failure)?,
            false => loss,
        };
        if let Some(adversary) = &self.adversary {
            let _generator = self.model.lock_generator();
            given.images = adversary.attack(&given.images, &loss).map_err(failure)?;
        }
        self.buffers.restore().map_err(failure)
    }
}

fn failure(source: TchError) -> TrainingError {
    TrainingError::Torch {
        operation: "run the network",
        source,
    }
}
