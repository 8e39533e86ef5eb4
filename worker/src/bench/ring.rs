//! Connects the member processes of a benchmark into a TCP ring.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, ensure};
use convoy_access::ClusterKey;
use convoy_collective::{AbortHandle, Identity, Peer, Peers, RingListener, TcpRing, verify};
use convoy_common::ids::{Attempt, Incarnation, JobId, Rank};
use convoy_runtime::json_lines;
use serde::Deserialize;
use serde_json::json;

use super::arguments::MemberArguments;

/// The message that `convoy bench` sends to every member before the first request.
#[derive(Debug, Deserialize)]
struct Addresses {
    /// Where each rank listens.
    peers: Vec<String>,
}

/// How long to wait for the other members. They start together, but each must first load libtorch.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);

/// Prints this member's address, reads those of its peers and builds the ring. Returns `None` if
/// standard input closes first.
pub(super) fn join(member: &MemberArguments) -> anyhow::Result<Option<TcpRing>> {
    let listener = RingListener::bind(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))?;
    if member.tls {
        // This fixed key is no secret, which is fine: the links stay on loopback and carry no user
        // data.
        listener.ring_key().set(ClusterKey::derive(b"bench"));
    }
    json_lines::send(&json!({ "listening": listener.local_addr().to_string() }))?;
    let Some(Addresses { peers }) = json_lines::receive()? else {
        return Ok(None);
    };
    let MemberArguments { rank, world, .. } = *member;
    ensure!(
        peers.len() as u64 == u64::from(world) && rank < world,
        "expected one peer address per rank, and a rank below the world size (addresses: {}, rank: {rank}, world size: {world})",
        peers.len()
    );
    let peer = |Rank(rank)| -> anyhow::Result<Peer> {
        let address = &peers[rank as usize];
        Ok(Peer {
            rank: Rank(rank),
            address: address
                .parse()
                .with_context(|| format!("{address} is not a valid IP address and port"))?,
            incarnation: incarnation(rank),
            is_encrypted: member.tls,
        })
    };
    let identity = Identity {
        job: JobId::try_from("bench".to_owned())?,
        attempt: Attempt {
            term: 1,
            counter: 1,
        },
        rank: Rank(rank),
        world,
        incarnation: incarnation(rank),
    };
    let peers = Peers::find(&identity, !member.ring_only, peer)?;
    let ring = TcpRing::connect(
        &listener,
        identity,
        &peers,
        JOIN_TIMEOUT,
        AbortHandle::new(),
    )?;
    verify(&ring, 1)?;
    Ok(Some(ring))
}

/// A made-up incarnation (the id of a worker's process) that every member can derive from the rank
/// alone.
fn incarnation(rank: u32) -> Incarnation {
    Incarnation(u64::from(rank) + 1)
}
