//! A connection over which the nodes of a multi-node run meet (the *rendezvous*). It carries one
//! JSON message in each direction, over TLS in which both ends prove that they have the cluster
//! key. Without a key, both ends must belong to the same Unix user.

use std::io;
use std::net::IpAddr;

use convoy_access::tls::{KeyedStream, KeyedTls};
use convoy_access::{Access, ClusterKey, NotOwner, Role, check_owner};
use convoy_common::diagnostic::{Code, Diagnostic};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Increment the digit when the message format changes.
const MAGIC: &[u8; 8] = b"convoyR4";

/// The message size limit. It is enough for all GPU identifiers of a node, or for a long error.
const MAX_MESSAGE_BYTES: u32 = 64 << 10;

#[derive(Debug, thiserror::Error)]
pub(super) enum ChannelError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("another program, or a different version of Convoy, is using the rendezvous port")]
    ProtocolMismatch,
    #[error("the cluster keys don't match")]
    WrongKey,
    #[error("another user's run (uid {0}) is using the rendezvous port")]
    OtherUser(u32),
    #[error("received a malformed message ({0})")]
    Malformed(#[from] serde_json::Error),
}

impl ChannelError {
    pub(super) fn diagnostic(&self) -> Diagnostic {
        let hint = match self {
            Self::Io(_) => None,
            Self::ProtocolMismatch | Self::OtherUser(_) => {
                Some("choose another port in --rdzv-endpoint")
            }
            Self::WrongKey => Some("pass the same --cluster-key file on all nodes"),
            Self::Malformed(_) => Some("install the same version of Convoy on all nodes"),
        };
        Diagnostic::error(Code::ALLOCATION, self).hints(hint)
    }
}

pub(super) struct Channel(KeyedStream);

impl Channel {
    pub(super) async fn open(
        mut stream: TcpStream,
        access: &Access,
        role: Role,
    ) -> Result<Self, ChannelError> {
        stream.set_nodelay(true)?;
        // Check this before TLS, so that a version mismatch is not reported as a key mismatch.
        stream.write_all(MAGIC).await?;
        let mut magic = [0; MAGIC.len()];
        stream.read_exact(&mut magic).await?;
        if magic != *MAGIC {
            return Err(ChannelError::ProtocolMismatch);
        }
        // Both ends check the peer's user before the handshake, because afterwards the dialer may
        // send its message and close at once. The dialer ignores a failed check of a peer on
        // another machine, since `Access::check_listen` gives a better error for that case.
        let user_check = check_user(&stream, access).await;
        let is_loopback = stream.peer_addr()?.ip().to_canonical().is_loopback();
        let deferred_check = match (role, user_check) {
            (Role::Dialer, Err(error)) if is_loopback => return Err(error),
            (Role::Dialer, _) => Ok(()),
            // The listener delays its error until after the handshake, so that the dialer can run
            // its own check and report the cause.
            (Role::Listener, result) => result,
        };
        // A run without a cluster key uses a fixed one, which anyone can know.
        let key = access.key().cloned();
        let key = key.unwrap_or_else(|| ClusterKey::derive(&[]));
        let channel = match KeyedTls::new(&key, MAGIC)?.handshake(stream, role).await {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                return Err(ChannelError::WrongKey);
            }
            result => Self(result?),
        };
        deferred_check.map(|()| channel)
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

async fn check_user(stream: &TcpStream, access: &Access) -> Result<(), ChannelError> {
    if !access.is_owner_only() {
        return Ok(());
    }
    check_owner(stream).await.map_err(|error| match error {
        NotOwner::OtherUser { peer, .. } => ChannelError::OtherUser(peer),
        // The peer may just have exited, so return an I/O error, which the caller retries.
        NotOwner::Unknown(_) => io::Error::other(error).into(),
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::fchown;

    use tokio::net::TcpListener;

    use super::*;

    const OTHER_UID: u32 = 54_321;

    /// Opens both ends without a key, the one of `foreign` as another user's. Returns the results
    /// of the dialer and of the listener, or `None` without the right to do that.
    async fn open_both(foreign: Option<Role>) -> Option<[Result<Channel, ChannelError>; 2]> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let dialed = TcpStream::connect(listener.local_addr().unwrap());
        let dialed = dialed.await.unwrap();
        let accepted = listener.accept().await.unwrap().0;
        match foreign {
            Some(Role::Dialer) => fchown(&dialed, Some(OTHER_UID), None).ok()?,
            Some(Role::Listener) => fchown(&accepted, Some(OTHER_UID), None).ok()?,
            None => {}
        }
        let dialer = Channel::open(dialed, &Access::Owner, Role::Dialer);
        let host = Channel::open(accepted, &Access::Owner, Role::Listener);
        Some(tokio::join!(dialer, host).into())
    }

    #[tokio::test]
    async fn message_arrives_from_a_dialer_that_closes_at_once() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let announce = async {
            let stream = TcpStream::connect(listener.local_addr().unwrap()).await;
            let channel = Channel::open(stream.unwrap(), &Access::Owner, Role::Dialer).await;
            channel.unwrap().send(&7).await.unwrap();
        };
        let receive = async {
            let stream = listener.accept().await.unwrap().0;
            let channel = Channel::open(stream, &Access::Owner, Role::Listener).await;
            channel.unwrap().receive::<u32>().await.unwrap()
        };
        assert_eq!(tokio::join!(announce, receive).1, 7);
    }

    #[tokio::test]
    async fn nodes_without_a_key_meet_only_those_of_the_same_user() {
        assert!(open_both(None).await.unwrap().iter().all(Result::is_ok));
        let Some([_, host]) = open_both(Some(Role::Dialer)).await else {
            return convoy_skip::report_forbidden("only root can give a socket to another user");
        };
        assert!(matches!(host, Err(ChannelError::OtherUser(OTHER_UID))));
        let [dialer, _] = open_both(Some(Role::Listener)).await.unwrap();
        assert!(matches!(dialer, Err(ChannelError::OtherUser(OTHER_UID))));
    }
}
