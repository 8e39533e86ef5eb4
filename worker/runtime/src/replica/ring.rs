//! Connects a worker to its two neighbours in the TCP ring of a group.

use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use convoy_collective::{
    AbortHandle, CollectiveError, Failure, Identity, Peer, RingListener, TcpRing, verify,
};
use convoy_common::ids::Attempt;
use convoy_membership::Member;

/// All members start connecting at the same time, on a thread with no other work, so one that takes
/// longer is unreachable.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Connects the ring and verifies it with a test reduction. First waits for any other ring that is
/// being connected, which the caller must have aborted.
pub(super) fn connect_ring(
    shared_listener: &Mutex<RingListener>,
    attempt: Attempt,
    members: &[Member],
    own_index: usize,
    abort: &AbortHandle,
) -> Result<TcpRing, CollectiveError> {
    let (identity, next, previous) = neighbours(attempt, members, own_index)?;
    let listener = shared_listener
        .lock()
        .unwrap_or_else(PoisonError::into_inner);
    let abort = abort.clone();
    let ring = TcpRing::connect(&listener, identity, next, previous, JOIN_TIMEOUT, abort)?;
    drop(listener);
    verify(&ring, 0)?;
    Ok(ring)
}

/// Returns this worker's identity, its next peer and its previous peer.
fn neighbours(
    attempt: Attempt,
    members: &[Member],
    own_index: usize,
) -> Result<(Identity, Peer, Peer), CollectiveError> {
    let world_size = members.len();
    let me = members
        .get(own_index)
        .ok_or_else(|| invalid(format!("member {own_index} of a group of {world_size}")))?;
    let identity = Identity {
        job: me.worker.job.clone(),
        attempt,
        rank: me.rank,
        world: u32::try_from(world_size).unwrap_or(u32::MAX),
        incarnation: me.worker.incarnation,
    };
    let next = peer(&members[(own_index + 1) % world_size])?;
    let previous = peer(&members[(own_index + world_size - 1) % world_size])?;
    Ok((identity, next, previous))
}

fn peer(member: &Member) -> Result<Peer, CollectiveError> {
    let address: SocketAddr = member.data_address.parse().map_err(|_| {
        invalid(format!(
            "rank {} listens at {:?}, which is not a valid address and port",
            member.rank, member.data_address
        ))
    })?;
    Ok(Peer {
        rank: member.rank,
        address,
        incarnation: member.worker.incarnation,
    })
}

fn invalid(reason: String) -> CollectiveError {
    Failure::InvalidRing { reason }.into()
}
