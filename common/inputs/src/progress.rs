//! How far long work on an input is, shared between the threads that do it and those that show it.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use convoy_common::units::{duration, size};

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
}

/// [`Progress`] at one moment. Displayed as `fetching the data: 1.2 GB of 4.0 GB, 25 s left`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The stage, as a participle: "fetching the data".
    pub what: String,
    /// Within the stage.
    pub done_bytes: u64,
    /// 0 where that is not known.
    pub total_bytes: u64,
    /// At the mean rate of the stage.
    pub left: Option<Duration>,
}

impl Progress {
    /// Begins a stage. That alone is no move: a loop of failed tries must still time out.
    pub fn begin(&self, what: impl Into<String>, total_bytes: u64) {
        *self.stage() = Some(Stage {
            what: what.into(),
            total_bytes,
            began: Instant::now(),
        });
        self.done_bytes.store(0, Ordering::Relaxed);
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
    pub fn status(&self) -> Option<Status> {
        let stage = self.stage();
        let stage = stage.as_ref()?;
        let done_bytes = self.done_bytes.load(Ordering::Relaxed);
        let elapsed = stage.began.elapsed();
        let rest = stage.total_bytes.checked_sub(done_bytes);
        let left = rest.filter(|_| elapsed >= MIN_MEASURED).and_then(|rest| {
            let seconds = elapsed.as_secs_f64() * rest as f64 / done_bytes as f64;
            Duration::try_from_secs_f64(seconds).ok()
        });
        Some(Status {
            what: stage.what.clone(),
            done_bytes,
            total_bytes: stage.total_bytes,
            left,
        })
    }

    fn stage(&self) -> MutexGuard<'_, Option<Stage>> {
        self.stage.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.what)?;
        match (self.done_bytes, self.total_bytes) {
            (0, 0) => Ok(()),
            (done, total) if done > total => write!(f, ": {}", size(done)),
            (done, total) => write!(f, ": {} of {}", size(done), size(total)),
        }?;
        self.left
            .map_or(Ok(()), |left| write!(f, ", {} left", duration(left)))
    }
}
