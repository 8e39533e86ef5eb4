//! Per-input locks, so that jobs that need the same input (such as a dataset) fetch it one at a
//! time.
//!
//! Later jobs find the input in the store. A waiter mirrors the lock holder's progress, so that it
//! neither times out behind a long transfer nor waits forever behind a stuck one.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use convoy_common::inputs::Digest;
use convoy_inputs::{InputError, Progress};
use tokio::time::sleep;

use super::locked;

/// How often a waiter polls the lock and its holder's progress.
const POLL_PERIOD: Duration = Duration::from_millis(100);

/// The locks currently held, by input.
#[derive(Debug, Default)]
pub(super) struct InputLocks(Mutex<BTreeMap<Digest, Weak<InputGuard>>>);

/// Releases the lock on drop.
#[derive(Debug)]
pub(super) struct InputGuard(Arc<Progress>);

impl InputLocks {
    /// Waits for the lock on `key`.
    ///
    /// # Errors
    /// If the work was cancelled.
    pub(super) async fn acquire(
        &self,
        key: Digest,
        progress: &Arc<Progress>,
    ) -> Result<Arc<InputGuard>, InputError> {
        loop {
            let holder = match self.try_acquire(key, progress) {
                Ok(guard) => return Ok(guard),
                Err(holder) => holder,
            };
            let ticks_before = holder.ticks();
            sleep(POLL_PERIOD).await;
            if let Some(status) = holder.status() {
                progress.mirror(&status.stage, status.done_bytes, status.total_bytes);
                progress.set_source(status.source);
            }
            // Count the holder's activity as our own. If both share one `Progress`, skip that: our
            // own ticks would make a stuck holder look active.
            if holder.ticks() != ticks_before && !Arc::ptr_eq(&holder, progress) {
                progress.advance(0)?;
            }
        }
    }

    /// Returns the guard, or the holder's progress if the lock is taken.
    fn try_acquire(
        &self,
        key: Digest,
        progress: &Arc<Progress>,
    ) -> Result<Arc<InputGuard>, Arc<Progress>> {
        let mut locks = locked(&self.0);
        locks.retain(|_, guard| guard.strong_count() > 0);
        if let Some(holder) = locks.get(&key).and_then(Weak::upgrade) {
            return Err(Arc::clone(&holder.0));
        }
        let guard = Arc::new(InputGuard(Arc::clone(progress)));
        locks.insert(key, Arc::downgrade(&guard));
        Ok(guard)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;

    async fn wait_until(condition: impl Fn() -> bool) {
        while !condition() {
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test]
    async fn waiter_makes_progress_only_while_the_holder_does() {
        let (locks, key) = (InputLocks::default(), Digest([1; 32]));
        let (first, second) = (Arc::<Progress>::default(), Arc::<Progress>::default());
        let guard = locks.acquire(key, &first).await.unwrap();
        locks.acquire(Digest([2; 32]), &second).await.unwrap();
        first.start_stage("fetching the data", 10);

        let mut waiting = pin!(locks.acquire(key, &second));
        tokio::select! {
            biased;
            _ = &mut waiting => panic!("two have the turn"),
            () = async {
                wait_until(|| second.status().is_some()).await;
                assert_eq!(second.ticks(), 0);
                first.advance(4).unwrap();
                wait_until(|| second.ticks() == 1).await;
            } => {}
        }
        assert_eq!(second.status().unwrap().done_bytes, 4);

        drop(guard);
        waiting.await.unwrap();
    }
}
