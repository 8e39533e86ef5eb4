//! Caches a frozen backbone's features for images that are the same in every epoch.
//!
//! **Invariant:** an image's features are bitwise the same whichever batch first requests them. A
//! CPU computes each image separately. A GPU computes batches of a fixed size, and only after a
//! probe has shown *batch invariance*: that features depend neither on an image's position in the
//! batch nor on its neighbours.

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
use crate::readback::ReadbackKind;
use crate::trainer::Trainer;
use crate::trainer_spec::TrainerSpec;

/// 1 GiB of host memory: half a million images at ResNet-18's 512 features each.
const MAX_VALUES: usize = 1 << 28;

/// Backbone features, keyed by split and sample index.
pub(crate) struct FeatureCache {
    entries: HashMap<(Split, u64), Vec<f32>>,
    stored_values: usize,
    /// The feature shape of the latest batch.
    shape: Vec<i64>,
    /// True if training images are not augmented. Test images never are.
    caches_train_split: bool,
    /// The batch size at which the GPU passed the batch-invariance probe; 0 until then.
    gpu_batch_size: usize,
    max_values: usize,
}

impl FeatureCache {
    /// Returns `None` unless the backbone is frozen.
    pub(crate) fn from_spec(spec: &TrainerSpec) -> Option<Self> {
        (spec.model.freeze == Freeze::Backbone).then(|| Self {
            entries: HashMap::new(),
            stored_values: 0,
            shape: Vec::new(),
            caches_train_split: spec.augment == AugmentSpec::default(),
            gpu_batch_size: 0,
            max_values: MAX_VALUES,
        })
    }

    /// Must be called when the weights change.
    pub(crate) fn clear(&mut self) {
        self.entries.clear();
        self.stored_values = 0;
    }

    /// Whether this batch's images are the same in every epoch.
    fn is_cacheable(&self, batch: &Batch) -> bool {
        let is_unaugmented = match batch.request.split {
            Split::Train => self.caches_train_split,
            Split::Test | Split::Validation => true,
        };
        // Synthetic batches have no sample indexes to use as keys.
        is_unaugmented && batch.samples.len() == batch.len()
    }

    pub(crate) fn contains_all(&self, batch: &Batch) -> bool {
        let is_cached = |sample: &u64| self.entries.contains_key(&(batch.request.split, *sample));
        batch.samples.iter().all(is_cached)
    }

    /// Caches one row of features per sample, while capacity lasts.
    pub(crate) fn store(&mut self, split: Split, samples: &[u64], rows: &[f32]) {
        let width = (rows.len() / samples.len().max(1)).max(1);
        for (sample, row) in samples.iter().zip(rows.chunks_exact(width)) {
            if self.has_capacity(width) && !self.entries.contains_key(&(split, *sample)) {
                self.stored_values += width;
                self.entries.insert((split, *sample), row.to_vec());
            }
        }
    }

    fn has_capacity(&self, values: usize) -> bool {
        self.stored_values + values <= self.max_values
    }

    /// Returns a batch's features on a CPU, calling `compute` for each uncached image.
    fn get_or_compute(
        &mut self,
        batch: &Batch,
        images: &Tensor,
        compute: impl Fn(&Tensor) -> Result<Tensor, TchError>,
    ) -> Result<Tensor, TchError> {
        let (mut values, mut shape) = (Vec::new(), self.shape.clone());
        for (index, sample) in (0..).zip(&batch.samples) {
            if let Some(cached) = self.entries.get(&(batch.request.split, *sample)) {
                values.extend_from_slice(cached);
                continue;
            }
            let features = compute(&images.f_narrow(0, index, 1)?)?;
            shape = features.size();
            let features = features.f_to_kind(Kind::Float)?.f_flatten(0, -1)?;
            let features = Vec::<f32>::try_from(features)?;
            values.extend_from_slice(&features);
            self.store(batch.request.split, &[*sample], &features);
        }
        // All images have the same feature shape.
        shape[0] = batch.samples.len() as i64;
        let features = Tensor::f_from_slice(&values)?.f_view(shape.as_slice())?;
        self.shape = shape;
        Ok(features)
    }
}

impl Trainer {
    /// Enables the feature cache on a GPU for micro-batches of up to `samples`, if the frozen
    /// backbone passes the batch-invariance probe. All workers of a job must pass the same
    /// `samples`.
    ///
    /// # Errors
    /// If libtorch fails.
    pub fn cache_features(&mut self, samples: usize) -> Result<(), TrainingError> {
        if self.features.is_none() || !self.device_type.is_gpu() {
            return Ok(());
        }
        self.enter_step(StepIndex(0));
        let _autocast = self.autocast()?;
        let passed = self
            .is_batch_invariant(samples)
            .map_err(|source| TrainingError::torch("probe the frozen backbone", source))?;
        match &mut self.features {
            Some(features) if passed => features.gpu_batch_size = samples,
            Some(_) | None => tracing::info!(
                "not caching the frozen backbone's features, because on this GPU an image's \
                 features depend on the rest of its batch"
            ),
        }
        self.invalidate_caches()
    }

    /// Whether [`Trainer::cache_features`] turned the cache on.
    #[must_use]
    pub fn caches_features_on_gpu(&self) -> bool {
        self.features
            .as_ref()
            .is_some_and(|features| features.gpu_batch_size > 0)
    }

    /// The number of samples in the feature cache.
    #[must_use]
    pub fn cached_samples(&self) -> usize {
        self.features
            .as_ref()
            .map_or(0, |cache| cache.entries.len())
    }

    /// Checks that random images keep their features when the batch is shifted by one.
    fn is_batch_invariant(&self, samples: usize) -> Result<bool, TchError> {
        let image = self.inputs.shape;
        let mut rng = SplitMix64::new(0);
        // Random bytes, scaled to the range of normalised images, -2 to 2.
        let pixels = std::iter::repeat_with(|| (rng.draw() >> 56) as f32 / 64.0 - 2.0);
        let pixels: Vec<f32> = pixels.take((samples + 1) * image.values()).collect();
        let shape = [samples, image.channels, image.height, image.width].map(|side| side as i64);
        let strides = image_strides(self.parameters.format, shape);
        self.buffers.before_pass()?;
        // Two batches start at images 0 and 1, so both contain images 1 to `samples - 1`. These
        // begin at row 1 of the first batch and at row 0 of the second (`overlap_start`).
        let features = |first_image: usize, overlap_start: i64| {
            let pixels = &pixels[first_image * image.values()..][..samples * image.values()];
            let images = upload(self.device_type, pixels).f_as_strided(shape, strides, 0)?;
            let features = self.model.backbone(&images, Pass::Evaluation)?;
            features.f_narrow(0, overlap_start, shape[0] - 1)
        };
        features(0, 1)?.f_equal(&features(1, 0)?)
    }

    /// The cache, if this batch uses it.
    pub(crate) fn feature_cache_for(&self, batch: &Batch) -> Option<&FeatureCache> {
        self.features.as_ref().filter(|features| {
            let fits = !self.device_type.is_gpu() || batch.len() <= features.gpu_batch_size;
            self.model.is_frozen && features.is_cacheable(batch) && fits
        })
    }

    /// The backbone's features of a batch, if it uses the cache.
    pub(crate) fn cached_features(
        &mut self,
        batch: &Batch,
        images: &Tensor,
        pass: Pass,
    ) -> Option<Result<Tensor, TchError>> {
        // Return `None` unless the batch uses the cache, then borrow the cache mutably.
        self.feature_cache_for(batch)?;
        let (features, model) = (self.features.as_mut()?, &self.model);
        let compute = |images: &Tensor| model.backbone(images, pass);
        if !self.device_type.is_gpu() {
            return Some(features.get_or_compute(batch, images, compute));
        }
        // On a GPU, the cache is used only if it has the whole batch. Otherwise the whole batch is
        // computed. Either way `rows` is flat, and is reshaped at the end.
        let split = batch.request.split;
        let rows = if features.contains_all(batch) {
            let rows = batch.samples.iter();
            let rows = rows.flat_map(|sample| &features.entries[&(split, *sample)]);
            Ok(upload(self.device_type, &Vec::from_iter(rows.copied())))
        } else {
            // Always compute the batch size that was probed; another could select other kernels.
            let computed =
                padded(images, features.gpu_batch_size).and_then(|full_batch| compute(&full_batch));
            computed.and_then(|full_batch| {
                features.shape = full_batch.size();
                // Copy, since the features may be a view of inputs that the next micro-batch
                // overwrites.
                let unpadded = full_batch.f_narrow(0, 0, batch.len() as i64)?;
                let rows = unpadded
                    .f_to_dtype(Kind::Float, false, true)?
                    .f_reshape([-1])?;
                // The rows are cached once the step reads its results back from the GPU.
                if features.has_capacity(rows.numel() / batch.len()) {
                    let readback_kind = ReadbackKind::Features(split, batch.samples.clone());
                    self.readback.push(readback_kind, &rows)?;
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

/// Pads the batch with zeros to `samples` images.
fn padded(images: &Tensor, samples: usize) -> Result<Tensor, TchError> {
    let mut shape = images.size();
    let image_count = shape[0];
    shape[0] = samples as i64;
    if image_count == shape[0] {
        return Ok(images.shallow_clone());
    }
    let result = Tensor::f_empty_strided(shape, images.stride(), (Kind::Float, images.device()))?
        .f_zero_()?;
    result.f_narrow(0, 0, image_count)?.f_copy_(images)?;
    Ok(result)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::labelled_batch;

    #[test]
    fn cache_stores_each_sample_once_and_stops_at_its_limit() {
        let mut features = FeatureCache {
            entries: HashMap::new(),
            stored_values: 0,
            shape: Vec::new(),
            caches_train_split: true,
            gpu_batch_size: 0,
            max_values: 5,
        };
        features.store(Split::Train, &[0], &[1.0, 2.0]);
        features.store(Split::Train, &[0, 1, 2], &[1.0, 2.0, 3.0, 4.0, 5.0, 6.0]);
        assert_eq!(features.stored_values, 4);
        assert_eq!(features.entries[&(Split::Train, 1)], [3.0, 4.0]);
        assert!(features.contains_all(&labelled_batch(&[0; 2])));
        assert!(!features.contains_all(&labelled_batch(&[0; 3])));
    }
}
