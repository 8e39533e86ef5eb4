//! What a frozen backbone makes of images that are the same in every epoch: computed once.
//!
//! **Invariant:** an image is computed alone, so that its features have the same bits whatever batch asks for it first.

use std::collections::HashMap;

use convoy_common::spec::{AugmentSpec, Freeze};
use convoy_data::{Batch, Split};
use tch::{Kind, TchError, Tensor};

use crate::trainer_spec::TrainerSpec;

/// 1 GiB: ResNet-18 makes 512 features of an image, which is half a million images.
const MOST_VALUES: usize = 1 << 28;

/// Features by sample.
pub(crate) struct Features {
    known: HashMap<(Split, u64), Vec<f32>>,
    values: usize,
    /// That of the newest batch.
    shape: Vec<i64>,
    /// Whether training images are never changed at random; test images never are.
    has_training: bool,
}

impl Features {
    /// None where the backbone learns, or where a GPU computes: it takes many images at once.
    pub(crate) fn of(spec: &TrainerSpec) -> Option<Self> {
        let is_frozen = spec.model.freeze == Freeze::Backbone;
        (is_frozen && !spec.processor.is_gpu()).then(|| Self {
            known: HashMap::new(),
            values: 0,
            shape: Vec::new(),
            has_training: spec.augment == AugmentSpec::default(),
        })
    }

    /// Other weights are there.
    pub(crate) fn forget(&mut self) {
        self.known.clear();
        self.values = 0;
    }

    /// Whether the images of this batch are the same whenever they come.
    pub(crate) fn keep(&self, batch: &Batch) -> bool {
        let are_fixed = match batch.request.split {
            Split::Train => self.has_training,
            Split::Test | Split::Validation => true,
        };
        are_fixed && batch.samples.len() == batch.len()
    }

    /// Those of a batch; `compute` makes them of the images that are new.
    pub(crate) fn of_batch(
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
            if self.values + features.len() <= MOST_VALUES {
                self.values += features.len();
                self.known.insert(sample, features);
            }
        }
        // As many for each image.
        shape[0] = batch.samples.len() as i64;
        let features = Tensor::f_from_slice(&all)?.f_view(shape.as_slice())?;
        self.shape = shape;
        Ok(features)
    }
}
