//! Connects a worker to its peers in the TCP ring over which a group of workers runs all-reduces.

use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use convoy_collective::{
    AbortHandle, CollectiveError, Failure, Identity, Peer, Peers, RingListener, TcpRing, verify,
};
use convoy_common::ids::Attempt;
use convoy_membership::{Member, MemberList};

/// A peer that takes longer to connect counts as unreachable. This can be short, since all workers
/// start connecting at the same time, on a thread with no other work.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Connects the ring and verifies it with a test reduction. First waits for any other ring that is
/// being connected, which the caller must have aborted.
pub(super) fn connect_ring(
    shared_listener: &Mutex<RingListener>,
    attempt: Attempt,
    members: &MemberList,
    own_index: usize,
    abort: &AbortHandle,
) -> Result<TcpRing, CollectiveError> {
    let (identity, peers) = locate(attempt, members, own_index)?;
    let listener = shared_listener
        .lock()
        .unwrap_or_else(PoisonError::into_inner);
    let abort = abort.clone();
    let ring = TcpRing::connect(&listener, identity, &peers, JOIN_TIMEOUT, abort)?;
    drop(listener);
    verify(&ring, 0)?;
    Ok(ring)
}

/// Returns the identity of the listed member at `own_index`, and its peers.
fn locate(
    attempt: Attempt,
    members: &MemberList,
    own_index: usize,
) -> Result<(Identity, Peers), CollectiveError> {
    let (listed, world) = (&members.listed, members.world_size);
    let me = listed.get(own_index).ok_or_else(|| {
        invalid(format!(
            "worker index {own_index} is out of range for a world size of {world}"
        ))
    })?;
    let identity = Identity {
        job: me.worker.job.clone(),
        attempt,
        rank: me.rank,
        world,
        incarnation: me.worker.incarnation,
    };
    let peers = Peers::find(&identity, members.has_shortcuts, |rank| {
        let member = listed.iter().find(|member| member.rank == rank);
        let member = member.ok_or_else(|| {
            invalid(format!(
                "rank {rank} of {world} is not listed among the workers"
            ))
        })?;
        peer(member, members.encrypts_link_to(member.worker.worker))
    })?;
    Ok((identity, peers))
}

fn peer(member: &Member, is_encrypted: bool) -> Result<Peer, CollectiveError> {
    let address: SocketAddr = member.data_address.parse().map_err(|_| {
        invalid(format!(
            "rank {} has the address {:?}, but an IP address and port are required, such as \
             10.0.0.7:7500",
            member.rank, member.data_address
        ))
    })?;
    Ok(Peer {
        rank: member.rank,
        address,
        incarnation: member.worker.incarnation,
        is_encrypted,
    })
}

fn invalid(reason: String) -> CollectiveError {
    Failure::InvalidRing { reason }.into()
}
