//! Progress and cancellation of long operations on an input, shared between the working and the
//! reporting threads.
//!
//! Besides bytes, it counts *ticks*: signs of activity, which tell slow work from stalled work.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use convoy_common::ids::NodeId;
pub use convoy_common::inputs::StagingStatus;

use crate::InputError;

/// A rate measured over less time is too noisy to estimate the time left.
const MIN_ELAPSED_FOR_ETA: Duration = Duration::from_millis(500);

/// Progress of one piece of work, which goes through stages.
#[derive(Debug, Default)]
pub struct Progress {
    stage: Mutex<Option<Stage>>,
    done_bytes: AtomicU64,
    ticks: AtomicU64,
    is_cancelled: AtomicBool,
}

#[derive(Debug)]
struct Stage {
    description: String,
    total_bytes: u64,
    started: Instant,
    source: Option<NodeId>,
    /// Why the stage is waiting, if it is.
    obstacle: Option<String>,
}

impl Progress {
    /// Starts a stage. This does not count as a tick, so that a loop of failed attempts still times
    /// out.
    pub fn start_stage(&self, description: impl Into<String>, total_bytes: u64) {
        *self.stage() = Some(Stage {
            description: description.into(),
            total_bytes,
            started: Instant::now(),
            source: None,
            obstacle: None,
        });
        self.done_bytes.store(0, Ordering::Relaxed);
    }

    /// Records the node from which the current stage downloads.
    pub fn set_source(&self, source: Option<NodeId>) {
        if let Some(stage) = &mut *self.stage() {
            stage.source = source;
        }
    }

    /// Records why the current stage is waiting, which its status then shows.
    pub fn set_obstacle(&self, obstacle: Option<String>) {
        if let Some(stage) = &mut *self.stage() {
            stage.obstacle = obstacle;
        }
    }

    /// Ends the current stage. There is no status until the next stage starts.
    pub fn end_stage(&self) {
        *self.stage() = None;
    }

    /// Records one tick of activity and `bytes` processed, which may be 0.
    ///
    /// # Errors
    /// If the work was cancelled.
    pub fn advance(&self, bytes: u64) -> Result<(), InputError> {
        self.done_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.ticks.fetch_add(1, Ordering::Relaxed);
        match self.is_cancelled.load(Ordering::Relaxed) {
            true => Err(InputError::Cancelled),
            false => Ok(()),
        }
    }

    /// Counts a sign of activity that moves no bytes.
    pub fn tick(&self) {
        self.ticks.fetch_add(1, Ordering::Relaxed);
    }

    /// Subtracts bytes that need no work from the stage's total, so that they don't distort its
    /// rate.
    pub fn skip(&self, bytes: u64) {
        if let Some(stage) = &mut *self.stage() {
            stage.total_bytes = stage.total_bytes.saturating_sub(bytes);
        }
    }

    /// Sets the progress to values reported by work that runs elsewhere. A new `description` starts
    /// a new stage. Does not count as a tick.
    pub fn mirror(&self, description: &str, done_bytes: u64, total_bytes: u64) {
        let mut stage = self.stage();
        match &mut *stage {
            Some(stage) if stage.description == description => stage.total_bytes = total_bytes,
            Some(_) | None => {
                // `start_stage` takes the same lock.
                drop(stage);
                self.start_stage(description, total_bytes);
            }
        }
        self.done_bytes.store(done_bytes, Ordering::Relaxed);
    }

    /// Makes the next [`Progress::advance`] fail.
    pub fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
    }

    /// The number of `advance` and `tick` calls so far. Stall timeouts watch this counter.
    #[must_use]
    pub fn ticks(&self) -> u64 {
        self.ticks.load(Ordering::Relaxed)
    }

    /// The progress of the current stage, or `None` between stages.
    #[must_use]
    pub fn status(&self) -> Option<StagingStatus> {
        let stage = self.stage();
        let stage = stage.as_ref()?;
        let done_bytes = self.done_bytes.load(Ordering::Relaxed);
        let elapsed = stage.started.elapsed();
        let remaining_bytes = stage.total_bytes.checked_sub(done_bytes);
        let time_left = remaining_bytes
            .filter(|_| elapsed >= MIN_ELAPSED_FOR_ETA)
            .and_then(|remaining_bytes| {
                // Extrapolate from the rate so far. With no bytes done this is not finite, which
                // gives `None`.
                let seconds = elapsed.as_secs_f64() * remaining_bytes as f64 / done_bytes as f64;
                Duration::try_from_secs_f64(seconds).ok()
            });
        Some(StagingStatus {
            stage: match &stage.obstacle {
                Some(obstacle) => format!("{} ({obstacle})", stage.description),
                None => stage.description.clone(),
            },
            done_bytes,
            total_bytes: stage.total_bytes,
            time_left,
            source: stage.source.clone(),
        })
    }

    fn stage(&self) -> MutexGuard<'_, Option<Stage>> {
        self.stage.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
