//! TLS 1.3 on a non-blocking connection between two workers.
//!
//! **Invariant:** the caller's poll loop need not know about TLS buffers. Bytes count as sent only
//! once the kernel has accepted all their records, and a receive returns `WouldBlock` only if
//! nothing is left to decrypt.

use std::io::{self, BufReader, IoSlice, Read, Write};
use std::net::TcpStream;

use convoy_access::tls::KeyedTls;
use convoy_access::{ClusterKey, Role};
use rustix::event::PollFlags;
use rustix::net::{SendAncillaryBuffer, SendFlags, sendmsg};
use rustls::Connection;

use super::frame::{Frame, Hello};
use super::link::{closed_error, try_io};
use super::member::{Identity, Peer};

/// The most that one call encrypts or decrypts: few system calls, and still within the L2 cache.
const CHUNK_BYTES: usize = 128 << 10;

/// The TLS state of one link.
#[derive(Debug)]
pub(super) struct TlsSession {
    connection: Connection,
    /// Buffered, since rustls reads as little as 4 KiB at a time.
    socket: BufReader<TcpStream>,
    /// Plaintext bytes that are encrypted, but whose records are not all written yet.
    pending_bytes: usize,
}

impl TlsSession {
    /// Starts TLS between this member (`own`) and `peer`. The TLS key is derived from the cluster
    /// key, both members' identities and the attempt that forms the ring, so that a man in the
    /// middle can't swap two connections of a job.
    pub(super) fn new(
        stream: &TcpStream,
        key: &ClusterKey,
        role: Role,
        own: &Identity,
        peer: Peer,
    ) -> io::Result<Self> {
        let other = Identity {
            rank: peer.rank,
            incarnation: peer.incarnation,
            ..own.clone()
        };
        let (dialer, listener) = match role {
            Role::Dialer => (own, &other),
            Role::Listener => (&other, own),
        };
        // This hello is never sent. Both ends encode the same one as input to the key derivation.
        let purpose = Frame::Hello(Hello {
            sender: dialer.clone(),
            to: listener.rank,
            to_incarnation: listener.incarnation,
            nonce: None,
        });
        let mut connection = KeyedTls::new(key, &purpose.encode())?.start(role)?;
        connection.set_buffer_limit(Some(CHUNK_BYTES));
        Ok(Self {
            connection,
            socket: BufReader::with_capacity(CHUNK_BYTES, stream.try_clone()?),
            pending_bytes: 0,
        })
    }

    /// Advances the handshake. Returns the event that it waits for, or `None` once it is complete.
    pub(super) fn handshake(&mut self) -> io::Result<Option<PollFlags>> {
        loop {
            if try_io(|| self.write_records(SendFlags::empty()))?.is_none() {
                return Ok(Some(PollFlags::OUT));
            }
            if !self.connection.is_handshaking() {
                return Ok(None);
            }
            if try_io(|| self.read_records())?.is_none() {
                return Ok(Some(PollFlags::IN));
            }
        }
    }

    /// Returns how many of `bytes` were sent. After `WouldBlock`, the next call must begin with the
    /// same bytes, since they are already encrypted.
    pub(super) fn send(&mut self, bytes: &[u8], flags: SendFlags) -> io::Result<usize> {
        if self.pending_bytes == 0 {
            self.pending_bytes = self.connection.writer().write(bytes)?;
        }
        assert!(self.pending_bytes <= bytes.len(), "a send was not repeated");
        self.write_records(flags)?;
        Ok(std::mem::take(&mut self.pending_bytes))
    }

    /// Like a read from the socket. Yields only bytes of records whose tag was verified.
    pub(super) fn receive(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let (wanted, mut received) = (bytes.len().min(CHUNK_BYTES), 0);
        while received < wanted {
            let read = try_io(|| self.connection.reader().read(&mut bytes[received..wanted]))?;
            // `None` means that no decrypted bytes are left, so more records must be read. If the
            // socket would block, return that error only if nothing has been received yet.
            match read {
                Some(0) => return Err(closed_error()),
                Some(count) => received += count,
                None if received == 0 => self.read_records()?,
                None if try_io(|| self.read_records())?.is_none() => break,
                None => {}
            }
        }
        Ok(received)
    }

    fn write_records(&mut self, flags: SendFlags) -> io::Result<()> {
        let mut socket = FlaggedWriter(self.socket.get_ref(), flags | SendFlags::NOSIGNAL);
        while self.connection.wants_write() {
            self.connection.write_tls(&mut socket)?;
        }
        Ok(())
    }

    fn read_records(&mut self) -> io::Result<()> {
        if self.connection.read_tls(&mut self.socket)? == 0 {
            return Err(closed_error());
        }
        let processed = self.connection.process_new_packets();
        processed.map(drop).map_err(|error| {
            let reason = format!(
                "received invalid TLS records, which may have been changed in transit ({error})"
            );
            io::Error::new(io::ErrorKind::InvalidData, reason)
        })
    }
}

/// Writes to a socket with the flags of `send(2)`.
struct FlaggedWriter<'a>(&'a TcpStream, SendFlags);

impl Write for FlaggedWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let mut control = SendAncillaryBuffer::default();
        Ok(sendmsg(self.0, slices, &mut control, self.1)?)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests;
