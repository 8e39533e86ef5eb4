//! Turns batch requests into raw samples, and keeps the blocks of each data shard's window open.
//!
//! With `data.train`, a pass has the order of streamed data. With `data.sources`, each data shard
//! reads its share of each source in passes of that source, which ignore the ends of epochs.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use convoy_common::ids::ShardIndex;
use convoy_common::mixture::Mixture;
use convoy_common::order::{hash_u64, sample_hash};
use convoy_common::sample_plan::SamplePlan;

use super::shard::OpenBlock;
use super::source::Source;
use super::{RawBatch, RawSample, Splits};
use crate::batch::Buffers;
use crate::files::locked;
use crate::images::error::invalid;
use crate::pipeline::Maker;
use crate::stream::Stream;
use crate::stream::block::Block;
use crate::stream::order::WindowOrder;
use crate::stream::read_ahead::BlockFinder;
use crate::{BatchRequest, DataError, Split};

type Finish<B> = Box<dyn Fn(RawBatch) -> Result<B, DataError> + Send + Sync>;

/// Empty until a thread has opened the block. Others wait for its lock meanwhile.
type BlockSlot = Arc<Mutex<Option<Arc<OpenBlock>>>>;

pub(super) struct RawMaker<B> {
    splits: Arc<Splits>,
    plan: SamplePlan,
    /// One for each source of the training split.
    orders: Vec<WindowOrder>,
    mixture: Option<Mixture>,
    /// The blocks that each reader has used last, with the latest at the front.
    open_blocks: Mutex<HashMap<Reader, VecDeque<(u64, BlockSlot)>>>,
    finish: Finish<B>,
}

/// What goes through the blocks of one source.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Reader {
    Training { source: usize, shard: ShardIndex },
    Evaluation(Split),
}

/// The sample at one position.
#[derive(Clone, Copy)]
struct Draw {
    source: usize,
    pass: u32,
    /// The number within the source.
    sample: u64,
}

impl<B> RawMaker<B> {
    pub(super) fn new(
        splits: Arc<Splits>,
        plan: SamplePlan,
        seed: u64,
        finish: Finish<B>,
    ) -> Result<Self, DataError> {
        let shards = plan.pass.data_shards();
        let mut orders = Vec::new();
        for (number, source) in (0..).zip(&splits.train) {
            if source.samples() < u64::from(shards) {
                let error = invalid(format!(
                    "the source {:?} has {} samples, but each of the {shards} data shards needs one",
                    source.name,
                    source.samples()
                ));
                return Err(error.hint("add its files to another source").into());
            }
            let seed = hash_u64(seed).wrapping_add(number);
            orders.push(WindowOrder::new(
                Arc::clone(&source.blocks),
                plan.pass,
                seed,
            ));
        }
        let is_mixed = !splits.weights.is_empty();
        Ok(Self {
            mixture: is_mixed.then(|| Mixture::new(&splits.weights, plan.pass)),
            splits,
            plan,
            orders,
            open_blocks: Mutex::default(),
            finish,
        })
    }

    fn draw(&self, request: &BatchRequest, position: u64) -> Draw {
        if request.split != Split::Train {
            return Draw {
                source: 0,
                pass: 0,
                sample: position,
            };
        }
        let Some(mixture) = &self.mixture else {
            return Draw {
                source: 0,
                pass: request.epoch.0,
                sample: self.orders[0].sample_at(request, position).0,
            };
        };
        let (step, shard) = (request.step.0 % self.plan.pass.steps(), request.shard);
        let offset = position - self.plan.pass.shard(step, shard).start;
        let draw = mixture.draw(
            shard,
            mixture.draws_before(request.epoch, step, shard) + offset,
        );
        let (pass, sample) = self.orders[draw.source].repeated_sample(shard, draw.number);
        Draw {
            source: draw.source,
            pass: pass.0,
            sample,
        }
    }

    /// The [`RawBatch::sample_hash_sum`] of a request, without reading its samples.
    pub(super) fn hash_sum(&self, request: &BatchRequest) -> u64 {
        let entry = |position| self.audited_entry(request, position, self.draw(request, position));
        let hashes = request.positions.clone().map(entry).map(sample_hash);
        hashes.fold(0, u64::wrapping_add)
    }

    /// The number that the audit hashes.
    fn audited_entry(&self, request: &BatchRequest, position: u64, draw: Draw) -> u64 {
        if request.split != Split::Train {
            return position;
        }
        // An epoch of several sources does not have each sample once, but each position.
        let entry = match self.mixture {
            Some(_) => position,
            None => draw.sample,
        };
        self.plan.audited_entry(request.step, position, entry)
    }

    fn read(&self, request: &BatchRequest, draw: Draw) -> Result<RawSample, DataError> {
        let sources = self.splits.sources(request.split);
        let source = &sources[draw.source];
        let (reader, window_blocks) = match request.split {
            Split::Train => {
                let reader = Reader::Training {
                    source: draw.source,
                    shard: request.shard,
                };
                (reader, source.blocks.per_window)
            }
            Split::Test | Split::Validation => (Reader::Evaluation(request.split), 1),
        };
        let number = source.blocks.block_of(draw.sample);
        let slot = self.slot(reader, number, window_blocks);
        let mut opened = locked(&slot);
        let block = match &*opened {
            Some(block) => Arc::clone(block),
            None => Arc::clone(opened.insert(Arc::new(source.open_block(number)?))),
        };
        drop(opened);
        let (name, pickle) = source.read(&block, draw.sample)?;
        let first: u64 = sources[..draw.source].iter().map(Source::samples).sum();
        Ok(RawSample {
            index: first + draw.sample,
            source: draw.source,
            pass: draw.pass,
            name,
            pickle,
        })
    }

    /// Marks `block` as the reader's latest, and closes those beyond a window and one more.
    fn slot(&self, reader: Reader, block: u64, window_blocks: u64) -> BlockSlot {
        let mut readers = locked(&self.open_blocks);
        let slots = readers.entry(reader).or_default();
        let position = slots.iter().position(|(number, _)| *number == block);
        let existing = position.and_then(|position| slots.remove(position));
        let slot = existing.map_or_else(BlockSlot::default, |(_, slot)| slot);
        slots.truncate(window_blocks as usize);
        slots.push_front((block, Arc::clone(&slot)));
        slot
    }

    /// About how many steps a window of the source with the largest weight lasts.
    fn window_steps(&self) -> u64 {
        let weights = &self.splits.weights;
        let by_weight = |a: &usize, b: &usize| weights[*a].total_cmp(&weights[*b]);
        let Some(heaviest) = (0..weights.len()).max_by(by_weight) else {
            return self.orders[0].window_steps();
        };
        let share = weights[heaviest] / weights.iter().sum::<f64>();
        let draws_per_pass = share * self.plan.pass.samples() as f64;
        let passes = self.splits.train[heaviest].samples() as f64 / draws_per_pass;
        (self.orders[heaviest].window_steps() as f64 * passes).ceil() as u64
    }
}

impl<B> Maker<B> for RawMaker<B> {
    fn make(
        &self,
        request: BatchRequest,
        _: Buffers,
        stopped: &AtomicBool,
    ) -> Result<B, DataError> {
        let mut samples = Vec::new();
        let mut sample_hash_sum = 0u64;
        for position in request.positions.clone() {
            if stopped.load(Ordering::Relaxed) {
                return Err(DataError::Stopped);
            }
            let draw = self.draw(&request, position);
            samples.push(self.read(&request, draw)?);
            let entry = self.audited_entry(&request, position, draw);
            sample_hash_sum = sample_hash_sum.wrapping_add(sample_hash(entry));
        }
        (self.finish)(RawBatch {
            request,
            samples,
            sample_hash_sum,
        })
    }

    fn stream(&self) -> Option<(&Stream, u64)> {
        Some((self.splits.files.streamed.as_deref()?, self.window_steps()))
    }
}

impl<B> BlockFinder for RawMaker<B> {
    fn needed(&self, request: &BatchRequest) -> Vec<Block> {
        let sources = self.splits.sources(request.split);
        let mut seen = BTreeSet::new();
        let mut blocks = Vec::new();
        for position in request.positions.clone() {
            let draw = self.draw(request, position);
            let source = &sources[draw.source];
            let block = source.blocks.block_of(draw.sample);
            if seen.insert((draw.source, block)) {
                blocks.extend(source.cached_blocks(block));
            }
        }
        blocks
    }

    /// The blocks are few enough to be fetched one by one.
    fn expected_after(&self, _: &BatchRequest) -> Vec<Block> {
        Vec::new()
    }
}
