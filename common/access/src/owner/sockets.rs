//! Looks up a TCP socket in the kernel's tables, to find the Unix user who owns the client's end of
//! a loopback connection. Only sockets in this process's network namespace can be found.

use std::io;
use std::net::{IpAddr, SocketAddr};

use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink, recv, send, socket_with,
};

// The messages are those of sock_diag(7): a `nlmsghdr`, and then an `inet_diag_req_v2` or an
// `inet_diag_msg`.
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const IPPROTO_TCP: u8 = 6;
const REQUEST_BYTES: u32 = 72;
/// More than a reply without extensions.
const MAX_REPLY_BYTES: usize = 1024;
const TYPE_OFFSET: usize = 4;
const STATE_OFFSET: usize = 17;
const UID_OFFSET: usize = 80;
const INODE_OFFSET: usize = 84;

/// `ESTABLISHED`, and `FIN_WAIT1` and `FIN_WAIT2` for a client that has only stopped sending.
const CONNECTED_STATES: [u8; 3] = [1, 4, 5];

/// The addresses of a socket. IPv4 addresses in IPv6 form are converted, as the kernel does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SocketAddresses {
    local: SocketAddr,
    remote: SocketAddr,
}

impl SocketAddresses {
    pub(super) fn new(local: SocketAddr, remote: SocketAddr) -> Self {
        let canonical =
            |address: SocketAddr| SocketAddr::new(address.ip().to_canonical(), address.port());
        Self {
            local: canonical(local),
            remote: canonical(remote),
        }
    }
}

#[derive(Debug)]
pub(super) struct SocketEntry {
    state: u8,
    uid: u32,
    /// 0 if no process has the socket open.
    inode: u64,
}

impl SocketEntry {
    /// Returns the uid of the socket's owner. Fails unless the socket is open and connected: the
    /// kernel may report a closed socket as root's, and reports the listening socket in place of a
    /// connection that is gone.
    pub(super) fn owner(&self) -> io::Result<u32> {
        if self.inode == 0 || !CONNECTED_STATES.contains(&self.state) {
            return Err(io::Error::other(
                "the connection closed during the check, so a retry may succeed",
            ));
        }
        Ok(self.uid)
    }
}

/// Asks the kernel for one socket. This takes constant time, but some kernels lack the `sock_diag`
/// module, and some containers forbid the call.
pub(super) fn query_netlink(addresses: SocketAddresses) -> io::Result<SocketEntry> {
    let kernel = socket_with(
        AddressFamily::NETLINK,
        SocketType::DGRAM,
        SocketFlags::CLOEXEC,
        Some(netlink::SOCK_DIAG),
    )?;
    send(&kernel, &encode_request(addresses), SendFlags::empty())?;
    let mut reply = [0; MAX_REPLY_BYTES];
    // The reply is already queued when `send` returns, so there is no need to block.
    let (length, _) = recv(&kernel, &mut reply[..], RecvFlags::DONTWAIT)?;
    decode_reply(&reply[..length]).ok_or_else(not_found)
}

/// Searches the list of all sockets in `/proc`. This is the slower fallback for `query_netlink`.
pub(super) fn search_proc(addresses: SocketAddresses) -> io::Result<SocketEntry> {
    let mut entries = procfs::net::tcp().map_err(io::Error::other)?;
    // The second list is missing without IPv6.
    entries.extend(procfs::net::tcp6().unwrap_or_default());
    let entry = entries
        .iter()
        .find(|entry| SocketAddresses::new(entry.local_address, entry.remote_address) == addresses);
    let entry = entry.ok_or_else(not_found)?;
    Ok(SocketEntry {
        state: entry.state.to_u8(),
        uid: entry.uid,
        inode: entry.inode,
    })
}

fn encode_request(SocketAddresses { local, remote }: SocketAddresses) -> Vec<u8> {
    let family = match local {
        SocketAddr::V4(_) => AddressFamily::INET,
        SocketAddr::V6(_) => AddressFamily::INET6,
    };
    let mut request = Vec::new();
    request.extend(REQUEST_BYTES.to_ne_bytes());
    request.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    request.extend(NLM_F_REQUEST.to_ne_bytes());
    // The sequence number and the sender's port id are both zero.
    request.extend([0; 8]);
    // The two zeros request no extensions, and pad the field.
    request.extend([family.as_raw() as u8, IPPROTO_TCP, 0, 0]);
    // Match sockets in any state.
    request.extend([0xff; 4]);
    request.extend(local.port().to_be_bytes());
    request.extend(remote.port().to_be_bytes());
    request.extend(padded_octets(local.ip()));
    request.extend(padded_octets(remote.ip()));
    // Match any interface, and pass no socket cookie.
    request.extend([0; 4]);
    request.extend([0xff; 8]);
    request
}

fn padded_octets(address: IpAddr) -> [u8; 16] {
    match address {
        // An IPv4 address takes the first four bytes.
        IpAddr::V4(address) => (u128::from(address.to_bits()) << 96).to_be_bytes(),
        IpAddr::V6(address) => address.octets(),
    }
}

/// The user of the connected socket in a reply of the kernel. Exported for fuzzing.
#[must_use]
pub fn owner_in_reply(reply: &[u8]) -> Option<u32> {
    decode_reply(reply)?.owner().ok()
}

/// `None` if the reply is an error.
fn decode_reply(reply: &[u8]) -> Option<SocketEntry> {
    let number = |offset: usize| Some(u32::from_ne_bytes(*reply.get(offset..)?.first_chunk()?));
    let message_type = u16::from_ne_bytes(*reply.get(TYPE_OFFSET..)?.first_chunk()?);
    if message_type != SOCK_DIAG_BY_FAMILY {
        return None;
    }
    Some(SocketEntry {
        state: *reply.get(STATE_OFFSET)?,
        uid: number(UID_OFFSET)?,
        inode: number(INODE_OFFSET)?.into(),
    })
}

fn not_found() -> io::Error {
    io::Error::other("the kernel does not list the connection")
}
