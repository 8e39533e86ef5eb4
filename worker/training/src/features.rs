//! What a frozen backbone makes of images that are the same in every epoch: computed once.
//!
//! **Invariant:** the features of an image have the same bits whatever batch asks for it first. A CPU
//! computes each image alone. A GPU computes batches of one size, and only after a trial has shown
//! that neither an image's position in the batch nor its neighbours change a bit.

use std::collections::HashMap;

use convoy_common::ids::StepIndex;
use convoy_common::order::SplitMix64;
use convoy_common::spec::{AugmentSpec, Freeze};
use convoy_data::{Batch, Split};
use convoy_torch::upload;
use tch::{Kind, TchError, Tensor};

use crate::error::TrainingError;
use crate::memory_format::image_strides;
use crate::model::Pass;
use crate::readback::Reading;
use crate::trainer::Trainer;
use crate::trainer_spec::TrainerSpec;

/// 1 GiB of main memory: ResNet-18 makes 512 features of an image, which is half a million images.
const MAX_VALUES: usize = 1 << 28;

/// Features by sample.
pub(crate) struct Features {
    known: HashMap<(Split, u64), Vec<f32>>,
    values: usize,
    /// That of the newest batch.
    shape: Vec<i64>,
    /// Whether training images are never changed at random; test images never are.
    has_training: bool,
    /// How many images a GPU computes at once; 0 unless it has passed the trial.
    gpu_batch: usize,
    max_values: usize,
}

impl Features {
    /// None where the backbone learns.
    pub(crate) fn of(spec: &TrainerSpec) -> Option<Self> {
        (spec.model.freeze == Freeze::Backbone).then(|| Self {
            known: HashMap::new(),
            values: 0,
            shape: Vec::new(),
            has_training: spec.augment == AugmentSpec::default(),
            gpu_batch: 0,
            max_values: MAX_VALUES,
        })
    }

    /// Other weights are there.
    pub(crate) fn forget(&mut self) {
        self.known.clear();
        self.values = 0;
    }

    /// Whether the images of this batch are the same whenever they come.
    fn keep(&self, batch: &Batch) -> bool {
        let are_fixed = match batch.request.split {
            Split::Train => self.has_training,
            Split::Test | Split::Validation => true,
        };
        are_fixed && batch.samples.len() == batch.len()
    }

    pub(crate) fn has_all(&self, batch: &Batch) -> bool {
        let is_known = |sample: &u64| self.known.contains_key(&(batch.request.split, *sample));
        batch.samples.iter().all(is_known)
    }

    /// Keeps the features of these samples, one row for each, as far as there is capacity.
    pub(crate) fn store(&mut self, split: Split, samples: &[u64], rows: &[f32]) {
        let width = (rows.len() / samples.len().max(1)).max(1);
        for (sample, row) in samples.iter().zip(rows.chunks_exact(width)) {
            if self.has_capacity(width) && !self.known.contains_key(&(split, *sample)) {
                self.values += width;
                self.known.insert((split, *sample), row.to_vec());
            }
        }
    }

    fn has_capacity(&self, values: usize) -> bool {
        self.values + values <= self.max_values
    }

    /// Those of a batch on a CPU; `compute` makes them of the images that are new.
    fn of_batch(
        &mut self,
        batch: &Batch,
        images: &Tensor,
        compute: impl Fn(&Tensor) -> Result<Tensor, TchError>,
    ) -> Result<Tensor, TchError> {
        let (mut all, mut shape) = (Vec::new(), self.shape.clone());
        for (place, sample) in (0..).zip(&batch.samples) {
            let sample = (batch.request.split, *sample);
            if let Some(known) = self.known.get(&sample) {
                all.extend_from_slice(known);
                continue;
            }
            let features = compute(&images.f_narrow(0, place, 1)?)?;
            shape = features.size();
            let features = features.f_to_kind(Kind::Float)?.f_flatten(0, -1)?;
            let features = Vec::<f32>::try_from(features)?;
            all.extend_from_slice(&features);
            self.store(sample.0, &[sample.1], &features);
        }
        // As many for each image.
        shape[0] = batch.samples.len() as i64;
        let features = Tensor::f_from_slice(&all)?.f_view(shape.as_slice())?;
        self.shape = shape;
        Ok(features)
    }
}

impl Trainer {
    /// Has a GPU keep the features of a frozen backbone, for micro-batches of up to `samples`, if
    /// they pass the trial. All workers of a job must give the same number.
    ///
    /// # Errors
    /// If libtorch fails.
    pub fn cache_features(&mut self, samples: usize) -> Result<(), TrainingError> {
        if self.features.is_none() || !self.processor.is_gpu() {
            return Ok(());
        }
        self.enter(StepIndex(0));
        let _autocast = self.autocast()?;
        let passed = self.trial(samples).map_err(|source| TrainingError::Torch {
            operation: "try the frozen backbone",
            source,
        })?;
        match &mut self.features {
            Some(features) if passed => features.gpu_batch = samples,
            Some(_) | None => tracing::info!(
                "the features of an image depend on its batch on this GPU, so they are not cached"
            ),
        }
        self.forget_computed()
    }

    /// Whether [`Trainer::cache_features`] turned the cache on.
    #[must_use]
    pub fn caches_features_on_gpu(&self) -> bool {
        self.features
            .as_ref()
            .is_some_and(|features| features.gpu_batch > 0)
    }

    /// Whether random images have the same features in a batch that is shifted by one.
    fn trial(&self, samples: usize) -> Result<bool, TchError> {
        let image = self.inputs.shape;
        let mut draws = SplitMix64::new(0);
        let pixels = std::iter::repeat_with(|| (draws.draw() >> 56) as f32 / 64.0 - 2.0);
        let pixels: Vec<f32> = pixels.take((samples + 1) * image.values()).collect();
        let shape = [samples, image.channels, image.height, image.width].map(|side| side as i64);
        let strides = image_strides(self.parameters.format, shape);
        self.buffers.before_pass()?;
        let features = |first: usize, shared: i64| {
            let pixels = &pixels[first * image.values()..][..samples * image.values()];
            let images = upload(self.processor, pixels).f_as_strided(shape, strides, 0)?;
            let features = self.model.backbone(&images, Pass::Evaluation)?;
            features.f_narrow(0, shared, shape[0] - 1)
        };
        features(0, 1)?.f_equal(&features(1, 0)?)
    }

    /// The cache, if this batch uses it.
    pub(crate) fn features_for(&self, batch: &Batch) -> Option<&Features> {
        self.features.as_ref().filter(|features| {
            let fits = !self.processor.is_gpu() || batch.len() <= features.gpu_batch;
            self.model.is_frozen && features.keep(batch) && fits
        })
    }

    /// The backbone's features of a batch, if it uses the cache.
    pub(crate) fn cached_features(
        &mut self,
        batch: &Batch,
        images: &Tensor,
        pass: Pass,
    ) -> Option<Result<Tensor, TchError>> {
        self.features_for(batch)?;
        let (features, model) = (self.features.as_mut()?, &self.model);
        let compute = |images: &Tensor| model.backbone(images, pass);
        if !self.processor.is_gpu() {
            return Some(features.of_batch(batch, images, compute));
        }
        let split = batch.request.split;
        let rows = if features.has_all(batch) {
            let rows = batch.samples.iter();
            let rows = rows.flat_map(|sample| &features.known[&(split, *sample)]);
            Ok(upload(self.processor, &Vec::from_iter(rows.copied())))
        } else {
            let computed = padded(images, features.gpu_batch).and_then(|all| compute(&all));
            computed.and_then(|all| {
                features.shape = all.size();
                // A copy, since they may be a view of inputs that the next micro-batch overwrites.
                let own = all.f_narrow(0, 0, batch.len() as i64)?;
                let rows = own.f_to_dtype(Kind::Float, false, true)?.f_reshape([-1])?;
                if features.has_capacity(rows.numel() / batch.len()) {
                    let reading = Reading::Features(split, batch.samples.clone());
                    self.readback.push(reading, &rows)?;
                }
                Ok(rows)
            })
        };
        Some(rows.and_then(|rows| {
            features.shape[0] = batch.len() as i64;
            rows.f_view(features.shape.as_slice())
        }))
    }
}

/// The images and then zeros, `samples` in all.
fn padded(images: &Tensor, samples: usize) -> Result<Tensor, TchError> {
    let mut shape = images.size();
    let own = std::mem::replace(&mut shape[0], samples as i64);
    if own == shape[0] {
        return Ok(images.shallow_clone());
    }
    let all = Tensor::f_empty_strided(shape, images.stride(), (Kind::Float, images.device()))?
        .f_zero_()?;
    all.f_narrow(0, 0, own)?.f_copy_(images)?;
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::labelled_batch;

    #[test]
    fn cache_takes_each_sample_once_and_stops_at_its_limit() {
        let mut features = Features {
            known: HashMap::new(),
            values: 0,
            shape: Vec::new(),
            has_training: true,
            gpu_batch: 0,
            max_values: 5,
        };
        features.store(Split::Train, &[0], &[1.0, 2.0]);
        features.store(Split::Train, &[0, 1, 2], &[1.0, 2.0, 3.0, 4.0, 5.0, 6.0]);
        assert_eq!(features.values, 4);
        assert_eq!(features.known[&(Split::Train, 1)], [3.0, 4.0]);
        assert!(features.has_all(&labelled_batch(&[0; 2])));
        assert!(!features.has_all(&labelled_batch(&[0; 3])));
    }
}
