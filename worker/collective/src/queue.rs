//! The queue between a collective's callers and its communication thread. It carries operations one
//! way, and completions and errors back.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use crate::abort::{AbortHandle, Wake};
use crate::buffer::SharedBuffer;
use crate::collective::{OpTag, Ticket};
use crate::error::{CollectiveError, Failure};
use crate::operation::{Header, Op, Operation};
use crate::sync::locked;
use crate::wake::WakeEvent;

/// The queue's preallocated capacity. A step submits one operation per gradient bucket, and even a
/// model with thousands of tensors has only a few hundred buckets.
const MAX_IN_FLIGHT: usize = 4_096;

/// Pending operations and the count of completed ones.
pub(crate) struct Queue<R> {
    state: Mutex<QueueState<R>>,
    progressed: Condvar,
    closing: AtomicBool,
    /// The number of callers in `wait`.
    blocked_callers: AtomicU32,
    wake: Arc<WakeEvent>,
    abort: AbortHandle,
}

struct QueueState<R> {
    waiting: VecDeque<Operation<R>>,
    submitted: u64,
    /// How many operations are on a GPU's stream, or were. The ring leaves this at 0.
    launched: u64,
    completed: u64,
    /// The first error. Set only once the thread no longer accesses any buffer.
    failure: Option<CollectiveError>,
    /// The thread found the queue empty, so the next `submit` must wake it.
    parked: bool,
}

impl<R> Queue<R> {
    /// Creates the queue and its wake event, which `abort` also signals.
    pub(crate) fn new(abort: AbortHandle) -> io::Result<Arc<Self>> {
        let wake = Arc::new(WakeEvent::new()?);
        abort.attach(Arc::<WakeEvent>::downgrade(&wake));
        let waiting = VecDeque::with_capacity(MAX_IN_FLIGHT);
        Ok(Arc::new(Self {
            state: Mutex::new(QueueState {
                waiting,
                submitted: 0,
                launched: 0,
                completed: 0,
                failure: None,
                parked: false,
            }),
            progressed: Condvar::new(),
            closing: AtomicBool::new(false),
            blocked_callers: AtomicU32::new(0),
            wake,
            abort,
        }))
    }

    pub(crate) fn wake_event(&self) -> &WakeEvent {
        &self.wake
    }

    pub(crate) fn abort_handle(&self) -> &AbortHandle {
        &self.abort
    }

    // ------------------------------------------------------------ for callers

    pub(crate) fn submit(
        &self,
        buffer: Arc<dyn SharedBuffer>,
        op: Op,
        request: R,
        tag: OpTag,
    ) -> Result<Ticket, CollectiveError> {
        let (dtype, elements) = (buffer.dtype(), buffer.len() as u64);
        let mut state = self.lock();
        self.check_state(&state)?;
        if state.submitted - state.completed >= MAX_IN_FLIGHT as u64 {
            return Err(Failure::TooManyInFlight {
                limit: MAX_IN_FLIGHT,
            }
            .into());
        }
        let sequence = state.submitted;
        state.waiting.push_back(Operation {
            header: Header {
                sequence,
                tag,
                dtype,
                op,
                elements,
            },
            request,
            buffer,
        });
        state.submitted += 1;
        let parked = std::mem::take(&mut state.parked);
        drop(state);
        if parked {
            self.wake.wake();
        }
        Ok(Ticket(sequence))
    }

    /// Like `submit`, for a ring of one: completes immediately, since the buffer already holds the
    /// result.
    pub(crate) fn submit_single_rank(&self) -> Result<Ticket, CollectiveError> {
        let mut state = self.lock();
        self.check_state(&state)?;
        let sequence = state.submitted;
        state.submitted += 1;
        state.completed += 1;
        Ok(Ticket(sequence))
    }

    pub(crate) fn check(&self) -> Result<(), CollectiveError> {
        self.check_state(&self.lock())
    }

    pub(crate) fn wait(&self, ticket: Ticket) -> Result<(), CollectiveError> {
        let Ticket(ticket) = ticket;
        let mut state = self.lock();
        if ticket >= state.submitted {
            return Err(Failure::ForeignTicket {
                ticket,
                submitted: state.submitted,
            }
            .into());
        }
        self.blocked_callers.fetch_add(1, Ordering::Relaxed);
        let outcome = loop {
            if ticket < state.completed {
                break Ok(());
            }
            if let Some(failure) = &state.failure {
                break Err(failure.clone());
            }
            state = self
                .progressed
                .wait(state)
                .unwrap_or_else(PoisonError::into_inner);
        };
        self.blocked_callers.fetch_sub(1, Ordering::Relaxed);
        outcome
    }

    /// Waits until all submitted operations have been launched, and returns their number.
    pub(crate) fn wait_until_launched(&self) -> Result<u64, CollectiveError> {
        let is_launching =
            |state: &mut QueueState<R>| state.launched < state.submitted && state.failure.is_none();
        let state = self.progressed.wait_while(self.lock(), is_launching);
        let state = state.unwrap_or_else(PoisonError::into_inner);
        self.check_state(&state)?;
        Ok(state.launched)
    }

    /// Signals the thread to exit.
    pub(crate) fn close(&self) {
        self.closing.store(true, Ordering::Release);
        self.wake.wake();
    }

    // ------------------------------------------------------------ for the thread

    /// The next operation; `None` if there is none, and then the next `submit` wakes the thread.
    pub(crate) fn next(&self) -> Option<Operation<R>> {
        self.next_if(|_| true)
    }

    /// Like [`Self::next`], but leaves an operation in the queue unless it passes `is_wanted`.
    pub(crate) fn next_if(
        &self,
        is_wanted: impl Fn(&Operation<R>) -> bool,
    ) -> Option<Operation<R>> {
        let mut state = self.lock();
        state.parked = state.waiting.is_empty();
        state.waiting.pop_front_if(|next| is_wanted(next))
    }

    pub(crate) fn has_blocked_callers(&self) -> bool {
        self.blocked_callers.load(Ordering::Relaxed) > 0
    }

    pub(crate) fn mark_launched(&self) {
        self.lock().launched += 1;
        self.progressed.notify_all();
    }

    /// Marks the oldest operation complete. The thread must have dropped its buffer.
    pub(crate) fn complete(&self) {
        self.lock().completed += 1;
        self.progressed.notify_all();
    }

    /// Fails if the collective was aborted or closed, in which case the thread must exit.
    pub(crate) fn check_interrupted(&self) -> Result<(), CollectiveError> {
        if let Some(error) = self.abort.error() {
            return Err(error);
        }
        if self.closing.load(Ordering::Acquire) {
            return Err(CollectiveError::closed("the group was closed"));
        }
        Ok(())
    }

    /// Fails all pending and future operations, drops their buffers and wakes the callers. Only the
    /// first error is kept.
    pub(crate) fn fail(&self, error: CollectiveError) {
        let mut state = self.lock();
        state.waiting.clear();
        if state.failure.is_none() {
            // Prefer the abort's error: some calls may already have returned it, and all must get
            // the same one.
            state.failure = Some(self.abort.error().unwrap_or(error));
        }
        drop(state);
        self.progressed.notify_all();
    }

    fn check_state(&self, state: &QueueState<R>) -> Result<(), CollectiveError> {
        match state.failure.clone().or_else(|| self.abort.error()) {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }

    fn lock(&self) -> MutexGuard<'_, QueueState<R>> {
        locked(&self.state)
    }
}

/// Fails the queue when its thread exits, even by a panic, so that no caller waits for a dead
/// thread.
pub(crate) struct FailOnDrop<'a, R> {
    pub(crate) queue: &'a Queue<R>,
    pub(crate) error: Option<CollectiveError>,
}

impl<R> Drop for FailOnDrop<'_, R> {
    fn drop(&mut self) {
        let panicked = || CollectiveError::closed("the communication thread panicked");
        self.queue.fail(self.error.take().unwrap_or_else(panicked));
    }
}
