//! Non-blocking TCP connects and writes, used while a ring is being formed.

use std::io::{self, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use rustix::net::{AddressFamily, SocketFlags, SocketType, connect, socket_with};

/// A connect that takes longer than this is abandoned and retried.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) enum ConnectState {
    Connected(TcpStream),
    InProgress(TcpStream),
}

/// Starts connecting. The socket becomes writable when the connect succeeds or fails.
pub(super) fn start_connect(address: SocketAddr) -> io::Result<TcpStream> {
    let family = if address.is_ipv4() {
        AddressFamily::INET
    } else {
        AddressFamily::INET6
    };
    let socket = socket_with(
        family,
        SocketType::STREAM,
        SocketFlags::NONBLOCK | SocketFlags::CLOEXEC,
        None,
    )?;
    match connect(&socket, &address) {
        Ok(()) | Err(rustix::io::Errno::INPROGRESS) => {}
        Err(error) => return Err(error.into()),
    }
    let stream = TcpStream::from(socket);
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Checks whether the connect has completed.
pub(super) fn poll_connect(stream: TcpStream) -> io::Result<ConnectState> {
    if let Some(error) = stream.take_error()? {
        return Err(error);
    }
    match stream.peer_addr() {
        // A socket that connects to an unused local port can connect to itself (TCP simultaneous
        // open).
        Ok(peer) if stream.local_addr().is_ok_and(|local| local == peer) => {
            Err(io::Error::other("nothing is listening there"))
        }
        Ok(_) => Ok(ConnectState::Connected(stream)),
        Err(_) => Ok(ConnectState::InProgress(stream)),
    }
}

/// Writes from offset `sent` without blocking. Returns true once everything is written.
pub(super) fn try_write(
    stream: &mut TcpStream,
    bytes: &[u8],
    sent: &mut usize,
) -> io::Result<bool> {
    while *sent < bytes.len() {
        match stream.write(&bytes[*sent..]) {
            Ok(count) => *sent += count,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(true)
}
