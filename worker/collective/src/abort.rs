//! Cancels a collective, and every call blocked on it, from another thread.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};

use crate::error::{CollectiveError, Failure};
use crate::sync::locked;

/// A waiter that must be woken immediately on abort.
pub trait Wake: Send + Sync {
    /// Wakes the waiter so that it rechecks its state.
    fn wake(&self);
}

/// Aborts everything that holds a clone of it, from any thread: a
/// [`connect`](crate::TcpRing::connect) in progress, a collective, and all waits on it. It can't be
/// reset, so each try to form a group of workers gets a new handle.
#[derive(Clone, Default)]
pub struct AbortHandle {
    signal: Arc<AbortSignal>,
}

#[derive(Default)]
struct AbortSignal {
    /// Set after `state.error`, so that loops can poll without taking the lock.
    aborted: AtomicBool,
    state: Mutex<AbortState>,
}

#[derive(Default)]
struct AbortState {
    error: Option<CollectiveError>,
    waiters: Vec<Weak<dyn Wake>>,
}

impl AbortHandle {
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Aborts all holders of this handle; their calls fail with `reason`. Later aborts are ignored.
    pub fn abort(&self, reason: impl Into<String>) {
        let waiters = {
            let mut state = locked(&self.signal.state);
            if state.error.is_some() {
                return;
            }
            let reason = reason.into();
            state.error = Some(Failure::Aborted { reason }.into());
            self.signal.aborted.store(true, Ordering::Release);
            std::mem::take(&mut state.waiters)
        };
        // Wake outside the lock, because the waiters take it to read the error.
        for waiter in waiters.iter().filter_map(Weak::upgrade) {
            waiter.wake();
        }
    }

    /// Whether [`abort`](Self::abort) was called.
    #[must_use]
    pub fn is_aborted(&self) -> bool {
        self.signal.aborted.load(Ordering::Acquire)
    }

    /// The error of the first abort, if any.
    #[must_use]
    pub fn error(&self) -> Option<CollectiveError> {
        if self.is_aborted() {
            locked(&self.signal.state).error.clone()
        } else {
            None
        }
    }

    /// Wakes `waiter` on abort, or immediately if already aborted.
    pub fn attach(&self, waiter: Weak<dyn Wake>) {
        let mut state = locked(&self.signal.state);
        if state.error.is_none() {
            state.waiters.retain(|existing| existing.strong_count() > 0);
            state.waiters.push(waiter);
            return;
        }
        drop(state);
        if let Some(waiter) = waiter.upgrade() {
            waiter.wake();
        }
    }
}

impl fmt::Debug for AbortHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AbortHandle")
            .field("error", &self.error())
            .finish()
    }
}
