//! Prefetches batches on background threads and returns them in request order.
//!
//! One lock guards the queue. It is held to claim a request and to deliver a batch, never while a
//! batch is built.
//!
//! **Invariant:** at most `depth` batches are claimed but not yet consumed. Claiming reserves a
//! slot in the queue, so no sorting is needed. The claiming thread always fills its slot with a
//! batch or an error, even if building the batch panics.

mod split_makers;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use convoy_common::panics::panic_message;

use self::split_makers::SplitMakers;
use crate::batch::{Batch, BatchMaker, BatchRequest, Buffers, SampleOrdering, Split};
use crate::dataset::Dataset;
use crate::error::DataError;
use crate::stream::Stream;
use crate::stream::read_ahead::{BlockFinder, ReadAhead};
use crate::transform::Transform;

/// How often a consumer that waits for streamed data checks whether it should stop waiting. This
/// bounds how much such a wait delays the recovery from a lost worker.
const WAIT_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// A running pipeline. Dropping it stops its threads, and joins them unless the data is streamed.
/// Each thread finishes at most the sample it is working on.
pub struct Pipeline<B = Batch> {
    shared: Arc<Shared<B>>,
    threads: Vec<JoinHandle<()>>,
}

struct Shared<B> {
    maker: Arc<dyn Maker<B>>,
    queue: Mutex<Queue<B>>,
    /// Notified when a request can be claimed or the queue is closed.
    has_capacity: Condvar,
    /// Notified when the front batch may be ready or the queue is closed.
    ready: Condvar,
    stopped: AtomicBool,
    /// How long one thread took to build the latest training batch.
    build_ns: AtomicU64,
    depth: usize,
}

/// Builds batches of type `B`.
pub(crate) trait Maker<B>: BlockFinder + Send + Sync {
    /// May reuse `buffers`, and should give up once `stopped` is set.
    fn make(
        &self,
        request: BatchRequest,
        buffers: Buffers,
        stopped: &AtomicBool,
    ) -> Result<B, DataError>;

    /// For streamed data, its source and roughly how many steps one window lasts.
    fn stream(&self) -> Option<(&Stream, u64)>;
}

struct Queue<B> {
    requests: Box<dyn Iterator<Item = BatchRequest> + Send>,
    /// No more requests will be claimed.
    closed: bool,
    /// The number of batches consumed, which is also the sequence number of the first slot.
    consumed: u64,
    /// One slot per claimed batch, in request order; `None` while the batch is being built.
    slots: VecDeque<Option<Result<B, DataError>>>,
    free_buffers: Vec<Buffers>,
}

/// A request that a thread has claimed.
struct Claim {
    sequence: u64,
    request: BatchRequest,
    buffers: Buffers,
}

impl Pipeline {
    /// Like [`Pipeline::start_job`], but serves all requests from one dataset, regardless of their
    /// split.
    ///
    /// # Errors
    /// If the transform is for a different image shape, or a thread can't be spawned.
    pub fn start(
        dataset: Arc<dyn Dataset>,
        transform: Transform,
        ordering: SampleOrdering,
        requests: impl Iterator<Item = BatchRequest> + Send + 'static,
        threads: usize,
        depth: usize,
    ) -> Result<Self, DataError> {
        let makers = SplitMakers {
            train: BatchMaker::new(dataset, transform, ordering)?,
            test: None,
            validation: None,
        };
        Self::start_with(Arc::new(makers), Box::new(requests), threads, depth)
    }

    /// Starts `threads` threads that prefetch up to `depth` batches; 0 is treated as 1 for both.
    /// Prefetching continues across splits, so neither an evaluation nor the following epoch starts
    /// with a stall.
    ///
    /// # Errors
    /// If a thread can't be spawned.
    pub fn start_job(
        train: BatchMaker,
        test: BatchMaker,
        validation: Option<BatchMaker>,
        requests: impl Iterator<Item = BatchRequest> + Send + 'static,
        threads: usize,
        depth: usize,
    ) -> Result<Self, DataError> {
        let makers = SplitMakers {
            train,
            test: Some(test),
            validation,
        };
        Self::start_with(Arc::new(makers), Box::new(requests), threads, depth)
    }

    /// Returns a batch's buffers for reuse. If every batch is recycled, the pipeline stops
    /// allocating after the first few.
    pub fn recycle(&self, batch: Batch) {
        let mut queue = self.shared.lock();
        // Batches from another pipeline may be recycled here too, so surplus buffers are freed.
        if queue.free_buffers.len() < 2 * self.shared.depth {
            queue.free_buffers.push(Buffers::from(batch));
        }
    }
}

impl<B: Send + 'static> Pipeline<B> {
    pub(crate) fn start_with(
        maker: Arc<dyn Maker<B>>,
        mut requests: Box<dyn Iterator<Item = BatchRequest> + Send>,
        threads: usize,
        depth: usize,
    ) -> Result<Self, DataError> {
        let (threads, depth) = (threads.max(1), depth.max(1));
        // For streamed data, `ReadAhead` wraps the requests so that the cache starts downloading
        // their blocks early.
        if let Some((stream, steps)) = maker.stream() {
            let reservations = stream.client.reservations();
            requests = Box::new(ReadAhead::new(
                requests,
                Arc::clone(&maker),
                reservations,
                steps,
                depth,
            ));
        }
        let queue = Queue {
            requests,
            closed: false,
            consumed: 0,
            slots: VecDeque::with_capacity(depth),
            free_buffers: Vec::with_capacity(2 * depth),
        };
        let shared = Arc::new(Shared {
            maker,
            queue: Mutex::new(queue),
            has_capacity: Condvar::new(),
            ready: Condvar::new(),
            stopped: AtomicBool::new(false),
            build_ns: AtomicU64::new(0),
            depth,
        });
        // Create the pipeline first, so that an early return drops it and joins the threads already
        // started.
        let mut pipeline = Self {
            shared,
            threads: Vec::with_capacity(threads),
        };
        for index in 0..threads {
            let shared = Arc::clone(&pipeline.shared);
            let thread = std::thread::Builder::new()
                .name(format!("data-{index}"))
                .spawn(move || shared.run_thread())
                .map_err(|source| DataError::NoThread {
                    index,
                    threads,
                    source,
                })?;
            pipeline.threads.push(thread);
        }
        Ok(pipeline)
    }

    /// Blocks until the next batch is ready. The first error is returned instead of its batch and
    /// closes the pipeline. Returns `None` after the last batch or an error.
    ///
    /// # Errors
    /// If the batch can't be prepared. [`DataError::Interrupted`] leaves the pipeline open.
    pub fn next(&self) -> Option<Result<B, DataError>> {
        let started = Instant::now();
        let mut queue = self.shared.lock();
        loop {
            if let Some(result) = queue.take_front() {
                self.shared.has_capacity.notify_all();
                return Some(result);
            }
            if queue.closed && queue.slots.is_empty() {
                return None;
            }
            // Streamed data can be delayed indefinitely, so that wait is interruptible.
            let Some((stream, _)) = self.shared.maker.stream() else {
                queue = wait(&self.shared.ready, queue);
                continue;
            };
            if let Err(reason) = stream.check_wait(started.elapsed()) {
                return Some(Err(DataError::Interrupted(reason)));
            }
            let waited = self.shared.ready.wait_timeout(queue, WAIT_CHECK_INTERVAL);
            (queue, _) = waited.unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// The time that the threads together need per training batch, even if nobody waits for them.
    #[must_use]
    pub fn time_per_batch(&self) -> Duration {
        let parallel_batches = self.threads.len().min(self.shared.depth) as u64;
        Duration::from_nanos(self.shared.build_ns.load(Ordering::Relaxed) / parallel_batches)
    }

    /// Calls `visit` with the next batch if that is ready, and leaves it in the queue.
    pub fn peek(&self, visit: impl FnOnce(&B)) {
        if let Some(Some(Ok(batch))) = self.shared.lock().slots.front() {
            visit(batch);
        }
    }
}

impl<B> Drop for Pipeline<B> {
    fn drop(&mut self) {
        self.shared.stopped.store(true, Ordering::Relaxed);
        self.shared.lock().closed = true;
        self.shared.has_capacity.notify_all();
        if self.shared.maker.stream().is_some() {
            // A thread may be waiting for a store that is unavailable, so it is left to end by
            // itself. Dropping the requests releases their blocks.
            self.shared.lock().requests = Box::new(std::iter::empty());
            return;
        }
        for thread in self.threads.drain(..) {
            // An uncaught panic has already been printed to stderr, and `drop` cannot report it.
            let _ = thread.join();
        }
    }
}

impl<B> Shared<B> {
    /// Ignores poisoning: nothing can panic while the queue is inconsistent.
    fn lock(&self) -> MutexGuard<'_, Queue<B>> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn run_thread(&self) {
        while let Some(Claim {
            sequence,
            request,
            buffers,
        }) = self.claim()
        {
            let started = Instant::now();
            let build = || self.maker.make(request.clone(), buffers, &self.stopped);
            let result = catch_unwind(AssertUnwindSafe(build)).unwrap_or_else(|panic| {
                let doing = format!("preparing {request:?}");
                Err(DataError::panicked(&doing, &panic_message(&*panic)))
            });
            if request.split == Split::Train {
                let build_ns = started.elapsed().as_nanos() as u64;
                self.build_ns.store(build_ns, Ordering::Relaxed);
            }
            self.lock().deliver(sequence, result);
            self.ready.notify_all();
        }
    }

    /// Waits for a free slot and claims the next request. Returns `None` once the queue is closed.
    fn claim(&self) -> Option<Claim> {
        let mut queue = self.lock();
        while !queue.closed && queue.slots.len() >= self.depth {
            queue = wait(&self.has_capacity, queue);
        }
        if queue.closed {
            return None;
        }
        let claim = queue.claim();
        if claim.is_none() {
            // The queue has just been closed. Wake the other threads and the consumer.
            self.has_capacity.notify_all();
            self.ready.notify_all();
        }
        claim
    }
}

impl<B> Queue<B> {
    fn claim(&mut self) -> Option<Claim> {
        let requests = &mut self.requests;
        match catch_unwind(AssertUnwindSafe(|| requests.next())) {
            Ok(Some(request)) => {
                let sequence = self.consumed + self.slots.len() as u64;
                self.slots.push_back(None);
                let buffers = self.free_buffers.pop().unwrap_or_default();
                Some(Claim {
                    sequence,
                    request,
                    buffers,
                })
            }
            Ok(None) => {
                self.closed = true;
                None
            }
            Err(panic) => {
                let error =
                    DataError::panicked("scheduling the next batch", &panic_message(&*panic));
                self.slots.push_back(Some(Err(error)));
                self.closed = true;
                None
            }
        }
    }

    fn deliver(&mut self, sequence: u64, result: Result<B, DataError>) {
        // An error clears the slots, so batches that were still in flight are dropped.
        let slot = sequence
            .checked_sub(self.consumed)
            .and_then(|index| self.slots.get_mut(index as usize));
        if let Some(slot) = slot {
            *slot = Some(result);
        }
    }

    /// Removes the front batch if it is ready.
    fn take_front(&mut self) -> Option<Result<B, DataError>> {
        // The first `?` returns if there is no slot, the second if its batch is still being built.
        let result = self.slots.front_mut()?.take()?;
        self.slots.pop_front();
        self.consumed += 1;
        if result.is_err() {
            self.slots.clear();
            self.closed = true;
        }
        Some(result)
    }
}

fn wait<'a, B>(condition: &Condvar, queue: MutexGuard<'a, Queue<B>>) -> MutexGuard<'a, Queue<B>> {
    condition
        .wait(queue)
        .unwrap_or_else(PoisonError::into_inner)
}
