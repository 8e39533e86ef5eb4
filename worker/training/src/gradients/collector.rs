//! Adds up the gradients of shards on a GPU, on whichever thread has computed them.

use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};

use convoy_torch::{DeviceSums, DeviceType, FlatBuffer, Magnitudes, TorchError};
use tch::Tensor;

use crate::buckets::{BucketLayout, within};
use crate::error::TrainingError;
use crate::model::NamedTensor;
use crate::state::FlatParameters;

/// Takes gradients from backward, by bucket or all at once.
pub(crate) struct Collector {
    /// For each stage, with its part of `order`.
    stages: Vec<(Range<usize>, DeviceSums)>,
    /// See [`BucketLayout::order`]; all ranges of parameters here are parts of it.
    order: Vec<usize>,
    /// The parameters of each bucket.
    buckets: Vec<Range<usize>>,
    all: Part,
    head: Part,
    step: Mutex<Step>,
}

/// Parameters that follow on each other.
struct Part {
    parameters: Range<usize>,
    /// Their part of flat memory.
    elements: Range<usize>,
}

#[derive(Default)]
struct Step {
    /// Only the last layer has sums.
    is_frozen: bool,
    /// The first one: backward has no way to carry it.
    failure: Option<TorchError>,
}

impl Part {
    fn new(parameters: Range<usize>, layout: &BucketLayout) -> Self {
        Self {
            elements: layout.span(&parameters),
            parameters,
        }
    }
}

impl Collector {
    /// See [`DeviceSums::attach`].
    pub(super) fn new(
        named: &[NamedTensor],
        places: &[Tensor],
        flat: &FlatParameters,
        integers: Option<&FlatBuffer>,
    ) -> Result<Self, TorchError> {
        let order = &flat.layout.order;
        let first = order
            .iter()
            .position(|index| named[*index].is_head)
            .unwrap_or(0);
        let last = order.iter().rposition(|index| named[*index].is_head);
        let attach = |stage: &Range<usize>| -> Result<_, TorchError> {
            let own = order[stage.clone()].iter();
            let (parameters, places): (Vec<_>, Vec<_>) = own
                .map(|index| {
                    (
                        named[*index].tensor.shallow_clone(),
                        places[*index].shallow_clone(),
                    )
                })
                .unzip();
            let sums = DeviceSums::attach(&parameters, &places, &flat.gradients, integers)?;
            Ok((stage.clone(), sums))
        };
        Ok(Self {
            stages: flat
                .layout
                .stages
                .iter()
                .map(attach)
                .collect::<Result<_, _>>()?,
            order: order.clone(),
            buckets: flat.layout.parameters(),
            all: Part::new(0..named.len(), &flat.layout),
            head: Part::new(first..last.map_or(0, |last| last + 1), &flat.layout),
            step: Mutex::default(),
        })
    }

    pub(super) fn begin(&self, exponents: &[i32], is_frozen: bool) {
        *self.step() = Step {
            is_frozen,
            failure: None,
        };
        for (stage, sums) in &self.stages {
            let own = self.order[stage.clone()].iter();
            sums.begin(&Vec::from_iter(
                own.filter_map(|index| exponents.get(*index).copied()),
            ));
        }
    }

    /// All parameters of the bucket have their gradient of this shard.
    pub(crate) fn take(&self, bucket: usize, is_last: bool) {
        self.add(self.buckets[bucket].clone(), is_last);
    }

    /// A shard's backward pass is over.
    pub(super) fn take_all(&self, is_last: bool) {
        self.add(self.trained().parameters.clone(), is_last);
    }

    /// See [`DeviceSums::magnitudes`]: the values on the first device, and the index of the parameter
    /// that each belongs to.
    pub(crate) fn magnitudes(&self) -> Result<Option<(Tensor, Vec<usize>)>, TrainingError> {
        let failure = |source| TrainingError::Torch {
            operation: "gather the magnitudes of gradients",
            source,
        };
        let (mut all, mut indexes) = (Vec::new(), Vec::new());
        for (stage, sums) in &self.stages {
            if let Some(Magnitudes { values, parameters }) = sums.magnitudes()? {
                all.push(
                    values
                        .f_to_device(DeviceType::Gpu.device())
                        .map_err(failure)?,
                );
                indexes.extend(
                    parameters
                        .into_iter()
                        .flatten()
                        .map(|own| self.order[stage.start + own]),
                );
            }
        }
        let values = match all.len() {
            0 | 1 => all.pop(),
            _ => Some(Tensor::f_cat(&all, 0).map_err(failure)?),
        };
        Ok(values.map(|values| (values, indexes)))
    }

    pub(super) fn to_floats(&self) -> Result<(), TorchError> {
        let mut parts = self.by_stage(self.trained().parameters.clone());
        parts.try_for_each(|(sums, own)| sums.to_floats(own))
    }

    pub(super) fn check(&self) -> Result<(), TorchError> {
        self.step().failure.take().map_or(Ok(()), Err)
    }

    /// The last layer's part of flat memory.
    pub(super) fn head_elements(&self) -> Range<usize> {
        self.head.elements.clone()
    }

    /// The part of flat memory that holds sums of this step.
    pub(super) fn trained_elements(&self) -> Range<usize> {
        self.trained().elements.clone()
    }

    fn trained(&self) -> &Part {
        match self.step().is_frozen {
            true => &self.head,
            false => &self.all,
        }
    }

    fn add(&self, parameters: Range<usize>, is_last: bool) {
        for (sums, own) in self.by_stage(parameters) {
            if let Err(error) = sums.add(own, is_last) {
                self.step().failure.get_or_insert(error);
            }
        }
    }

    /// What each stage has of these parameters, counted from its first.
    fn by_stage(
        &self,
        parameters: Range<usize>,
    ) -> impl Iterator<Item = (&DeviceSums, Range<usize>)> {
        self.stages.iter().filter_map(move |(stage, sums)| {
            let own = within([parameters.clone()], stage.clone()).next()?;
            Some((sums, own.start - stage.start..own.end - stage.start))
        })
    }

    fn step(&self) -> MutexGuard<'_, Step> {
        self.step.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
