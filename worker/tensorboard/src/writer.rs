//! A bounded queue that passes scalars to a background thread, which writes them to event files.
//! The caller never waits for the disk.

use std::borrow::Cow;
use std::io;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use crate::file_writer::FileWriter;

/// How often the thread drains the queue. Waking it for each entry would cost more than queuing the
/// entry.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Maximum number of entries waiting for a slow disk. Further scalars are dropped.
const MAX_QUEUED: usize = 8_192;

/// The scalar values of one step.
#[derive(Clone, Debug, PartialEq)]
pub struct Scalars {
    /// When the values were measured.
    pub time: SystemTime,
    /// The position on TensorBoard's x-axis.
    pub step: u64,
    /// `(tag, value)` pairs. The part of a tag before a slash names a group of charts.
    pub values: Vec<(Cow<'static, str>, f64)>,
}

/// Marks that training starts, or resumes from some step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionStart {
    pub time: SystemTime,
    /// Name of the event file; a different name starts a new file. TensorBoard reads a folder's
    /// files in name order, and only those with `tfevents` in the name.
    pub file: String,
    /// TensorBoard hides previously written values from this step on.
    pub first_step: u64,
    /// All tags that may have been written before.
    pub tags: Vec<Cow<'static, str>>,
}

#[derive(Debug)]
pub(crate) enum Entry {
    SessionStart(SessionStart),
    Scalars(Scalars),
}

/// Writes scalars to event files in one folder. When dropped, its thread still writes the queued
/// entries.
#[derive(Debug)]
pub struct EventWriter {
    shared: Arc<SharedQueue>,
    /// Never receives a message; disconnects when the thread has written everything.
    done: Receiver<()>,
}

#[derive(Debug, Default)]
struct SharedQueue {
    queue: Mutex<Queue>,
    wakeup: Condvar,
}

#[derive(Debug, Default)]
struct Queue {
    entries: Vec<Entry>,
    /// Number of entries dropped because the queue was full.
    dropped: usize,
    flush_requested: bool,
    is_closed: bool,
}

impl EventWriter {
    /// Starts the writer thread. `folder` is created on the first write.
    ///
    /// # Errors
    /// If the thread can't be spawned.
    pub fn start(folder: PathBuf) -> io::Result<Self> {
        let shared = Arc::new(SharedQueue::default());
        let (done_sender, done) = channel::<()>();
        let thread_shared = Arc::clone(&shared);
        let write = move || {
            let _done_sender = done_sender;
            let mut file_writer = FileWriter::new(folder);
            loop {
                let queue = thread_shared.take();
                if queue.dropped > 0 {
                    file_writer.warn_once(&"events were dropped because the disk was too slow");
                }
                file_writer.write(queue.entries);
                if queue.is_closed {
                    return;
                }
            }
        };
        std::thread::Builder::new()
            .name("tensorboard".to_owned())
            .spawn(write)?;
        Ok(Self { shared, done })
    }

    /// Starts the session that later scalars belong to. Must be called before the first `add`.
    pub fn start_session(&self, session: SessionStart) {
        let mut queue = self.shared.lock();
        if queue.entries.len() >= MAX_QUEUED {
            // The session start matters more than the queued entries.
            queue.dropped += queue.entries.len();
            queue.entries.clear();
        }
        queue.entries.push(Entry::SessionStart(session));
        drop(queue);
        self.flush();
    }

    /// Queues scalars. Takes a few hundred nanoseconds.
    pub fn add(&self, scalars: Scalars) {
        let mut queue = self.shared.lock();
        if queue.entries.len() < MAX_QUEUED {
            queue.entries.push(Entry::Scalars(scalars));
        } else {
            queue.dropped += 1;
        }
    }

    /// Wakes the thread to write the queued entries now. Does not wait for it.
    pub fn flush(&self) {
        self.shared.lock().flush_requested = true;
        self.shared.wakeup.notify_one();
    }

    /// Closes the queue and waits up to `timeout` for the thread to drain it. Returns false on
    /// timeout.
    pub fn finish(self, timeout: Duration) -> bool {
        self.shared.close();
        self.done.recv_timeout(timeout) == Err(std::sync::mpsc::RecvTimeoutError::Disconnected)
    }
}

impl Drop for EventWriter {
    fn drop(&mut self) {
        self.shared.close();
    }
}

impl SharedQueue {
    /// Waits for the poll interval, a flush or a close, then takes the queue's contents and resets
    /// its flags.
    fn take(&self) -> Queue {
        let may_wait = |queue: &mut Queue| !queue.flush_requested && !queue.is_closed;
        let waited = self
            .wakeup
            .wait_timeout_while(self.lock(), POLL_INTERVAL, may_wait);
        let (mut queue, _) = waited.unwrap_or_else(PoisonError::into_inner);
        std::mem::take(&mut queue)
    }

    fn close(&self) {
        self.lock().is_closed = true;
        self.wakeup.notify_one();
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
