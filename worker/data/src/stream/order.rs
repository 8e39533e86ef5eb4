//! Determines the order of the samples in an epoch of streamed data, which is downloaded in
//! *blocks* of consecutive samples.
//!
//! First the blocks are shuffled, which lines up all samples in a *sequence*. Each data shard (a
//! fixed part of every batch) gets one contiguous *share* of the sequence, so a worker needs only
//! the blocks of its own data shards. Each share is cut into *windows* with nearly the same number
//! of blocks, and the samples within each window are shuffled.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use convoy_common::ids::{EpochIndex, ShardIndex};
use convoy_common::order::{SampleOrder, hash_u64};
use convoy_common::partition::{EpochPlan, part};

use super::Blocks;
use crate::batch::BatchRequest;
use crate::files::locked;

/// Sequences are cached for the current epoch and for the next one, which the read-ahead reaches
/// early.
const CACHED_EPOCHS: usize = 2;

pub(crate) struct WindowOrder {
    blocks: Arc<Blocks>,
    plan: EpochPlan,
    seed: u64,
    sequences: Mutex<VecDeque<Arc<Sequence>>>,
}

/// All samples of one epoch, in the order of their shuffled blocks.
struct Sequence {
    epoch: EpochIndex,
    blocks: SampleOrder,
    /// The index in the sequence at which each shuffled block starts, followed by the total number
    /// of samples.
    starts: Vec<u64>,
}

/// One window of an epoch.
pub(crate) struct Window<'a> {
    blocks: &'a Blocks,
    sequence: Arc<Sequence>,
    range: Range<u64>,
}

impl WindowOrder {
    pub(crate) fn new(blocks: Arc<Blocks>, plan: EpochPlan, seed: u64) -> Self {
        Self {
            blocks,
            plan,
            seed,
            sequences: Mutex::default(),
        }
    }

    /// About how many steps a window lasts.
    pub(crate) fn window_steps(&self) -> u64 {
        let blocks_in_use = self.blocks.per_window * u64::from(self.plan.data_shards());
        let count = self.blocks.count();
        (self.plan.steps() * blocks_in_use.min(count)).div_ceil(count)
    }

    /// Returns the sample at `position`, which is one of the request's positions, and the window
    /// that contains it.
    pub(crate) fn sample_at(&self, request: &BatchRequest, position: u64) -> (u64, Window<'_>) {
        let (steps, shard) = (self.plan.steps(), u64::from(request.shard.0));
        let step = request.step.0 % steps;
        let share = self.share_start(shard)..self.share_start(shard + 1);
        // The number of samples of its share that this data shard consumed in the epoch's earlier
        // steps.
        let used = self.plan.shard_samples_before(step, request.shard);
        // The index in the sequence before the window is shuffled: the share's start, plus what
        // earlier steps used, plus the offset of `position` in this micro-batch.
        let index = share.start + used + position - self.plan.shard(step, request.shard).start;
        self.sample_in(request.epoch, &share, index)
    }

    /// For a source of a mixture, whose passes don't follow the plan: the pass and the sample of a
    /// data shard's draw `number`. There must be a sample for each data shard.
    pub(crate) fn repeated_sample(&self, shard: ShardIndex, number: u64) -> (EpochIndex, u64) {
        let shards = self.plan.data_shards().into();
        let share = part(self.blocks.total_samples(), shards, shard.0.into());
        let share_samples = share.end - share.start;
        // The orders repeat after 2^32 passes.
        let pass = EpochIndex((number / share_samples) as u32);
        let (sample, _) = self.sample_in(pass, &share, share.start + number % share_samples);
        (pass, sample)
    }

    /// The sample that takes the place of `index` in the sequence once its window is shuffled.
    fn sample_in(&self, epoch: EpochIndex, share: &Range<u64>, index: u64) -> (u64, Window<'_>) {
        let sequence = self.sequence(epoch);
        let range = sequence.window(share, index, self.blocks.per_window);
        let window = Window {
            blocks: &self.blocks,
            sequence,
            range,
        };
        let start = window.range.start;
        // Mixing the window's start into the seed gives each window its own permutation.
        let shuffle = SampleOrder::new(self.seed ^ hash_u64(start), epoch, window.samples());
        (window.sample(shuffle.sample_at(index - start)), window)
    }

    /// The first sample of each block that follows the request's window in its data shard.
    pub(crate) fn later_block_starts(&self, request: &BatchRequest) -> Vec<u64> {
        let (_, window) = self.sample_at(request, request.positions.start);
        let sequence = &window.sequence;
        let share_end = self.share_start(u64::from(request.shard.0) + 1);
        // A rank is a block's position in the shuffled order.
        let ranks = sequence.rank(window.range.end - 1) + 1..=sequence.rank(share_end - 1);
        let blocks = ranks.map(|rank| sequence.blocks.sample_at(rank));
        Vec::from_iter(blocks.map(|block| self.blocks.samples(block).start))
    }

    /// The index in the sequence at which a data shard's share begins. The shares also include the
    /// leftover samples that don't fill a batch, so that the shuffle of each share's last window
    /// decides which samples are left out.
    fn share_start(&self, shard: u64) -> u64 {
        let samples = self.blocks.total_samples();
        let left_out = samples - self.plan.samples();
        let left_out_before = part(left_out, self.plan.data_shards().into(), shard).start;
        self.plan.samples_of_first(self.plan.steps(), shard) + left_out_before
    }

    fn sequence(&self, epoch: EpochIndex) -> Arc<Sequence> {
        let mut cached = locked(&self.sequences);
        if let Some(sequence) = cached.iter().find(|sequence| sequence.epoch == epoch) {
            return Arc::clone(sequence);
        }
        let blocks = SampleOrder::new(self.seed, epoch, self.blocks.count());
        let mut starts = vec![0];
        for rank in 0..self.blocks.count() {
            let samples = self.blocks.samples(blocks.sample_at(rank));
            starts.push(starts[rank as usize] + samples.end - samples.start);
        }
        let sequence = Arc::new(Sequence {
            epoch,
            blocks,
            starts,
        });
        cached.push_front(Arc::clone(&sequence));
        cached.truncate(CACHED_EPOCHS);
        sequence
    }
}

impl Sequence {
    /// The position, in shuffled order, of the block that contains `index`.
    fn rank(&self, index: u64) -> u64 {
        self.starts.partition_point(|start| *start <= index) as u64 - 1
    }

    /// The range of the window in `share` that contains `index`. All windows get nearly the same
    /// number of blocks, because a short last window would end each epoch with batches of only a
    /// few classes.
    fn window(&self, share: &Range<u64>, index: u64, max_blocks: u64) -> Range<u64> {
        let first = self.rank(share.start);
        let blocks = self.rank(share.end - 1) + 1 - first;
        let windows = blocks.div_ceil(max_blocks);
        // Find the window that contains the block, by inverting `part`.
        let window = ((self.rank(index) - first + 1) * windows - 1) / blocks;
        let ranks = part(blocks, windows, window);
        let start = |rank: u64| self.starts[(first + rank) as usize];
        // The first and last block may be shared with the adjacent shares, so clip to this one.
        start(ranks.start).max(share.start)..start(ranks.end).min(share.end)
    }
}

impl Window<'_> {
    pub(crate) fn samples(&self) -> u64 {
        self.range.end - self.range.start
    }

    /// The sample at `offset`, before the window is shuffled.
    pub(crate) fn sample(&self, offset: u64) -> u64 {
        let (sequence, index) = (&self.sequence, self.range.start + offset);
        let rank = sequence.rank(index);
        let block = self.blocks.samples(sequence.blocks.sample_at(rank));
        block.start + index - sequence.starts[rank as usize]
    }
}
