//! Transfers the parts of a large file over several connections, since a single connection to a
//! bucket gets less than 100 MB/s.

use std::collections::VecDeque;
use std::ops::Range;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, ScopedJoinHandle};
use std::time::Duration;

use crate::StoreError;

/// Enough for a link of 10 Gbit/s.
pub const MAX_CONNECTIONS: usize = 16;

/// The size of a part. Each is held in memory, and a broken connection loses at most one.
pub(crate) const PART_BYTES: u64 = if cfg!(test) { 4 } else { 8 << 20 };

/// How long a multipart transfer waits for a store that has stopped responding midway. It is long,
/// because giving up discards the parts already transferred.
pub(crate) const OUTAGE_TIME_LIMIT: Duration = Duration::from_mins(10);

/// Lets one thread stop the transfers of others. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct Cancellation(Arc<AtomicBool>);

impl Cancellation {
    pub fn cancel(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    #[must_use]
    pub fn is_cancelled(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// Reserves capacity for `additional` bytes, if there is that much memory.
///
/// Large requests are rounded up to just over 32 MiB. glibc keeps freed buffers up to that size in
/// each thread's arena, which adds up to hundreds of MB. It returns larger ones to the system, and
/// their unused pages cost nothing.
pub(crate) fn reserve(buffer: &mut Vec<u8>, additional: u64) {
    const MIN_LARGE_BYTES: u64 = 6 << 20;
    const MAX_RETAINED_BYTES: u64 = 32 << 20;
    let mut capacity = additional;
    if additional >= MIN_LARGE_BYTES {
        capacity = capacity.max(MAX_RETAINED_BYTES + 1);
    }
    let _ = buffer.try_reserve_exact(capacity as usize);
}

/// Divides `range` into parts of `part_bytes`. The last may be shorter.
pub(crate) fn split(range: Range<u64>, part_bytes: u64) -> impl Iterator<Item = Range<u64>> {
    let end = range.end;
    let starts = range.step_by(part_bytes as usize);
    starts.map(move |start| start..end.min(start.saturating_add(part_bytes)))
}

/// Calls `transfer` for up to `connections` parts at once, and `consume` for the results in order.
/// After an error, the [`Cancellation`] that `transfer` gets tells the other parts to stop.
pub(crate) fn transfer_in_order<Part: Send, Output: Send>(
    connections: usize,
    mut parts: impl Iterator<Item = Result<Part, StoreError>>,
    transfer: impl Fn(Part, &Cancellation) -> Result<Output, StoreError> + Sync,
    mut consume: impl FnMut(Output) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let (transfer, failure) = (&transfer, &Cancellation::default());
    let mut finish = |thread: ScopedJoinHandle<'_, Result<Output, StoreError>>| {
        consume(thread.join().unwrap_or_else(|panic| resume_unwind(panic))?)
    };
    thread::scope(|scope| {
        // One thread per part, oldest first. Joining only the oldest keeps the results in order.
        let mut in_flight = VecDeque::new();
        let started = parts.try_for_each(|part| {
            let part = part?;
            if in_flight.len() >= connections
                && let Some(oldest) = in_flight.pop_front()
            {
                finish(oldest)?;
            }
            in_flight.push_back(scope.spawn(move || transfer(part, failure)));
            Ok(())
        });
        let finished = started.and_then(|()| in_flight.into_iter().try_for_each(&mut finish));
        // Cancel before the scope ends, because it waits for the threads that still run.
        finished.inspect_err(|_| failure.cancel())
    })
}
