//! A rendezvous connection between the nodes of an allocation: one JSON message each way,
//! authenticated by the cluster key. A message is verified before it is parsed, and never contains
//! a secret.

use std::io;
use std::net::IpAddr;

use convoy_access::{ClusterKey, NONCE_BYTES, Nonce, PROOF_BYTES, Proof, Role};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Increment the digit when the message format changes.
const MAGIC: &[u8; 8] = b"convoyR2";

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

pub(super) struct Channel {
    stream: TcpStream,
    key: ClusterKey,
    role: Role,
    /// The dialer's, then the listener's.
    nonces: [[u8; NONCE_BYTES]; 2],
}

impl Channel {
    pub(super) async fn open(
        mut stream: TcpStream,
        key: ClusterKey,
        role: Role,
    ) -> Result<Self, ChannelError> {
        stream.set_nodelay(true)?;
        let (Nonce(own_nonce), mut peer_nonce) = (Nonce::fresh()?, [0; NONCE_BYTES]);
        stream.write_all(&[&MAGIC[..], &own_nonce].concat()).await?;
        let mut magic = [0; MAGIC.len()];
        stream.read_exact(&mut magic).await?;
        if magic != *MAGIC {
            return Err(ChannelError::ProtocolMismatch);
        }
        stream.read_exact(&mut peer_nonce).await?;
        let nonces = match role {
            Role::Dialer => [own_nonce, peer_nonce],
            Role::Listener => [peer_nonce, own_nonce],
        };
        Ok(Self {
            stream,
            key,
            role,
            nonces,
        })
    }

    /// The address of this end.
    pub(super) fn local_ip(&self) -> io::Result<IpAddr> {
        Ok(self.stream.local_addr()?.ip().to_canonical())
    }

    /// Whether the peer has stopped waiting for a response. Call only after receiving its message.
    pub(super) fn is_closed(&self) -> bool {
        // A waiting peer sends nothing more, so the read would block.
        let read = self.stream.try_read(&mut [0]);
        let is_waiting = read.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock);
        !is_waiting
    }

    pub(super) async fn send(&mut self, message: &impl Serialize) -> Result<(), ChannelError> {
        let body = serde_json::to_vec(message)?;
        let length = u32::try_from(body.len()).unwrap_or(u32::MAX).to_be_bytes();
        let proof = self.proof(self.role, &body);
        let frame = [&length[..], &body, proof.as_bytes()].concat();
        Ok(self.stream.write_all(&frame).await?)
    }

    pub(super) async fn receive<T: DeserializeOwned>(&mut self) -> Result<T, ChannelError> {
        let length = self.stream.read_u32().await?;
        if length > MAX_MESSAGE_BYTES {
            return Err(ChannelError::ProtocolMismatch);
        }
        let (mut body, mut proof) = (vec![0; length as usize], [0; PROOF_BYTES]);
        self.stream.read_exact(&mut body).await?;
        self.stream.read_exact(&mut proof).await?;
        let sender = match self.role {
            Role::Dialer => Role::Listener,
            Role::Listener => Role::Dialer,
        };
        if Proof::from_bytes(proof) != self.proof(sender, &body) {
            return Err(ChannelError::WrongKey);
        }
        Ok(serde_json::from_slice(&body)?)
    }

    fn proof(&self, role: Role, body: &[u8]) -> Proof {
        let [dialer, listener] = &self.nonces;
        self.key.prove(role, &[MAGIC, dialer, listener, body])
    }
}
