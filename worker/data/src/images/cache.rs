//! An in-memory cache of decoded images, reused across epochs.
//!
//! Nothing is evicted: each epoch reads all images in a new order, so all are equally worth
//! caching.
//! **Invariant:** a sample has the same pixels whether or not its image is cached.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::view::{DecodePurpose, DecodedImage};
use crate::files::Files;

/// The environment variable in which the agent passes a worker its available memory, in bytes.
pub const MEMORY_VARIABLE: &str = "CONVOY_WORKER_MEMORY_BYTES";
/// A generous estimate of an entry's size without its pixels.
const ENTRY_OVERHEAD_BYTES: u64 = 256;

/// The remaining cache capacity in bytes, shared between clones.
#[derive(Clone, Debug, Default)]
pub(crate) struct CacheBudget(Arc<AtomicU64>);

/// The cached images of one split.
pub(super) struct ImageCache {
    budget: CacheBudget,
    images: Mutex<BTreeMap<(usize, DecodePurpose), Arc<DecodedImage>>>,
}

impl CacheBudget {
    pub(crate) fn new(bytes: u64) -> Self {
        Self(Arc::new(bytes.into()))
    }

    /// Takes `bytes` from the budget, and returns whether they fit. The first request that does not
    /// fit empties the budget, so that later images are not decoded in full only to be rejected.
    fn try_reserve(&self, bytes: u64) -> bool {
        let subtract = |remaining: u64| Some(remaining.saturating_sub(bytes));
        let before = self
            .0
            .try_update(Ordering::Relaxed, Ordering::Relaxed, subtract);
        before.is_ok_and(|remaining| remaining >= bytes)
    }
}

impl ImageCache {
    pub(super) fn new(files: &Files) -> Self {
        Self {
            budget: files.image_budget.clone(),
            images: Mutex::default(),
        }
    }

    /// Returns the image of sample `index` from the cache, or calls `decode(may_cache)`. `decode`
    /// must decode the whole image if `may_cache` is true; otherwise only the needed part.
    pub(super) fn get<E>(
        &self,
        index: usize,
        purpose: DecodePurpose,
        decode: impl FnOnce(bool) -> Result<DecodedImage, E>,
    ) -> Result<Arc<DecodedImage>, E> {
        if let Some(image) = self.images().get(&(index, purpose)) {
            return Ok(Arc::clone(image));
        }
        let may_cache = self.budget.0.load(Ordering::Relaxed) > 0;
        let image = Arc::new(decode(may_cache)?);
        if may_cache
            && self
                .budget
                .try_reserve(image.memory_bytes() + ENTRY_OVERHEAD_BYTES)
        {
            self.images().insert((index, purpose), Arc::clone(&image));
        }
        Ok(image)
    }

    fn images(&self) -> MutexGuard<'_, BTreeMap<(usize, DecodePurpose), Arc<DecodedImage>>> {
        self.images.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
