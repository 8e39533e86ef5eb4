//! Looks ahead in a pipeline's batch requests, and reserves in the streaming cache the *blocks*
//! (byte ranges of remote files) that they need. The cache downloads reserved blocks early. A block
//! is released once no pending request needs it.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use convoy_common::ids::{EpochIndex, ShardIndex};

use super::block::Block;
use super::socket::{Reservations, Update};
use crate::batch::{BatchRequest, Split};

/// The minimum look-ahead, which keeps the connections busy even if a shuffle window lasts fewer
/// steps.
const MIN_STEPS_AHEAD: usize = 4;

/// Limits the look-ahead added by one call. A shuffle window can have millions of samples, and the
/// first batch should not wait until all their blocks are listed.
const MAX_REQUESTS_PER_CALL: usize = 256;

/// Maps requests to blocks. Its methods run under the pipeline's lock, and so must not do I/O.
pub(crate) trait BlockFinder {
    /// The blocks of the request's samples, possibly repeated.
    fn needed(&self, request: &BatchRequest) -> Vec<Block>;

    /// See [`Update::expected`].
    fn expected_after(&self, request: &BatchRequest) -> Vec<Block>;
}

/// An iterator that passes requests through while looking ahead by one shuffle window (the set of
/// blocks whose samples are shuffled together). A block therefore stays reserved from before its
/// first sample is read until after its last.
pub(crate) struct ReadAhead<I, F: ?Sized> {
    requests: I,
    finder: Arc<F>,
    reservations: Reservations,
    steps_ahead: usize,
    /// How many of the returned requests may still be in progress.
    depth: usize,
    /// The data shards seen so far. A step has one request for each.
    shards: BTreeSet<ShardIndex>,
    /// The requests whose blocks are reserved, but that have not been returned yet.
    upcoming: VecDeque<BatchRequest>,
    /// The blocks of each request that is in progress or upcoming.
    needed: VecDeque<Vec<Arc<Block>>>,
    /// How often each block is in `needed`.
    uses: HashMap<Arc<Block>, usize>,
    /// The last epoch whose expected blocks were sent, for each data shard.
    announced: HashMap<ShardIndex, EpochIndex>,
}

impl<I, F: BlockFinder + ?Sized> ReadAhead<I, F> {
    pub(crate) fn new(
        requests: I,
        finder: Arc<F>,
        reservations: Reservations,
        window_steps: u64,
        depth: usize,
    ) -> Self {
        Self {
            requests,
            finder,
            reservations,
            steps_ahead: (window_steps as usize).max(MIN_STEPS_AHEAD),
            depth,
            shards: BTreeSet::new(),
            upcoming: VecDeque::new(),
            needed: VecDeque::new(),
            uses: HashMap::new(),
            announced: HashMap::new(),
        }
    }

    /// Counts one more use of `block`. If it is the first, also adds the block to `reserved`.
    fn add_use(&mut self, block: Block, reserved: &mut Vec<Block>) -> Arc<Block> {
        let entry = self.uses.entry(Arc::new(block));
        let block = Arc::clone(entry.key());
        *entry.or_insert_with(|| {
            reserved.push(Block::clone(&block));
            0
        }) += 1;
        block
    }

    /// The blocks that the request's data shard will need later in the epoch. Returns them only
    /// once per epoch and data shard, and only for training.
    fn newly_expected(&mut self, request: &BatchRequest) -> Vec<Block> {
        if request.split != Split::Train || request.positions.is_empty() {
            return Vec::new();
        }
        if self.announced.insert(request.shard, request.epoch) == Some(request.epoch) {
            return Vec::new();
        }
        self.finder.expected_after(request)
    }

    /// Forgets the oldest request, and returns the blocks that no other one needs.
    fn finish_oldest(&mut self) -> Vec<Block> {
        let mut released = Vec::new();
        for block in self.needed.pop_front().unwrap_or_default() {
            match self.uses.remove(&block) {
                Some(uses) if uses > 1 => drop(self.uses.insert(block, uses - 1)),
                Some(_) | None => released.push(Arc::unwrap_or_clone(block)),
            }
        }
        released
    }
}

impl<I, F> Iterator for ReadAhead<I, F>
where
    I: Iterator<Item = BatchRequest>,
    F: BlockFinder + ?Sized,
{
    type Item = BatchRequest;

    fn next(&mut self) -> Option<BatchRequest> {
        let mut update = Update::default();
        // Fill `upcoming` to `steps_ahead` steps, and collect the blocks to reserve.
        let limit = self.upcoming.len() + MAX_REQUESTS_PER_CALL;
        while self.upcoming.len() <= (self.steps_ahead * self.shards.len()).min(limit)
            && let Some(request) = self.requests.next()
        {
            let reserved_before = update.reserved.len();
            let blocks = self.finder.needed(&request).into_iter();
            let blocks = blocks
                .map(|block| self.add_use(block, &mut update.reserved))
                .collect();
            // An evaluation reads its blocks in order, so let the cache download adjacent ones
            // together.
            if request.split != Split::Train {
                let added = &update.reserved[reserved_before..];
                update.expected.extend_from_slice(added);
            }
            self.needed.push_back(blocks);
            self.shards.insert(request.shard);
            self.upcoming.push_back(request);
        }
        // The entries of `needed` beyond `upcoming` belong to returned requests. If there are
        // `depth` of those, the pipeline can only be asking for another because the oldest is
        // finished.
        let has_finished_one = self.needed.len() >= self.upcoming.len() + self.depth;
        let request = self.upcoming.pop_front();
        if has_finished_one {
            update.released = self.finish_oldest();
            // Announce the expected blocks only after a batch has finished, because the larger
            // downloads that result would delay the first batch.
            if let Some(request) = &request {
                update.expected.append(&mut self.newly_expected(request));
            }
        }
        self.reservations.update(update);
        request
    }
}
