//! Decoded images that stay in memory from epoch to epoch.
//!
//! Nothing is evicted: each epoch reads all images in a new order, so none is worth more than another.
//! **Invariant:** a sample has the same pixels whether its image was kept or not.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::view::{Decoded, Purpose};
use crate::files::Files;

/// Has the bytes of memory that a worker can count on; its agent sets it.
pub const MEMORY_VARIABLE: &str = "CONVOY_WORKER_MEMORY_BYTES";
/// What an entry takes beside its pixels, generously.
const ENTRY_BYTES: u64 = 256;

/// Bytes that are left; clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Budget(Arc<AtomicU64>);

/// The images of one split.
pub(super) struct ImageCache {
    budget: Budget,
    images: Mutex<BTreeMap<(usize, Purpose), Arc<Decoded>>>,
}

impl Budget {
    pub(crate) fn new(bytes: u64) -> Self {
        Self(Arc::new(bytes.into()))
    }

    /// The first request that is too large ends it, so that no more images are decoded whole in vain.
    fn take(&self, bytes: u64) -> bool {
        let less = |left: u64| Some(left.saturating_sub(bytes));
        let before = self
            .0
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, less);
        before.is_ok_and(|left| left >= bytes)
    }
}

impl ImageCache {
    pub(super) fn new(files: &Files) -> Self {
        Self {
            budget: files.image_budget.clone(),
            images: Mutex::default(),
        }
    }

    /// The image of sample `index`, from memory or from `decode(may_keep)`. That decodes all of it
    /// if it may be kept, and otherwise what the caller needs now.
    pub(super) fn get<E>(
        &self,
        index: usize,
        purpose: Purpose,
        decode: impl FnOnce(bool) -> Result<Decoded, E>,
    ) -> Result<Arc<Decoded>, E> {
        if let Some(image) = self.images().get(&(index, purpose)) {
            return Ok(Arc::clone(image));
        }
        let may_keep = self.budget.0.load(Ordering::Relaxed) > 0;
        let image = Arc::new(decode(may_keep)?);
        if may_keep && self.budget.take(image.bytes() + ENTRY_BYTES) {
            self.images().insert((index, purpose), Arc::clone(&image));
        }
        Ok(image)
    }

    fn images(&self) -> MutexGuard<'_, BTreeMap<(usize, Purpose), Arc<Decoded>>> {
        self.images.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
