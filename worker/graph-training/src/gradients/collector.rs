//! Accumulates the gradients of data shards on a GPU, on whichever thread computed them. A *stage*
//! is the part of the network on one GPU, and a *bucket* is a group of gradients that are
//! all-reduced together.

use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};

use convoy_step::buckets::{BucketLayout, clip_ranges};
use convoy_torch::{DeviceSums, DeviceType, FlatBuffer, Magnitudes, TorchError};
use tch::Tensor;

use crate::error::TrainingError;
use crate::model::NamedTensor;
use crate::state::FlatParameters;

/// Adds the gradients of a backward pass to the sums, by bucket or all at once.
pub(crate) struct GradientCollector {
    /// Each stage's range within `order`, and its sums.
    stages: Vec<(Range<usize>, DeviceSums)>,
    /// See [`BucketLayout::order`]. All parameter ranges in this file index into it.
    order: Vec<usize>,
    /// The parameters of each bucket.
    buckets: Vec<Range<usize>>,
    all: ParameterSpan,
    /// The last layer.
    head: ParameterSpan,
    step: Mutex<StepState>,
}

/// Consecutive parameters.
struct ParameterSpan {
    parameters: Range<usize>,
    /// Their element range in the flat buffer.
    elements: Range<usize>,
}

#[derive(Default)]
struct StepState {
    /// If set, only the last layer's gradients are summed.
    is_frozen: bool,
    /// The first error, stored because backward hooks can't return one.
    failure: Option<TorchError>,
}

impl ParameterSpan {
    fn new(parameters: Range<usize>, layout: &BucketLayout) -> Self {
        Self {
            elements: layout.span(&parameters),
            parameters,
        }
    }
}

impl GradientCollector {
    /// See [`DeviceSums::attach`].
    pub(super) fn new(
        named: &[NamedTensor],
        views: &[Tensor],
        flat: &FlatParameters,
        integers: Option<&FlatBuffer>,
    ) -> Result<Self, TorchError> {
        let order = &flat.layout.order;
        // The positions in `order` from the head's first parameter to its last; empty if the
        // network has no head.
        let head_start = order
            .iter()
            .position(|index| named[*index].is_head)
            .unwrap_or(0);
        let head_end = order
            .iter()
            .rposition(|index| named[*index].is_head)
            .map_or(0, |last| last + 1);
        let attach = |stage: &Range<usize>| -> Result<_, TorchError> {
            let indexes = order[stage.clone()].iter();
            let (parameters, views): (Vec<_>, Vec<_>) = indexes
                .map(|index| {
                    (
                        named[*index].tensor.shallow_clone(),
                        views[*index].shallow_clone(),
                    )
                })
                .unzip();
            let sums = DeviceSums::attach(&parameters, &views, &flat.gradients, integers)?;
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
            buckets: flat.layout.parameter_ranges(),
            all: ParameterSpan::new(0..named.len(), &flat.layout),
            head: ParameterSpan::new(head_start..head_end, &flat.layout),
            step: Mutex::default(),
        })
    }

    /// Resets the sums. `exponents` has one entry per parameter for integer sums, and none for
    /// floats.
    pub(super) fn begin(&self, exponents: &[i32], is_frozen: bool) {
        *self.step() = StepState {
            is_frozen,
            failure: None,
        };
        for (stage, sums) in &self.stages {
            let indexes = self.order[stage.clone()].iter();
            // Pass each stage the exponents of its own parameters. For float sums `exponents` is
            // empty, and so is this list.
            sums.begin(&Vec::from_iter(
                indexes.filter_map(|index| exponents.get(*index).copied()),
            ));
        }
    }

    /// Called once all parameters of the bucket have their gradient for this shard.
    pub(crate) fn accumulate_bucket(&self, bucket: usize, is_last: bool) {
        self.add(self.buckets[bucket].clone(), is_last);
    }

    /// Called after a shard's backward pass.
    pub(super) fn accumulate_all(&self, is_last: bool) {
        self.add(self.trained_span().parameters.clone(), is_last);
    }

    /// See [`DeviceSums::magnitudes`]: the values on the first device, and the index of the
    /// parameter that each belongs to.
    pub(crate) fn magnitudes(&self) -> Result<Option<(Tensor, Vec<usize>)>, TrainingError> {
        let torch_error =
            |source| TrainingError::torch("gather the magnitudes of gradients", source);
        let (mut tensors, mut indexes) = (Vec::new(), Vec::new());
        for (stage, sums) in &self.stages {
            if let Some(Magnitudes { values, parameters }) = sums.magnitudes()? {
                tensors.push(
                    values
                        .f_to_device(DeviceType::Gpu.device())
                        .map_err(torch_error)?,
                );
                indexes.extend(
                    parameters
                        .into_iter()
                        .flatten()
                        .map(|position| self.order[stage.start + position]),
                );
            }
        }
        let values = match tensors.len() {
            0 | 1 => tensors.pop(),
            _ => Some(Tensor::f_cat(&tensors, 0).map_err(torch_error)?),
        };
        Ok(values.map(|values| (values, indexes)))
    }

    pub(super) fn to_floats(&self) -> Result<(), TorchError> {
        let mut parts = self.by_stage(self.trained_span().parameters.clone());
        parts.try_for_each(|(sums, local_range)| sums.to_floats(local_range))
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
        self.trained_span().elements.clone()
    }

    fn trained_span(&self) -> &ParameterSpan {
        match self.step().is_frozen {
            true => &self.head,
            false => &self.all,
        }
    }

    fn add(&self, parameters: Range<usize>, is_last: bool) {
        for (sums, local_range) in self.by_stage(parameters) {
            if let Err(error) = sums.add(local_range, is_last) {
                self.step().failure.get_or_insert(error);
            }
        }
    }

    /// Splits `parameters` by stage. The returned ranges are relative to each stage's start.
    fn by_stage(
        &self,
        parameters: Range<usize>,
    ) -> impl Iterator<Item = (&DeviceSums, Range<usize>)> {
        self.stages.iter().filter_map(move |(stage, sums)| {
            let local_range = clip_ranges([parameters.clone()], stage.clone()).next()?;
            Some((
                sums,
                local_range.start - stage.start..local_range.end - stage.start,
            ))
        })
    }

    fn step(&self) -> MutexGuard<'_, StepState> {
        self.step.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
