//! How far long work on an input is, shared between the threads that do it and those that show it.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use convoy_common::ids::NodeId;
pub use convoy_common::inputs::StagingStatus;

use crate::InputError;

/// A rate over less than this says nothing about the time left.
const MIN_MEASURED: Duration = Duration::from_millis(500);

/// Progress of one piece of work, which goes through stages.
#[derive(Debug, Default)]
pub struct Progress {
    stage: Mutex<Option<Stage>>,
    done_bytes: AtomicU64,
    moves: AtomicU64,
    is_cancelled: AtomicBool,
}

#[derive(Debug)]
struct Stage {
    what: String,
    total_bytes: u64,
    began: Instant,
    source: Option<NodeId>,
}

impl Progress {
    /// Begins a stage. That alone is no move: a loop of failed tries must still time out.
    pub fn begin(&self, what: impl Into<String>, total_bytes: u64) {
        *self.stage() = Some(Stage {
            what: what.into(),
            total_bytes,
            began: Instant::now(),
            source: None,
        });
        self.done_bytes.store(0, Ordering::Relaxed);
    }

    /// Names the node that the bytes of the current stage come from.
    pub fn set_source(&self, source: Option<NodeId>) {
        if let Some(stage) = &mut *self.stage() {
            stage.source = source;
        }
    }

    /// Ends the stage: there is nothing to show until the next.
    pub fn pause(&self) {
        *self.stage() = None;
    }

    /// Counts a move that handled so many bytes, or none.
    ///
    /// # Errors
    /// If the work was cancelled.
    pub fn advance(&self, bytes: u64) -> Result<(), InputError> {
        self.done_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.moves.fetch_add(1, Ordering::Relaxed);
        match self.is_cancelled.load(Ordering::Relaxed) {
            true => Err(InputError::Cancelled),
            false => Ok(()),
        }
    }

    /// Takes bytes out of the stage that need no work, so that they don't distort its rate.
    pub fn skip(&self, bytes: u64) {
        if let Some(stage) = &mut *self.stage() {
            stage.total_bytes = stage.total_bytes.saturating_sub(bytes);
        }
    }

    /// Follows work that is done elsewhere.
    pub fn mirror(&self, what: &str, done_bytes: u64, total_bytes: u64) {
        let mut stage = self.stage();
        match &mut *stage {
            Some(stage) if stage.what == what => stage.total_bytes = total_bytes,
            Some(_) | None => {
                drop(stage);
                self.begin(what, total_bytes);
            }
        }
        self.done_bytes.store(done_bytes, Ordering::Relaxed);
    }

    /// Makes the next [`Progress::advance`] fail.
    pub fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
    }

    /// Grows while the work gets on; timeouts count the time in which it doesn't.
    #[must_use]
    pub fn moves(&self) -> u64 {
        self.moves.load(Ordering::Relaxed)
    }

    /// None between stages.
    #[must_use]
    pub fn status(&self) -> Option<StagingStatus> {
        let stage = self.stage();
        let stage = stage.as_ref()?;
        let done_bytes = self.done_bytes.load(Ordering::Relaxed);
        let elapsed = stage.began.elapsed();
        let rest = stage.total_bytes.checked_sub(done_bytes);
        let left = rest.filter(|_| elapsed >= MIN_MEASURED).and_then(|rest| {
            let seconds = elapsed.as_secs_f64() * rest as f64 / done_bytes as f64;
            Duration::try_from_secs_f64(seconds).ok()
        });
        Some(StagingStatus {
            stage: stage.what.clone(),
            done_bytes,
            total_bytes: stage.total_bytes,
            time_left: left,
            source: stage.source.clone(),
        })
    }

    fn stage(&self) -> MutexGuard<'_, Option<Stage>> {
        self.stage.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
