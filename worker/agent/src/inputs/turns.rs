//! Lets the jobs that need the same input work on it one after the other.
//!
//! The second finds it in the store. While it waits, the progress of the first is its own, so that
//! it neither times out behind a long transfer nor waits for ever behind one that is stuck.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use convoy_common::inputs::Digest;
use convoy_inputs::{InputError, Progress};
use tokio::time::sleep;

use super::locked;

/// How often one who waits looks at the work before it.
const POLL_PERIOD: Duration = Duration::from_millis(100);

/// Who works on which input now.
#[derive(Debug, Default)]
pub(super) struct Turns(Mutex<BTreeMap<Digest, Weak<Turn>>>);

/// Lasts until it is dropped.
#[derive(Debug)]
pub(super) struct Turn(Arc<Progress>);

impl Turns {
    /// Waits until nobody else works on `key`.
    ///
    /// # Errors
    /// If the work was cancelled.
    pub(super) async fn take(
        &self,
        key: Digest,
        progress: &Arc<Progress>,
    ) -> Result<Arc<Turn>, InputError> {
        loop {
            let other = match self.try_take(key, progress) {
                Ok(turn) => return Ok(turn),
                Err(other) => other,
            };
            let moves = other.ticks();
            sleep(POLL_PERIOD).await;
            if let Some(status) = other.status() {
                progress.mirror(&status.stage, status.done_bytes, status.total_bytes);
                progress.set_source(status.source);
            }
            if other.ticks() != moves && !Arc::ptr_eq(&other, progress) {
                progress.advance(0)?;
            }
        }
    }

    /// The turn, or else the progress of whoever has it.
    fn try_take(&self, key: Digest, progress: &Arc<Progress>) -> Result<Arc<Turn>, Arc<Progress>> {
        let mut turns = locked(&self.0);
        turns.retain(|_, turn| turn.strong_count() > 0);
        if let Some(other) = turns.get(&key).and_then(Weak::upgrade) {
            return Err(Arc::clone(&other.0));
        }
        let turn = Arc::new(Turn(Arc::clone(progress)));
        turns.insert(key, Arc::downgrade(&turn));
        Ok(turn)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;

    async fn until(is_so: impl Fn() -> bool) {
        while !is_so() {
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test]
    async fn job_that_waits_for_its_turn_moves_only_while_the_one_before_it_does() {
        let (turns, key) = (Turns::default(), Digest([1; 32]));
        let (first, second) = (Arc::<Progress>::default(), Arc::<Progress>::default());
        let turn = turns.take(key, &first).await.unwrap();
        turns.take(Digest([2; 32]), &second).await.unwrap();
        first.start_stage("fetching the data", 10);

        let mut waiting = pin!(turns.take(key, &second));
        tokio::select! {
            biased;
            _ = &mut waiting => panic!("two have the turn"),
            () = async {
                until(|| second.status().is_some()).await;
                assert_eq!(second.ticks(), 0);
                first.advance(4).unwrap();
                until(|| second.ticks() == 1).await;
            } => {}
        }
        assert_eq!(second.status().unwrap().done_bytes, 4);

        drop(turn);
        waiting.await.unwrap();
    }
}
