//! A non-blocking TCP connection to a peer, after the ring's handshake. It may use TLS.

use std::cell::RefCell;
use std::fmt;
use std::io;
use std::net::TcpStream;
use std::os::fd::{AsFd, BorrowedFd};

use rustix::event::PollFlags;
use rustix::net::{RecvFlags, SendFlags, recv, send, sockopt};

use super::member::Peer;
use super::tls::TlsSession;
use crate::error::{CollectiveError, Failure};

/// Large enough to keep data flowing while the next rank is reducing. Linux doubles the value and
/// caps it at `net.core.wmem_max`.
const SEND_BUFFER_BYTES: usize = 1 << 20;

/// A connected, non-blocking socket and its peer.
#[derive(Debug)]
pub(super) struct Link {
    stream: TcpStream,
    peer: Peer,
    /// In a `RefCell`, because one link may be borrowed for sending and for receiving at once.
    tls: Option<RefCell<TlsSession>>,
}

impl Link {
    /// Takes over the socket of a finished handshake. Calls `start_tls` if `peer` asks for TLS.
    pub(super) fn new(
        stream: TcpStream,
        peer: Peer,
        start_tls: impl FnOnce(&TcpStream) -> io::Result<TlsSession>,
    ) -> Result<Self, CollectiveError> {
        let prepare = || {
            stream.set_nonblocking(true)?;
            stream.set_nodelay(true)?;
            sockopt::set_socket_send_buffer_size(&stream, SEND_BUFFER_BYTES)?;
            peer.is_encrypted.then(|| start_tls(&stream)).transpose()
        };
        let tls = prepare().map_err(|source: io::Error| {
            let Peer { rank, address, .. } = peer;
            let operation = format!("set up the connection with rank {rank} at {address}");
            CollectiveError::system(operation, source)
        })?;
        let tls = tls.map(RefCell::new);
        Ok(Self { stream, peer, tls })
    }

    /// Advances the TLS handshake. Returns the event that it waits for, or `None` once the link is
    /// ready.
    pub(super) fn handshake(&self) -> Result<Option<PollFlags>, CollectiveError> {
        let Some(tls) = &self.tls else {
            return Ok(None);
        };
        let awaited = tls.borrow_mut().handshake();
        awaited.map_err(|cause| self.peer_lost(cause, "in the TLS handshake"))
    }

    pub(super) fn peer(&self) -> Peer {
        self.peer
    }

    /// Returns the number of bytes sent, or `None` if the call would block; the next call must then
    /// begin with the same bytes. `more` sets `MSG_MORE`: another send follows immediately.
    pub(super) fn send(&self, bytes: &[u8], more: bool) -> io::Result<Option<usize>> {
        let mut flags = SendFlags::NOSIGNAL | SendFlags::DONTWAIT;
        flags.set(SendFlags::MORE, more);
        try_io(|| match &self.tls {
            Some(tls) => tls.borrow_mut().send(bytes, flags),
            None => Ok(send(&self.stream, bytes, flags)?),
        })
    }

    /// Returns the number of bytes received, or `None` if the call would block. End of file is an
    /// error.
    pub(super) fn receive(&self, bytes: &mut [u8]) -> io::Result<Option<usize>> {
        let received = try_io(|| match &self.tls {
            Some(tls) => tls.borrow_mut().receive(bytes),
            None => Ok(recv(&self.stream, &mut *bytes, RecvFlags::DONTWAIT)?.1),
        })?;
        if received == Some(0) {
            Err(closed_error())
        } else {
            Ok(received)
        }
    }

    /// The error of a socket for which poll reported a hangup.
    pub(super) fn hangup_error(&self) -> io::Error {
        self.stream
            .take_error()
            .ok()
            .flatten()
            .unwrap_or_else(closed_error)
    }

    /// Builds the error for a lost connection to this peer.
    pub(super) fn peer_lost(&self, cause: io::Error, during: impl fmt::Display) -> CollectiveError {
        let Peer { rank, address, .. } = self.peer;
        Failure::PeerLost {
            rank,
            address: address.to_string(),
            during: during.to_string(),
            cause,
        }
        .into()
    }
}

impl AsFd for Link {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }
}

pub(super) fn closed_error() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "it closed the connection")
}

/// Runs `transfer`, retrying if it is interrupted. Returns `None` if it would block.
pub(super) fn try_io<T>(mut transfer: impl FnMut() -> io::Result<T>) -> io::Result<Option<T>> {
    loop {
        match transfer() {
            Ok(result) => return Ok(Some(result)),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}
