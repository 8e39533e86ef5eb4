//! The connecting side of the handshake that joins workers into an all-reduce ring. It is a
//! non-blocking state machine that dials one peer, and retries with backoff.

use std::io::{self, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, Instant};

use convoy_access::{ClusterKey, Nonce, Role};
use convoy_common::relay::RelayRequest;
use rustix::event::PollFlags;

use crate::error::{CollectiveError, Failure};

use super::connect::{CONNECT_TIMEOUT, ConnectState, poll_connect, start_connect, try_write};
use super::frame::{Challenge, Frame, FrameReader, Hello, Rejection, prove};
use super::member::{Identity, Peer, RingListener};

/// The backoff is short, because peers start within milliseconds of each other or not at all.
const INITIAL_BACKOFF: Duration = Duration::from_millis(10);
const MAX_BACKOFF: Duration = Duration::from_millis(250);

/// Connects to the peer, retrying transient failures until it is dropped.
#[derive(Debug)]
pub(super) struct Dialer {
    peer: Peer,
    identity: Identity,
    /// If set, the peer must prove that it has this key.
    key: Option<ClusterKey>,
    /// Used in chaos tests: the address of a proxy in the agent. If set, the dialer connects to the
    /// proxy and sends it the peer's real address.
    relay: Option<SocketAddr>,
    stage: Stage,
    backoff: Duration,
    last_error: Option<String>,
}

#[derive(Debug)]
enum Stage {
    BackingOff {
        until: Instant,
    },
    Connecting {
        stream: TcpStream,
        until: Instant,
    },
    Sending {
        stream: TcpStream,
        message: Outgoing,
        sent: usize,
    },
    /// Waiting for the response. This can take a while: the peer responds only once it starts
    /// building the ring.
    Receiving {
        stream: TcpStream,
        /// The message that was sent.
        message: Outgoing,
        reader: FrameReader,
    },
    Established {
        stream: TcpStream,
    },
}

/// An encoded handshake message for the peer.
#[derive(Debug)]
enum Outgoing {
    Hello(Vec<u8>),
    /// Our proof of the key, sent after the peer's proof was verified.
    Proof(Vec<u8>),
}

impl Outgoing {
    fn bytes(&self) -> &[u8] {
        match self {
            Self::Hello(bytes) | Self::Proof(bytes) => bytes,
        }
    }
}

impl Dialer {
    pub(super) fn new(
        identity: Identity,
        peer: Peer,
        listener: &RingListener,
        now: Instant,
    ) -> Self {
        Self {
            peer,
            identity,
            key: listener.key(),
            relay: listener.relay(),
            stage: Stage::BackingOff { until: now },
            backoff: INITIAL_BACKOFF,
            last_error: None,
        }
    }

    pub(super) fn peer(&self) -> Peer {
        self.peer
    }

    pub(super) fn is_established(&self) -> bool {
        matches!(self.stage, Stage::Established { .. })
    }

    /// The connection, if the handshake succeeded.
    pub(super) fn into_stream(self) -> Option<TcpStream> {
        if let Stage::Established { stream } = self.stage {
            Some(stream)
        } else {
            None
        }
    }

    /// Explains why the peer has not been reached, for the timeout error.
    pub(super) fn describe_failure(&self) -> String {
        let Peer { rank, address, .. } = self.peer;
        let last_error = match (&self.stage, &self.last_error) {
            (Stage::Receiving { .. }, _) => "it is connected but has not answered",
            (Stage::Connecting { .. }, None) => "it does not answer the connection request",
            (
                Stage::BackingOff { .. }
                | Stage::Connecting { .. }
                | Stage::Sending { .. }
                | Stage::Established { .. },
                last_error,
            ) => last_error
                .as_deref()
                .unwrap_or("no connection was attempted"),
        };
        format!("rank {rank} at {address} is unreachable ({last_error})")
    }

    /// The socket and events to poll.
    pub(super) fn interest(&self) -> Option<(BorrowedFd<'_>, PollFlags)> {
        match &self.stage {
            Stage::BackingOff { .. } | Stage::Established { .. } => None,
            Stage::Connecting { stream, .. } | Stage::Sending { stream, .. } => {
                Some((stream.as_fd(), PollFlags::OUT))
            }
            Stage::Receiving { stream, .. } => Some((stream.as_fd(), PollFlags::IN)),
        }
    }

    /// When `step` must be called again even without a socket event.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        match &self.stage {
            Stage::BackingOff { until } | Stage::Connecting { until, .. } => Some(*until),
            Stage::Sending { .. } | Stage::Receiving { .. } | Stage::Established { .. } => None,
        }
    }

    /// Advances the handshake until it would block.
    ///
    /// # Errors
    /// If the handshake failed permanently.
    pub(super) fn step(&mut self, now: Instant) -> Result<(), CollectiveError> {
        loop {
            // Move the stage out, leaving a placeholder that is overwritten below.
            let stage = std::mem::replace(&mut self.stage, Stage::BackingOff { until: now });
            let transition = match self.advance(stage, now) {
                Ok(transition) => transition,
                Err(DialError::Permanent(reason)) => {
                    let Peer { rank, address, .. } = self.peer;
                    return Err(Failure::Refused {
                        rank,
                        address,
                        reason,
                    }
                    .into());
                }
                Err(DialError::Transient(last_error)) => {
                    self.last_error = Some(last_error);
                    self.stage = Stage::BackingOff {
                        until: now + self.backoff,
                    };
                    self.backoff = (self.backoff * 2).min(MAX_BACKOFF);
                    return Ok(());
                }
            };
            match transition {
                Transition::Advanced(stage) => self.stage = stage,
                Transition::Blocked(stage) => {
                    self.stage = stage;
                    return Ok(());
                }
            }
        }
    }

    fn advance(&self, stage: Stage, now: Instant) -> Result<Transition, DialError> {
        match stage {
            Stage::BackingOff { until } if now < until => Ok(Transition::Blocked(stage)),
            Stage::BackingOff { .. } => {
                let address = self.relay.unwrap_or(self.peer.address);
                let stream = start_connect(address).map_err(DialError::transient)?;
                Ok(Transition::Advanced(Stage::Connecting {
                    stream,
                    until: now + CONNECT_TIMEOUT,
                }))
            }
            Stage::Connecting { stream, until } => {
                match poll_connect(stream).map_err(DialError::transient)? {
                    ConnectState::Connected(stream) => self
                        .on_connected(stream)
                        .map(Transition::Advanced)
                        .map_err(DialError::transient),
                    ConnectState::InProgress(stream) if now < until => {
                        Ok(Transition::Blocked(Stage::Connecting { stream, until }))
                    }
                    ConnectState::InProgress(_) => Err(DialError::Transient(format!(
                        "no answer to the connection request within {CONNECT_TIMEOUT:?}"
                    ))),
                }
            }
            Stage::Sending {
                mut stream,
                message,
                mut sent,
            } => match try_write(&mut stream, message.bytes(), &mut sent)
                .map_err(DialError::transient)?
            {
                true => Ok(Transition::Advanced(Stage::Receiving {
                    stream,
                    message,
                    reader: FrameReader::default(),
                })),
                false => Ok(Transition::Blocked(Stage::Sending {
                    stream,
                    message,
                    sent,
                })),
            },
            Stage::Receiving {
                mut stream,
                message,
                mut reader,
            } => match try_read(&mut stream, &mut reader)? {
                None => Ok(Transition::Blocked(Stage::Receiving {
                    stream,
                    message,
                    reader,
                })),
                Some(response) => self
                    .on_response(stream, &message, response)
                    .map(Transition::Advanced),
            },
            Stage::Established { .. } => Ok(Transition::Blocked(stage)),
        }
    }

    /// Sends the real destination to the relay, if there is one, and starts sending the hello.
    fn on_connected(&self, mut stream: TcpStream) -> io::Result<Stage> {
        if self.relay.is_some() {
            let opening = RelayRequest::Worker(self.peer.address).to_string();
            // This can't block: a new socket's send buffer has space for one line.
            stream.write_all(opening.as_bytes())?;
        }
        Ok(start_sending(stream, Outgoing::Hello(self.hello()?)))
    }

    /// Encodes a hello, with a fresh nonce if there is a key.
    fn hello(&self) -> io::Result<Vec<u8>> {
        let nonce = self.key.as_ref().map(|_| Nonce::fresh()).transpose()?;
        let hello = Hello {
            sender: self.identity.clone(),
            to: self.peer.rank,
            to_incarnation: self.peer.incarnation,
            nonce,
        };
        Ok(Frame::Hello(hello).encode())
    }

    /// Returns the stage that follows the peer's response to `request`.
    fn on_response(
        &self,
        stream: TcpStream,
        request: &Outgoing,
        response: Frame,
    ) -> Result<Stage, DialError> {
        // A dialer with a key trusts `Accepted` only as the response to its proof, because by then
        // it has verified the peer's.
        match (response, request, &self.key) {
            (Frame::Accepted, Outgoing::Hello(_), None) | (Frame::Accepted, Outgoing::Proof(_), _) => {
                Ok(Stage::Established { stream })
            }
            (Frame::Accepted, Outgoing::Hello(_), Some(_)) => Err(DialError::Permanent(
                "it failed to authenticate with the cluster key: give both workers the same --cluster-key FILE".to_owned(),
            )),
            (Frame::Challenge(Challenge { nonce, proof }), Outgoing::Hello(hello), Some(key)) => {
                // Proofs are compared in constant time.
                if proof != prove(key, Role::Listener, hello, &nonce) {
                    return Err(DialError::Permanent(
                        "its cluster key differs from this worker's".to_owned(),
                    ));
                }
                let proof = prove(key, Role::Dialer, hello, &nonce);
                Ok(start_sending(stream, Outgoing::Proof(Frame::Proof(proof).encode())))
            }
            (Frame::Rejected(Rejection { is_temporary: true, reason }), _, _) => {
                Err(DialError::Transient(reason))
            }
            (Frame::Rejected(Rejection { is_temporary: false, reason }), _, _) => {
                Err(DialError::Permanent(reason))
            }
            (Frame::Hello(_) | Frame::Challenge(_) | Frame::Proof(_), _, _) => Err(DialError::Permanent(
                "it sent an unexpected handshake message".to_owned(),
            )),
        }
    }
}

fn start_sending(stream: TcpStream, message: Outgoing) -> Stage {
    Stage::Sending {
        stream,
        message,
        sent: 0,
    }
}

fn try_read(stream: &mut TcpStream, reader: &mut FrameReader) -> Result<Option<Frame>, DialError> {
    match reader.receive(stream) {
        Ok(None) => Ok(None),
        Ok(Some(Ok(frame))) => Ok(Some(frame)),
        Ok(Some(Err(error))) => Err(DialError::Permanent(error.to_string())),
        Err(error) => Err(DialError::Transient(format!(
            "it closed the connection during the handshake: {error}"
        ))),
    }
}

enum Transition {
    Advanced(Stage),
    Blocked(Stage),
}

enum DialError {
    /// Retry after a backoff.
    Transient(String),
    /// Retrying can't help, so this attempt to form the ring fails.
    Permanent(String),
}

impl DialError {
    fn transient(error: io::Error) -> Self {
        Self::Transient(error.to_string())
    }
}
