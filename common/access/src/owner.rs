//! Authenticates a loopback connection by the Unix user who owns its other end.
//!
//! **Invariant:** a connection whose user is not known for certain is refused.

mod sockets;
#[cfg(test)]
mod tests;

use std::net::Ipv4Addr;
use std::{fs, io};

use rustix::process::geteuid;
use tokio::net::TcpStream;

use sockets::SocketAddresses;
pub use sockets::owner_in_reply;

const ROOT_UID: u32 = 0;

/// The default of `kernel.overflowuid`: the placeholder uid that the kernel reports for any user
/// who has no uid in this process's user namespace.
const DEFAULT_OVERFLOW_UID: u32 = 65_534;

/// Why a connection was refused: it comes from another user, or its user is unknown.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotOwner {
    #[error(
        "this run admits only root and the Unix user who started it (uid {owner}), but you \
         connected as uid {peer}. Connect as uid {owner}, or ask that user to start the run with \
         --cluster-key FILE and share the key"
    )]
    OtherUser { owner: u32, peer: u32 },
    #[error(
        "this run admits only root and the Unix user who started it, but cannot tell which user \
         you are: {0}. If this persists, start the run with --cluster-key FILE, or with \
         --insecure to admit all users"
    )]
    Unknown(String),
}

/// Checks that the other end of `stream` belongs to this process's user. Call it once per
/// connection, before responding, while the peer's socket is still open.
///
/// # Errors
/// If it belongs to another user, is closed or is not on this machine.
pub async fn check_owner(stream: &TcpStream) -> Result<(), NotOwner> {
    let peer = peer_uid(stream).await;
    let peer = peer.map_err(|error| NotOwner::Unknown(error.to_string()))?;
    let owner = geteuid().as_raw();
    if peer != owner {
        return Err(NotOwner::OtherUser { owner, peer });
    }
    Ok(())
}

/// Like [`check_owner`], but also admits root, because the port forwarders of WSL 2 and Kubernetes
/// run as root.
pub(crate) async fn check_owner_or_root(stream: &TcpStream) -> Result<(), NotOwner> {
    match check_owner(stream).await {
        Err(NotOwner::OtherUser { peer: ROOT_UID, .. }) => Ok(()),
        result => result,
    }
}

/// Checks, on a connection to itself, that this process can recognise its own user.
///
/// # Errors
/// If the kernel lists no sockets, or a user namespace does not map the user.
pub fn probe_owner_lookup() -> io::Result<()> {
    let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let client = std::net::TcpStream::connect(listener.local_addr()?)?;
    let addresses = SocketAddresses::new(client.local_addr()?, client.peer_addr()?);
    let uid = socket_uid(addresses)?;
    if uid != geteuid().as_raw() {
        return Err(io::Error::other(format!(
            "the kernel reports the wrong owner (uid {uid}) for this process's own socket"
        )));
    }
    Ok(())
}

async fn peer_uid(stream: &TcpStream) -> io::Result<u32> {
    // Look up the client's socket, whose local address is this connection's remote one.
    let addresses = SocketAddresses::new(stream.peer_addr()?, stream.local_addr()?);
    let uid = tokio::task::spawn_blocking(move || socket_uid(addresses)).await??;
    // Check that the connection was not reset during the lookup. Otherwise another connection could
    // have reused its addresses, and `uid` could be the owner of that connection.
    stream.peer_addr()?;
    Ok(uid)
}

fn socket_uid(addresses: SocketAddresses) -> io::Result<u32> {
    let socket = sockets::query_netlink(addresses).or_else(|_| sockets::search_proc(addresses))?;
    let uid = socket.owner()?;
    // All unmapped users share the overflow uid, so it identifies a user only if none is unmapped.
    if uid == overflow_uid() && !maps_all_users(&fs::read_to_string("/proc/self/uid_map")?) {
        return Err(io::Error::other(format!(
            "all users outside this user namespace appear as uid {uid}"
        )));
    }
    Ok(uid)
}

fn overflow_uid() -> u32 {
    let text = fs::read_to_string("/proc/sys/kernel/overflowuid").unwrap_or_default();
    text.trim().parse().unwrap_or(DEFAULT_OVERFLOW_UID)
}

/// Whether a user namespace maps every possible uid. Each line of its `uid_map` ends with the
/// length of a mapped range (see user_namespaces(7)), so the lengths must add up to `u32::MAX`.
#[must_use]
pub fn maps_all_users(uid_map: &str) -> bool {
    let length = |line: &str| line.split_whitespace().last()?.parse::<u32>().ok();
    uid_map
        .lines()
        .filter_map(length)
        .map(u64::from)
        .sum::<u64>()
        == u64::from(u32::MAX)
}
