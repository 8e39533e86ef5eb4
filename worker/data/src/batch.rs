//! What a step asks for and what it gets.

use std::any::Any;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use convoy_common::ids::{EpochIndex, ShardIndex, StepIndex};
use convoy_common::order::{SampleOrder, sample_hash};

use crate::aligned::AlignedFloats;
use crate::balance::BalancedEpochs;
use crate::dataset::{Dataset, ImageShape};
use crate::draws::Draws;
use crate::error::DataError;
use crate::stored::StoredImages;
use crate::transform::{Layout, Transform};

/// A label that losses leave out, as PyTorch's do.
pub const NO_LABEL: i64 = -100;

/// Keeps the draws apart from whatever else is drawn from the job's seed; the value means nothing.
const SAMPLES: u64 = 0x51ed_270b_9e1f_6c3d;

/// A part of a dataset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Split {
    /// What is trained on.
    Train,
    /// What is evaluated on.
    Test,
    /// The validation split, for choices such as the best checkpoint.
    Validation,
}

/// One micro-batch: which positions of which epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BatchRequest {
    /// The split they belong to.
    pub split: Split,
    /// The pass whose order applies.
    pub epoch: EpochIndex,
    /// The job's step, counted over all epochs.
    pub step: StepIndex,
    /// The shard they belong to.
    pub shard: ShardIndex,
    /// Positions in the epoch's order, or samples where the ordering is sequential.
    pub positions: Range<u64>,
}

/// A batch in pinned memory. Only the trainer knows its type, as this crate has no libtorch.
pub type PinnedCopy = Arc<dyn Any + Send + Sync>;

/// Makes the pinned copy of a batch whose images have this shape.
pub type PinBatch = fn(&Batch, ImageShape) -> PinnedCopy;

/// A micro-batch, ready for the device.
#[derive(Clone, Debug)]
pub struct Batch {
    /// What was asked for.
    pub request: BatchRequest,
    /// Normalised pixels, image by image in the order of the positions; none where `stored` has them.
    pub images: AlignedFloats,
    /// The images where they are left to a GPU.
    pub stored: Option<StoredImages>,
    /// Present after [`BatchMaker::pinned_by`].
    pub pinned: Option<PinnedCopy>,
    /// How the values of an image lie.
    pub layout: Layout,
    /// Classes, one per image; [`NO_LABEL`] where there is nothing to learn.
    pub labels: Vec<i64>,
    /// For each of [`Sample::fields`](crate::Sample::fields) the values of all samples, one after the other.
    pub fields: Vec<Vec<f32>>,
    /// The samples, by their index in the split; none where images were made up.
    pub samples: Vec<u64>,
    /// Wrapping sum of [`sample_hash`] over the entries of the epoch, which are samples as a rule: what the accounting adds up.
    pub sample_hash_sum: u64,
    /// Samples that are broken, and that a blank one stands in for.
    pub skipped: u64,
}

impl Batch {
    /// Number of samples.
    #[must_use]
    pub fn len(&self) -> usize {
        self.labels.len()
    }

    /// Whether there are no samples.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.labels.is_empty()
    }
}

/// Which sample stands at a position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SampleOrdering {
    /// Training: every epoch in another order, drawn from the job's seed.
    Shuffled {
        /// The job's seed.
        seed: u64,
    },
    /// Evaluation: position and sample are the same.
    Sequential,
}

/// The memory of a batch, used again and again.
#[derive(Default)]
pub(crate) struct Buffers {
    images: AlignedFloats,
    stored: Option<StoredImages>,
    labels: Vec<i64>,
    fields: Vec<Vec<f32>>,
    samples: Vec<u64>,
}

impl From<Batch> for Buffers {
    fn from(batch: Batch) -> Self {
        Self {
            images: batch.images,
            stored: batch.stored,
            labels: batch.labels,
            fields: batch.fields,
            samples: batch.samples,
        }
    }
}

/// Turns requests for one split into batches; the same request gives the same batch on every thread and worker.
pub struct BatchMaker {
    dataset: Arc<dyn Dataset>,
    transform: Transform,
    ordering: SampleOrdering,
    balanced: Option<Arc<BalancedEpochs>>,
    pin: Option<PinBatch>,
}

impl BatchMaker {
    /// Makes batches of `dataset`: its samples in the order `ordering`, its images through `transform`.
    ///
    /// # Errors
    /// If the transform is for images of another shape.
    pub fn new(
        dataset: Arc<dyn Dataset>,
        transform: Transform,
        ordering: SampleOrdering,
    ) -> Result<Self, DataError> {
        if transform.shape() != dataset.shape() {
            return Err(DataError::TransformShapeDiffers {
                transform: transform.shape(),
                dataset: dataset.shape(),
            });
        }
        Ok(Self {
            dataset,
            transform,
            ordering,
            balanced: None,
            pin: None,
        })
    }

    /// Has an epoch consist of these entries, not of each sample once. The accounting counts entries then.
    #[must_use]
    pub fn of_epochs(self, balanced: Option<Arc<BalancedEpochs>>) -> Self {
        Self { balanced, ..self }
    }

    /// Has the data threads pin each batch for a GPU.
    #[must_use]
    pub fn pinned_by(self, pin: Option<PinBatch>) -> Self {
        Self { pin, ..self }
    }

    pub(crate) fn pin(&self, batch: Batch) -> Batch {
        let pinned = self.pin.map(|pin| pin(&batch, self.dataset.shape()));
        Batch { pinned, ..batch }
    }

    /// Fills `buffers` with what `request` asks for; gives up between two samples once `stopped` is set.
    pub(crate) fn make(
        &self,
        request: BatchRequest,
        buffers: Buffers,
        stopped: &AtomicBool,
    ) -> Result<Batch, DataError> {
        let count = self.checked_count(&request.positions)?;
        let values = self.dataset.shape().values();
        let Buffers {
            mut images,
            stored,
            mut labels,
            mut fields,
            mut samples,
        } = buffers;
        // A GPU looks bytes up in tables; floats are normalised here.
        let leaves_the_rest = self.transform.is_left_to_a_gpu() && !self.dataset.has_floats();
        let mut stored = leaves_the_rest.then(|| self.emptied(stored));
        labels.clear();
        fields.iter_mut().for_each(Vec::clear);
        samples.clear();
        // Where it takes new memory, then for one more: micro-batches differ by a sample, and the largest need not come first.
        if labels.capacity() < count {
            labels.reserve_exact(count + 1);
            samples.reserve_exact(count + 1);
        }
        // Old values stay: each is overwritten below.
        images.resize(if leaves_the_rest { 0 } else { count * values }, values);
        let order = self.order_of(request.epoch);
        let (mut sample_hash_sum, mut skipped) = (0u64, 0);
        let mut places = images.chunks_exact_mut(values);
        for position in request.positions.clone() {
            if stopped.load(Ordering::Relaxed) {
                return Err(DataError::Stopped);
            }
            let (entry, index) = self.at(order.as_ref(), request.epoch, position);
            let draws = self.draws(request.step, position);
            let sample = self.dataset.get(index as usize, draws)?;
            let (pixels, step) = (&sample.pixels, request.step);
            match (&mut stored, places.next()) {
                (Some(stored), _) => {
                    self.transform
                        .store(&pixels.to_bytes(), step, position, stored)
                }
                (None, Some(image)) => self.transform.apply_to(pixels, step, position, image),
                (None, None) => unreachable!("there is room for every image"),
            }
            labels.push(sample.label.map_or(NO_LABEL, i64::from));
            append(&mut fields, &sample.fields);
            samples.push(index);
            skipped += u64::from(sample.flaws.is_skipped);
            sample_hash_sum = sample_hash_sum.wrapping_add(sample_hash(entry));
        }
        Ok(Batch {
            request,
            images,
            stored,
            pinned: None,
            layout: self.transform.layout(),
            labels,
            fields,
            samples,
            sample_hash_sum,
            skipped,
        })
    }

    fn emptied(&self, stored: Option<StoredImages>) -> StoredImages {
        let mut stored = stored.unwrap_or_else(|| self.transform.stored());
        stored.pixels.clear();
        stored.placements.clear();
        stored
    }

    /// The entry of the epoch at a position, and its sample.
    fn at(&self, order: Option<&SampleOrder>, epoch: EpochIndex, position: u64) -> (u64, u64) {
        let entry = order.map_or(position, |order| order.sample_at(position));
        match &self.balanced {
            Some(epochs) => (entry, epochs.sample(epoch, entry)),
            None => (entry, entry),
        }
    }

    fn checked_count(&self, positions: &Range<u64>) -> Result<usize, DataError> {
        let samples = self.dataset.len() as u64;
        let no_such_positions = DataError::NoSuchPositions {
            start: positions.start,
            end: positions.end,
            samples,
        };
        if positions.start > positions.end || positions.end > samples {
            return Err(no_such_positions);
        }
        // Below the number of samples, which is a usize.
        Ok((positions.end - positions.start) as usize)
    }

    /// What changes a sample at random, where samples are trained on.
    fn draws(&self, step: StepIndex, position: u64) -> Option<Draws> {
        match self.ordering {
            SampleOrdering::Shuffled { seed } => Some(Draws::of(SAMPLES, seed, step, position)),
            SampleOrdering::Sequential => None,
        }
    }

    fn order_of(&self, epoch: EpochIndex) -> Option<SampleOrder> {
        match self.ordering {
            SampleOrdering::Shuffled { seed } => {
                Some(SampleOrder::new(seed, epoch, self.dataset.len() as u64))
            }
            SampleOrdering::Sequential => None,
        }
    }
}

fn append(fields: &mut Vec<Vec<f32>>, sample: &[Vec<f32>]) {
    fields.resize_with(sample.len(), Vec::new);
    for (all, values) in fields.iter_mut().zip(sample) {
        all.extend_from_slice(values);
    }
}
