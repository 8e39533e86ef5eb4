//! A rendezvous connection between the nodes of an allocation: one JSON message each way, over TLS
//! in which both ends prove the cluster key.

use std::io;
use std::net::IpAddr;

use convoy_access::tls::{KeyedStream, KeyedTls};
use convoy_access::{ClusterKey, Role};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Increment the digit when the message format changes.
const MAGIC: &[u8; 8] = b"convoyR3";

/// Enough for all GPU identifiers of a node, or for a long error.
const MAX_MESSAGE_BYTES: u32 = 64 << 10;

#[derive(Debug, thiserror::Error)]
pub(super) enum ChannelError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(
        "another program or version of Convoy answers there: choose another port in --rdzv-endpoint"
    )]
    ProtocolMismatch,
    #[error("it has another secret: give all nodes the same file as --cluster-key")]
    WrongKey,
    #[error("its message is malformed, so install the same version on all nodes: {0}")]
    Malformed(#[from] serde_json::Error),
}

pub(super) struct Channel(KeyedStream);

impl Channel {
    pub(super) async fn open(
        mut stream: TcpStream,
        key: ClusterKey,
        role: Role,
    ) -> Result<Self, ChannelError> {
        stream.set_nodelay(true)?;
        // Before TLS, so that another version is not taken for another key.
        stream.write_all(MAGIC).await?;
        let mut magic = [0; MAGIC.len()];
        stream.read_exact(&mut magic).await?;
        if magic != *MAGIC {
            return Err(ChannelError::ProtocolMismatch);
        }
        match KeyedTls::new(&key, MAGIC)?.handshake(stream, role).await {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => Err(ChannelError::WrongKey),
            result => Ok(Self(result?)),
        }
    }

    fn socket(&self) -> &TcpStream {
        self.0.get_ref().0
    }

    /// The address of this end.
    pub(super) fn local_ip(&self) -> io::Result<IpAddr> {
        Ok(self.socket().local_addr()?.ip().to_canonical())
    }

    /// Whether the peer has stopped waiting for a response. Call only after receiving its message.
    pub(super) fn is_closed(&self) -> bool {
        // A waiting peer sends nothing more, so the read would block.
        let read = self.socket().try_read(&mut [0]);
        let is_waiting = read.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock);
        !is_waiting
    }

    pub(super) async fn send(&mut self, message: &impl Serialize) -> Result<(), ChannelError> {
        let body = serde_json::to_vec(message)?;
        let length = u32::try_from(body.len()).unwrap_or(u32::MAX).to_be_bytes();
        self.0.write_all(&[&length[..], &body].concat()).await?;
        Ok(self.0.flush().await?)
    }

    pub(super) async fn receive<T: DeserializeOwned>(&mut self) -> Result<T, ChannelError> {
        let length = self.0.read_u32().await?;
        if length > MAX_MESSAGE_BYTES {
            return Err(ChannelError::ProtocolMismatch);
        }
        let mut body = vec![0; length as usize];
        self.0.read_exact(&mut body).await?;
        Ok(serde_json::from_slice(&body)?)
    }
}
