//! Runs work on a background thread. A wait for its result ends early if the worker's group is
//! aborted.

use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::thread::JoinHandle;

use convoy_collective::{AbortHandle, CollectiveError, Wake};

/// A thread that produces a `T`.
pub(super) struct Background<T> {
    thread: JoinHandle<T>,
    completion: Arc<Completion>,
}

/// Notified when the work finishes or the wait is aborted.
#[derive(Default)]
struct Completion {
    is_done: Mutex<bool>,
    condvar: Condvar,
}

impl Completion {
    fn lock(&self) -> MutexGuard<'_, bool> {
        self.is_done.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Wake for Completion {
    fn wake(&self) {
        // Take the lock, so that a waiter can't miss the wakeup between its check and its wait.
        let _is_done = self.lock();
        self.condvar.notify_all();
    }
}

/// Signals completion on drop, even if the work panics.
struct DoneGuard(Arc<Completion>);

impl Drop for DoneGuard {
    fn drop(&mut self) {
        *self.0.lock() = true;
        self.0.wake();
    }
}

impl<T: Send + 'static> Background<T> {
    /// # Errors
    /// If the thread can't be spawned.
    pub(super) fn spawn(name: &str, work: impl FnOnce() -> T + Send + 'static) -> io::Result<Self> {
        let completion = Arc::new(Completion::default());
        let guard = DoneGuard(Arc::clone(&completion));
        let thread = std::thread::Builder::new()
            .name(name.to_owned())
            .spawn(move || {
                let _guard = guard;
                work()
            })?;
        Ok(Self { thread, completion })
    }

    pub(super) fn is_done(&self) -> bool {
        *self.completion.lock()
    }

    /// Waits for the work to finish.
    ///
    /// # Errors
    /// The abort error, if `abort` fires first. The work keeps running.
    pub(super) fn wait(&self, abort: &AbortHandle) -> Result<(), CollectiveError> {
        let waker: Weak<Completion> = Arc::downgrade(&self.completion);
        abort.attach(waker as Weak<dyn Wake>);
        let mut is_done = self.completion.lock();
        while !*is_done {
            if let Some(error) = abort.error() {
                return Err(error);
            }
            is_done = self
                .completion
                .condvar
                .wait(is_done)
                .unwrap_or_else(PoisonError::into_inner);
        }
        Ok(())
    }

    /// Waits for the thread and returns its result.
    ///
    /// # Errors
    /// If it panicked.
    pub(super) fn join(self) -> std::thread::Result<T> {
        self.thread.join()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn work_is_waited_for() {
        let (sender, receiver) = mpsc::channel();
        let work = move || receiver.recv().unwrap();
        let background = Background::spawn("test", work).unwrap();
        assert!(!background.is_done());
        sender.send(7).unwrap();
        background.wait(&AbortHandle::new()).unwrap();
        assert!(background.is_done());
        assert_eq!(background.join().unwrap(), 7);
    }

    #[test]
    fn abort_ends_the_wait_and_not_the_work() {
        let (sender, receiver) = mpsc::channel();
        let background = Background::spawn("test", move || receiver.recv().unwrap()).unwrap();
        let abort = AbortHandle::new();
        let error = std::thread::scope(|scope| {
            let waiter = scope.spawn(|| background.wait(&abort).unwrap_err());
            abort.abort("attempt 1.2 begins");
            waiter.join().unwrap()
        });
        assert_eq!(error.to_string(), "aborted: attempt 1.2 begins");
        assert!(background.wait(&abort).is_err(), "for good");
        sender.send(7).unwrap();
        background.wait(&AbortHandle::new()).unwrap();
        assert_eq!(background.join().unwrap(), 7);
    }

    #[test]
    fn work_that_panics_is_done() {
        let background = Background::spawn("test", || panic!("as the test wants")).unwrap();
        background.wait(&AbortHandle::new()).unwrap();
        let _: Box<dyn std::any::Any + Send> = background.join().unwrap_err();
    }
}
