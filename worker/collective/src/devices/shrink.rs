//! After a worker is lost, the survivors *shrink* the broken NCCL communicator (the *parent*): they
//! derive one without the lost ranks from it, which avoids a new rendezvous.
//!
//! They agree on each step over the TCP ring, so that either all shrink or all create a new
//! communicator.

use std::sync::{Arc, Mutex};
use std::time::Instant;

use convoy_common::order::mix;

use super::connect::JOIN_POLL_PERIOD;
use super::driver::Device;
use super::nccl::{Communicator, Progress};
use super::progress_thread::check_timeout;
use super::watchdog::Watchdog;
use super::{GpuTimeouts, ring_sum};
use crate::collective::Collective;
use crate::error::CollectiveError;
use crate::ring::{Identity, TcpRing};

/// A shrink times out after [`GpuTimeouts::connect`] divided by this, which leaves time to create a
/// new communicator.
const TIMEOUT_DIVISOR: u32 = 10;

/// Where a broken group leaves the communicator of one GPU for the next group.
pub(super) type RevokedSlot = Mutex<Option<RevokedCommunicator>>;

/// The communicator of a broken group. Its operations have been cancelled (*revoked*), but it can
/// still be shrunk.
pub(super) struct RevokedCommunicator {
    pub(super) communicator: Communicator,
    pub(super) device: Arc<Device>,
    /// This worker's identity in the broken group.
    pub(super) identity: Identity,
}

impl RevokedCommunicator {
    pub(super) fn abort(self, timeouts: &GpuTimeouts) {
        let _watchdog = Watchdog::watch(&self.device, timeouts);
        drop(self.communicator);
    }
}

/// Shrinks `parent` to the ring's members. If any rank can't, all ranks return `None`.
pub(super) fn try_shrink(
    parent: Option<&RevokedCommunicator>,
    ring: &TcpRing,
    timeouts: &GpuTimeouts,
) -> Result<Option<Communicator>, CollectiveError> {
    // `excluded_ranks` is a collective operation, so it must run even on a rank without a parent.
    let (Some(mut excluded), Some(parent)) = (excluded_ranks(parent, ring)?, parent) else {
        return Ok(None);
    };
    let (parent, started) = (&parent.communicator, Instant::now());
    // `status` holds a local failure: first that of starting the shrink, later a timeout.
    let mut status = parent.shrink(&mut excluded);
    loop {
        let progress = status.and_then(|()| parent.progress());
        if let Err(error) = &progress {
            tracing::warn!(%error, "the NCCL communicator can't be shrunk, so a new one is created");
        }
        // Count the members that have failed and those that are still shrinking. All then take the
        // same branch, and one that failed can't leave the others waiting for it inside NCCL.
        let local_flags = [progress.is_err(), matches!(progress, Ok(Progress::Pending))];
        let totals = ring_sum(ring, local_flags.map(i64::from).into())?;
        let (failed, pending) = (totals[0], totals[1]);
        if failed > 0 {
            return Ok(None);
        }
        if pending == 0 {
            tracing::info!(?excluded, "the communicator was shrunk");
            return Ok(Some(
                parent
                    .take_child()
                    .expect("NCCL stores the child before it reports success"),
            ));
        }
        std::thread::sleep(JOIN_POLL_PERIOD);
        status = check_timeout(
            &"shrinking the NCCL group",
            started,
            timeouts.connect / TIMEOUT_DIVISOR,
        );
    }
}

/// The parent's ranks that are not in the new ring. `None` if there are none, if the members have
/// different parents, or if their order changed (a shrink preserves it).
fn excluded_ranks(
    parent: Option<&RevokedCommunicator>,
    ring: &TcpRing,
) -> Result<Option<Vec<i32>>, CollectiveError> {
    // An all-gather: each rank fills its own row with its parent group's id and its old rank.
    let mut table = vec![[0; 2]; ring.world() as usize];
    if let Some(RevokedCommunicator { identity, .. }) = parent {
        // The id is never 0, which stands for a rank without a parent.
        let group = mix(mix(identity.attempt.term) ^ identity.attempt.counter) | 1;
        table[ring.rank().0 as usize] = [group.cast_signed(), identity.rank.0.into()];
    }
    let table = ring_sum(ring, table.into_flattened())?;
    let (table, _) = table.as_chunks();
    // All members must come from the same parent, and keep their relative order.
    let is_shrinkable = table.is_sorted_by(|[group, rank], [next_group, next_rank]| {
        group == next_group && rank < next_rank
    });
    let is_gone = |rank: &i32| {
        table
            .binary_search_by_key(&i64::from(*rank), |[_, old_rank]| *old_rank)
            .is_err()
    };
    let old_world_size = parent.map_or(0, |parent| parent.identity.world.cast_signed());
    let excluded = Vec::from_iter((0..old_world_size).filter(is_gone));
    Ok((is_shrinkable && !excluded.is_empty()).then_some(excluded))
}
