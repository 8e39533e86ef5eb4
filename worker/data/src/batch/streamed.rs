//! Finds the *blocks* of streamed data that upcoming batches need, so that they can be fetched
//! ahead of time. A block is the unit that is downloaded and cached, and a *window* is a group of
//! blocks whose samples are shuffled together.

use super::{BatchMaker, BatchRequest};
use crate::stream::Stream;
use crate::stream::block::Block;
use crate::stream::order::WindowOrder;

impl BatchMaker {
    /// For a streamed dataset, returns its source and roughly how many steps one window lasts.
    pub(crate) fn stream(&self) -> Option<(&Stream, u64)> {
        let steps = self.windows.as_ref().map_or(0, WindowOrder::window_steps);
        Some((self.dataset.as_streamed()?.stream()?, steps))
    }

    /// The streamed blocks that the request needs, possibly repeated.
    pub(crate) fn blocks(&self, request: &BatchRequest) -> Vec<Block> {
        let Some(dataset) = self.dataset.as_streamed() else {
            return Vec::new();
        };
        let order = self.order_of(request.epoch);
        let sample = |position| match &self.windows {
            Some(windows) => windows.sample_at(request, position).0,
            None => {
                self.entry_and_sample(order.as_ref(), request.epoch, position)
                    .1
            }
        };
        let samples = request.positions.clone().map(sample);
        samples
            .flat_map(|sample| dataset.blocks_of(sample as usize))
            .collect()
    }

    /// The blocks that the request's data shard will need in later windows of this epoch. Knowing
    /// them lets the cache fetch adjacent blocks in one request. Empty if the dataset does not
    /// combine requests.
    pub(crate) fn expected_blocks(&self, request: &BatchRequest) -> Vec<Block> {
        let dataset = self.dataset.as_streamed();
        let dataset = dataset.filter(|dataset| dataset.coalesces_requests);
        let Some((dataset, windows)) = dataset.zip(self.windows.as_ref()) else {
            return Vec::new();
        };
        let samples = windows.later_block_starts(request).into_iter();
        Vec::from_iter(samples.flat_map(|sample| dataset.blocks_of(sample as usize)))
    }
}
