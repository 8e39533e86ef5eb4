//! Adds up the gradients of shards on a GPU, on whichever thread has computed them.

use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};

use convoy_torch::{DeviceSums, FlatBuffer, Magnitudes, TorchError};
use tch::Tensor;

use crate::buckets::BucketLayout;
use crate::model::NamedTensor;
use crate::state::FlatParameters;

/// Takes gradients from backward, by bucket or all at once.
pub(crate) struct Collector {
    sums: DeviceSums,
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
        // They lie in reverse.
        let end_of = |parameter: usize| match parameter.checked_sub(1) {
            Some(before) => layout.offsets[before],
            None => layout.elements,
        };
        Self {
            elements: end_of(parameters.end)..end_of(parameters.start),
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
        let parameters: Vec<_> = named.iter().map(|n| n.tensor.shallow_clone()).collect();
        let first = named.iter().position(|one| one.is_head).unwrap_or(0);
        let last = named.iter().rposition(|one| one.is_head);
        Ok(Self {
            sums: DeviceSums::attach(&parameters, places, &flat.gradients, integers)?,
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
        self.sums.begin(exponents);
    }

    /// In the last shard, all parameters of the bucket have their gradient.
    pub(crate) fn take(&self, bucket: usize) {
        self.add(self.buckets[bucket].clone(), true);
    }

    /// A shard's backward pass is over.
    pub(super) fn take_all(&self, is_last: bool) {
        self.add(self.trained().parameters.clone(), is_last);
    }

    /// See [`DeviceSums::magnitudes`].
    pub(crate) fn magnitudes(&self) -> Result<Option<Magnitudes>, TorchError> {
        self.sums.magnitudes()
    }

    pub(super) fn to_floats(&self) -> Result<(), TorchError> {
        self.sums.to_floats(self.trained().parameters.clone())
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
        if let Err(error) = self.sums.add(parameters, is_last) {
            self.step().failure.get_or_insert(error);
        }
    }

    fn step(&self) -> MutexGuard<'_, Step> {
        self.step.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
