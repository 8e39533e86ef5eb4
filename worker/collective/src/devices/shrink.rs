//! After a loss, survivors derive their communicator from the broken one, without a new rendezvous.
//!
//! They decide each step of that over the ring, so that all shrink or all fall back to a new one.

use std::sync::{Arc, Mutex};
use std::time::Instant;

use convoy_common::order::mix;

use super::driver::Device;
use super::nccl::{Communicator, Progress};
use super::pump::in_time;
use super::watchdog::Watchdog;
use super::{JOIN_POLL_PERIOD, Limits, sum_over};
use crate::collective::Collective;
use crate::error::CollectiveError;
use crate::ring::{Identity, TcpRing};

/// A shrink gets this fraction of [`Limits::connect`], which leaves time for a new communicator.
const TIMEOUT_DIVISOR: u32 = 10;

/// Where a broken group leaves the communicator of one GPU for the next group.
pub(super) type RevokedSlot = Mutex<Option<Revoked>>;

/// The communicator of a broken group, whose collectives have ended.
pub(super) struct Revoked {
    pub(super) communicator: Communicator,
    pub(super) device: Arc<Device>,
    /// This member in that group.
    pub(super) member: Identity,
}

impl Revoked {
    pub(super) fn abort(self, limits: &Limits) {
        let _bounded = Watchdog::watch(&self.device, limits);
        drop(self.communicator);
    }
}

/// The communicator of the ring's members, or none on all of them.
pub(super) fn try_shrink(
    parent: Option<&Revoked>,
    ring: &TcpRing,
    limits: &Limits,
) -> Result<Option<Communicator>, CollectiveError> {
    let (Some(mut excluded), Some(parent)) = (excluded_ranks(parent, ring)?, parent) else {
        return Ok(None);
    };
    let (parent, began) = (&parent.communicator, Instant::now());
    let mut state = parent.shrink(&mut excluded);
    loop {
        let progress = state.and_then(|()| parent.progress());
        if let Err(error) = &progress {
            tracing::warn!(%error, "the communicator can't be shrunk, so a new one is made");
        }
        // A member that failed must not leave the others waiting for it inside NCCL.
        let own = [progress.is_err(), matches!(progress, Ok(Progress::Pending))];
        let all = sum_over(ring, own.map(i64::from).into())?;
        let (failed, pending) = (all[0], all[1]);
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
        state = in_time(&"the shrink", began, limits.connect / TIMEOUT_DIVISOR);
    }
}

/// The parent's ranks that are gone. None unless there are some, all members have the same parent,
/// and their order is unchanged, as NCCL keeps it.
fn excluded_ranks(
    parent: Option<&Revoked>,
    ring: &TcpRing,
) -> Result<Option<Vec<i32>>, CollectiveError> {
    let mut table = vec![[0; 2]; ring.world() as usize];
    if let Some(Revoked { member, .. }) = parent {
        let group = mix(mix(member.attempt.term) ^ member.attempt.counter) | 1;
        table[ring.rank().0 as usize] = [group.cast_signed(), member.rank.0.into()];
    }
    let table = sum_over(ring, table.into_flattened())?;
    let (table, _) = table.as_chunks();
    let fits = table.is_sorted_by(|[group, rank], [next_group, next_rank]| {
        group == next_group && rank < next_rank
    });
    let is_gone = |rank: &i32| {
        table
            .binary_search_by_key(&i64::from(*rank), |[_, rank]| *rank)
            .is_err()
    };
    let world = parent.map_or(0, |parent| parent.member.world.cast_signed());
    let excluded = Vec::from_iter((0..world).filter(is_gone));
    Ok((fits && !excluded.is_empty()).then_some(excluded))
}
