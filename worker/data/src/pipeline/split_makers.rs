//! Builds a pipeline's batches of images, each with the [`BatchMaker`] of its split.

use std::sync::atomic::AtomicBool;

use super::Maker;
use crate::batch::{Batch, BatchMaker, BatchRequest, Buffers, Split};
use crate::error::DataError;
use crate::stream::Stream;
use crate::stream::block::Block;
use crate::stream::read_ahead::BlockFinder;

/// A split that is `None` falls back to `train`.
pub(super) struct SplitMakers {
    pub(super) train: BatchMaker,
    pub(super) test: Option<BatchMaker>,
    pub(super) validation: Option<BatchMaker>,
}

impl SplitMakers {
    fn for_split(&self, split: Split) -> &BatchMaker {
        let dedicated = match split {
            Split::Train => None,
            Split::Test => self.test.as_ref(),
            Split::Validation => self.validation.as_ref(),
        };
        dedicated.unwrap_or(&self.train)
    }
}

impl Maker<Batch> for SplitMakers {
    fn make(
        &self,
        request: BatchRequest,
        buffers: Buffers,
        stopped: &AtomicBool,
    ) -> Result<Batch, DataError> {
        let maker = self.for_split(request.split);
        Ok(maker.pin(maker.make(request, buffers, stopped)?))
    }

    fn stream(&self) -> Option<(&Stream, u64)> {
        self.train.stream()
    }
}

impl BlockFinder for SplitMakers {
    fn needed(&self, request: &BatchRequest) -> Vec<Block> {
        self.for_split(request.split).blocks(request)
    }

    fn expected_after(&self, request: &BatchRequest) -> Vec<Block> {
        self.for_split(request.split).expected_blocks(request)
    }
}
