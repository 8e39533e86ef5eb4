//! The channels from a worker's training threads to its *session*, the task that talks to the
//! coordinator: a queue for events, and a watch channel for the latest progress.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, watch};

use super::{Event, Progress};
use crate::write_retry::WriteErrors;

/// The sending side of the event queue. Clones share the count of sends that had to block.
#[derive(Clone, Debug)]
pub(crate) struct EventQueue {
    queue: mpsc::Sender<Event>,
    blocked_sends: Arc<AtomicU64>,
    /// Failing checkpoint writes. They are not events, since they are reported for as long as they
    /// persist.
    pub(crate) write_errors: WriteErrors,
}

impl EventQueue {
    pub(crate) fn new(queue: mpsc::Sender<Event>) -> Self {
        Self {
            queue,
            blocked_sends: Arc::default(),
            write_errors: WriteErrors::default(),
        }
    }

    /// Sends an event. If the receiver is gone, the worker is exiting and the event is dropped.
    ///
    /// This blocks only if the coordinator has stopped reading for so long that all queues to it
    /// are full. Nowhere else does training wait for the coordinator.
    pub(crate) fn send(&self, event: Event) {
        let is_sent = match self.queue.try_send(event) {
            Err(TrySendError::Full(event)) => {
                self.blocked_sends.fetch_add(1, Ordering::Relaxed);
                self.queue.blocking_send(event).is_ok()
            }
            Err(TrySendError::Closed(_)) => false,
            Ok(()) => true,
        };
        if !is_sent {
            tracing::debug!("dropped an event: the session has ended");
        }
    }

    /// Sends an event without blocking, dropping it if the queue is full.
    pub(crate) fn send_lossy(&self, event: Event) {
        if self.queue.try_send(event).is_err() {
            tracing::debug!("dropped an optional event");
        }
    }

    pub(crate) fn downgrade(&self) -> WeakEventQueue {
        WeakEventQueue {
            queue: self.queue.downgrade(),
            blocked_sends: Arc::clone(&self.blocked_sends),
            write_errors: self.write_errors.clone(),
        }
    }

    pub(crate) fn blocked_sends(&self) -> u64 {
        self.blocked_sends.load(Ordering::Relaxed)
    }
}

/// An [`EventQueue`] handle that does not keep the channel open.
#[derive(Clone, Debug)]
pub(crate) struct WeakEventQueue {
    queue: mpsc::WeakSender<Event>,
    blocked_sends: Arc<AtomicU64>,
    write_errors: WriteErrors,
}

impl WeakEventQueue {
    /// Returns `None` once the training thread has ended.
    pub(crate) fn upgrade(&self) -> Option<EventQueue> {
        self.queue.upgrade().map(|queue| EventQueue {
            queue,
            blocked_sends: Arc::clone(&self.blocked_sends),
            write_errors: self.write_errors.clone(),
        })
    }
}

/// The training thread's sender for events and progress.
pub(crate) struct EventSender {
    events: EventQueue,
    progress: watch::Sender<Progress>,
}

impl EventSender {
    pub(crate) fn new(event_queue: EventQueue, progress: watch::Sender<Progress>) -> Self {
        Self {
            events: event_queue,
            progress,
        }
    }

    /// See [`EventQueue::send`].
    pub(crate) fn send(&self, event: Event) {
        self.events.send(event);
    }

    /// See [`EventQueue::send_lossy`].
    pub(crate) fn send_lossy(&self, event: Event) {
        self.events.send_lossy(event);
    }

    pub(crate) fn publish(&self, progress: &Progress) {
        let mut progress = progress.clone();
        progress.coordinator_waits = self.events.blocked_sends();
        self.progress.send_replace(progress);
    }

    pub(crate) fn events(&self) -> EventQueue {
        self.events.clone()
    }
}

#[cfg(test)]
mod tests {
    use convoy_common::diagnostic::Diagnostic;

    use super::*;

    fn failed(reason: &str) -> Event {
        Event::Failed(Diagnostic::bug(reason))
    }

    fn eventually(condition: impl Fn() -> bool) {
        while !condition() {
            std::thread::yield_now();
        }
    }

    #[test]
    fn send_to_a_full_queue_blocks_and_is_counted() {
        let (queue, mut inbox) = mpsc::channel(1);
        let event_queue = EventQueue::new(queue);
        event_queue.send(failed("first"));
        assert_eq!(event_queue.blocked_sends(), 0, "there was room");
        let other = event_queue.clone();
        let blocked = std::thread::spawn(move || other.send(failed("second")));
        eventually(|| event_queue.blocked_sends() == 1);
        for expected in ["first", "second"] {
            let Some(Event::Failed(failure)) = inbox.blocking_recv() else {
                panic!("{expected} was told");
            };
            assert_eq!(failure, Diagnostic::bug(expected));
        }
        blocked.join().unwrap();
        let (publish, latest) = watch::channel(Progress::default());
        EventSender::new(event_queue, publish).publish(&Progress::default());
        assert_eq!(latest.borrow().coordinator_waits, 1);
    }

    #[test]
    fn lossy_send_to_a_full_queue_drops_the_event() {
        let (queue, mut inbox) = mpsc::channel(1);
        let event_queue = EventQueue::new(queue);
        event_queue.send_lossy(failed("first"));
        event_queue.send_lossy(failed("second"));
        assert_eq!(event_queue.blocked_sends(), 0);
        drop(event_queue);
        let Some(Event::Failed(failure)) = inbox.blocking_recv() else {
            panic!("there was room for the first");
        };
        assert_eq!(failure, Diagnostic::bug("first"));
        assert!(inbox.blocking_recv().is_none());
    }

    #[test]
    fn send_to_a_closed_queue_does_not_block() {
        let (queue, inbox) = mpsc::channel(1);
        let event_queue = EventQueue::new(queue);
        event_queue.send(failed("first"));
        drop(inbox);
        event_queue.send(failed("second"));
        assert_eq!(event_queue.blocked_sends(), 0);
    }
}
