//! Records when a GPU is *stalled*: it has nothing left to compute until a collective completes.
//!
//! After [`Collective::wait_on_gpu`](crate::Collective::wait_on_gpu), no thread blocks in `wait`.
//! Only this record then tells a worker that waits for its peers from one that is slow or hangs.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::sync::locked;

/// The stalls of one group's GPU.
#[derive(Debug, Default)]
pub struct GpuStalls(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The start of the current stall.
    since: Option<Instant>,
    /// The duration of all earlier ones.
    total: Duration,
}

impl GpuStalls {
    /// Whether the GPU is waiting for a collective now.
    pub fn is_stalled(&self) -> bool {
        locked(&self.0).since.is_some()
    }

    /// The duration of all stalls that have ended.
    pub fn total(&self) -> Duration {
        locked(&self.0).total
    }

    pub(crate) fn record(&self, is_stalled: bool) {
        let mut state = locked(&self.0);
        if is_stalled {
            state.since.get_or_insert_with(Instant::now);
        } else if let Some(since) = state.since.take() {
            state.total += since.elapsed();
        }
    }
}
