//! The listening side of the handshake that connects workers into an all-reduce ring. It accepts
//! the expected peers and rejects all others, without blocking. `frame` describes the messages.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, Instant};

use convoy_access::{ClusterKey, Nonce, Proof, Role};
use convoy_common::ids::Rank;
use rustix::event::PollFlags;

use super::connect::try_write;
use crate::error::CollectiveError;

use super::frame::{Challenge, Frame, FrameError, FrameReader, Hello, Rejection, prove};
use super::member::{Identity, Peer, RingListener};

/// The limit on concurrent handshakes. About a dozen are expected in the largest groups; the rest
/// allow for stale attempts and unknown peers.
const MAX_HANDSHAKES: usize = 32;

/// A handshake is only about 200 bytes each way, so a peer that takes longer than this is dropped.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs the handshake with incoming connections until all expected peers are admitted.
#[derive(Debug)]
pub(super) struct Acceptor<'a> {
    listener: &'a TcpListener,
    /// If set, peers must prove that they have this key.
    key: Option<ClusterKey>,
    identity: Identity,
    /// The previous rank in the ring, followed by the peers that open extra connections
    /// (*shortcuts*) to this rank.
    expected: Vec<Peer>,
    handshakes: Vec<Handshake>,
    admitted: BTreeMap<Rank, TcpStream>,
    /// The address of the last rejected peer, and the reason.
    last_rejection: Option<String>,
}

#[derive(Debug)]
struct Handshake {
    stream: TcpStream,
    address: SocketAddr,
    deadline: Instant,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    AwaitingHello(FrameReader),
    /// The challenge includes our own proof of the key.
    SendingChallenge {
        challenge: Vec<u8>,
        sent: usize,
        expected: ExpectedProof,
    },
    AwaitingProof {
        reader: FrameReader,
        expected: ExpectedProof,
    },
    SendingResponse {
        response: Vec<u8>,
        sent: usize,
        /// The rank to admit once the response is sent, or `None` if the response is a rejection.
        admit: Option<Rank>,
    },
}

/// A peer's hello, and the proof that it must send next.
#[derive(Clone, Debug)]
struct ExpectedProof {
    hello: Hello,
    proof: Proof,
}

enum HandshakeStatus {
    Pending,
    Admitted(Rank),
    Closed,
}

impl<'a> Acceptor<'a> {
    pub(super) fn new(listener: &'a RingListener, identity: Identity, expected: Vec<Peer>) -> Self {
        Self {
            listener: listener.listener(),
            key: listener.key(),
            identity,
            expected,
            handshakes: Vec::new(),
            admitted: BTreeMap::new(),
            last_rejection: None,
        }
    }

    /// The expected peers that have not been admitted.
    pub(super) fn missing(&self) -> impl Iterator<Item = &Peer> {
        let expected = self.expected.iter();
        expected.filter(|peer| !self.admitted.contains_key(&peer.rank))
    }

    pub(super) fn into_streams(self) -> BTreeMap<Rank, TcpStream> {
        self.admitted
    }

    /// A suffix for the timeout error that names the last rejected peer and the reason.
    pub(super) fn describe_rejection(&self) -> Option<String> {
        let rejection = self.last_rejection.as_ref()?;
        Some(format!(" (last refused: {rejection})"))
    }

    /// The sockets and events to poll.
    pub(super) fn interests(&self) -> impl Iterator<Item = (BorrowedFd<'_>, PollFlags)> {
        let handshakes = self.handshakes.iter().map(|handshake| {
            let flags = match handshake.stage {
                Stage::AwaitingHello(_) | Stage::AwaitingProof { .. } => PollFlags::IN,
                Stage::SendingChallenge { .. } | Stage::SendingResponse { .. } => PollFlags::OUT,
            };
            (handshake.stream.as_fd(), flags)
        });
        // At the limit, further connections wait in the listen backlog.
        let listener = (self.handshakes.len() < MAX_HANDSHAKES)
            .then(|| (self.listener.as_fd(), PollFlags::IN));
        handshakes.chain(listener)
    }

    /// When the next handshake times out.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.handshakes
            .iter()
            .map(|handshake| handshake.deadline)
            .min()
    }

    /// Accepts new connections and advances each handshake until it would block.
    ///
    /// # Errors
    /// If the listening socket fails.
    pub(super) fn step(&mut self, now: Instant) -> Result<(), CollectiveError> {
        self.accept(now)?;
        for mut handshake in std::mem::take(&mut self.handshakes) {
            match self.advance(&mut handshake) {
                // This replaces any earlier connection from the rank, which the peer has abandoned.
                HandshakeStatus::Admitted(rank) => {
                    self.admitted.insert(rank, handshake.stream);
                }
                HandshakeStatus::Pending if now < handshake.deadline => {
                    self.handshakes.push(handshake)
                }
                // Dropping a handshake that has timed out or failed closes its connection.
                HandshakeStatus::Pending | HandshakeStatus::Closed => {}
            }
        }
        Ok(())
    }

    fn accept(&mut self, now: Instant) -> Result<(), CollectiveError> {
        while self.handshakes.len() < MAX_HANDSHAKES {
            match self.listener.accept() {
                Ok((stream, address)) => {
                    if stream
                        .set_nonblocking(true)
                        .and_then(|()| stream.set_nodelay(true))
                        .is_ok()
                    {
                        let stage = Stage::AwaitingHello(FrameReader::default());
                        self.handshakes.push(Handshake {
                            stream,
                            address,
                            deadline: now + HANDSHAKE_TIMEOUT,
                            stage,
                        });
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) if is_connection_error(&error) => {}
                Err(source) => {
                    return Err(CollectiveError::system(
                        "accept connections from other workers",
                        source,
                    ));
                }
            }
        }
        Ok(())
    }

    /// Runs one handshake until it would block or is over.
    fn advance(&mut self, handshake: &mut Handshake) -> HandshakeStatus {
        loop {
            // `None` closes the connection.
            let next = match &mut handshake.stage {
                Stage::AwaitingHello(reader) => match reader.receive(&mut handshake.stream) {
                    Ok(None) => return HandshakeStatus::Pending,
                    Ok(Some(frame)) => self.on_hello(frame, handshake.address),
                    Err(_) => None,
                },
                Stage::SendingChallenge {
                    challenge,
                    sent,
                    expected,
                } => match try_write(&mut handshake.stream, challenge, sent) {
                    Ok(false) => return HandshakeStatus::Pending,
                    Ok(true) => Some(Stage::AwaitingProof {
                        reader: FrameReader::default(),
                        expected: expected.clone(),
                    }),
                    Err(_) => None,
                },
                Stage::AwaitingProof { reader, expected } => {
                    match reader.receive(&mut handshake.stream) {
                        Ok(None) => return HandshakeStatus::Pending,
                        Ok(Some(frame)) => {
                            let expected = expected.clone();
                            Some(self.on_proof(frame, &expected, handshake.address))
                        }
                        Err(_) => None,
                    }
                }
                Stage::SendingResponse {
                    response,
                    sent,
                    admit,
                } => match try_write(&mut handshake.stream, response, sent) {
                    Ok(false) => return HandshakeStatus::Pending,
                    Ok(true) => {
                        return admit.map_or(HandshakeStatus::Closed, HandshakeStatus::Admitted);
                    }
                    Err(_) => None,
                },
            };
            match next {
                Some(stage) => handshake.stage = stage,
                None => return HandshakeStatus::Closed,
            }
        }
    }

    /// Handles a peer's first frame. Returns `None`, to close without a response, if the frame is
    /// malformed.
    fn on_hello(&mut self, frame: Result<Frame, FrameError>, address: SocketAddr) -> Option<Stage> {
        let hello = match frame {
            Ok(Frame::Hello(hello)) => hello,
            Ok(Frame::Accepted | Frame::Rejected(_) | Frame::Challenge(_) | Frame::Proof(_)) => {
                let reason = "the handshake did not begin with a hello message".to_owned();
                return Some(self.reject(Rejection::permanent(reason), address));
            }
            Err(error @ FrameError::Version { .. }) => {
                return Some(self.reject(Rejection::permanent(error.to_string()), address));
            }
            Err(error) => {
                tracing::debug!(%address, %error, "closed a connection from an unknown peer");
                return None;
            }
        };
        // A hello has a nonce if its sender has a key. Either both sides have a key, or neither.
        let rejection = match (&self.key, hello.nonce) {
            (None, None) => return Some(self.admit_or_reject(&hello, address)),
            (Some(key), Some(_)) => match start_challenge(key, hello) {
                Ok(stage) => return Some(stage),
                Err(error) => Rejection {
                    is_temporary: true,
                    reason: format!("the listening worker cannot generate a nonce: {error}"),
                },
            },
            (Some(_), None) => Rejection::permanent(
                "the connecting worker has no cluster key, but one is required: give both workers the same --cluster-key FILE"
                    .to_owned(),
            ),
            (None, Some(_)) => Rejection::permanent(
                "the connecting worker uses a cluster key, but the listening worker has none: give both workers the same --cluster-key FILE"
                    .to_owned(),
            ),
        };
        Some(self.reject(rejection, address))
    }

    /// Verifies a peer's proof. Until that succeeds, responses reveal nothing about this ring.
    fn on_proof(
        &mut self,
        frame: Result<Frame, FrameError>,
        expected: &ExpectedProof,
        address: SocketAddr,
    ) -> Stage {
        // Proofs are compared in constant time.
        if matches!(frame, Ok(Frame::Proof(proof)) if proof == expected.proof) {
            return self.admit_or_reject(&expected.hello, address);
        }
        let reason = "the two workers have different cluster keys".to_owned();
        self.reject(Rejection::permanent(reason), address)
    }

    fn admit_or_reject(&mut self, hello: &Hello, address: SocketAddr) -> Stage {
        match self.find_mismatch(hello) {
            None => start_response(&Frame::Accepted, Some(hello.sender.rank)),
            Some(rejection) => self.reject(rejection, address),
        }
    }

    fn reject(&mut self, rejection: Rejection, address: SocketAddr) -> Stage {
        tracing::warn!(%address, reason = %rejection.reason, "refused a connection to this worker's all-reduce port");
        self.last_rejection = Some(format!("{address}: {}", rejection.reason));
        start_response(&Frame::Rejected(rejection), None)
    }

    /// Returns a rejection unless `hello` is from an expected peer.
    fn find_mismatch(&self, hello: &Hello) -> Option<Rejection> {
        let (actual, identity) = (&hello.sender, &self.identity);
        let peer = self.expected.iter().find(|peer| peer.rank == actual.rank);
        // If the sender's rank is not expected, compare it with the previous rank, so that the
        // rejection lists the rank as a difference.
        let peer = peer.unwrap_or(&self.expected[0]);
        let mut differences = Vec::new();
        let mut compare =
            |field: &str, actual: &dyn std::fmt::Display, expected: &dyn std::fmt::Display| {
                let (actual, expected) = (actual.to_string(), expected.to_string());
                if actual != expected {
                    differences.push(format!("got {field} {actual}, expected {expected}"));
                }
            };
        compare("job", &actual.job, &identity.job);
        compare("attempt", &actual.attempt, &identity.attempt);
        compare("world", &actual.world, &identity.world);
        compare("rank", &actual.rank, &peer.rank);
        compare("incarnation", &actual.incarnation, &peer.incarnation);
        compare("a connection to rank", &hello.to, &identity.rank);
        compare(
            "a connection to incarnation",
            &hello.to_incarnation,
            &identity.incarnation,
        );
        // A peer that is already in a newer attempt to form the group may retry, since this worker
        // will soon reach that attempt too.
        let is_temporary = actual.job == identity.job && actual.attempt > identity.attempt;
        (!differences.is_empty()).then(|| Rejection {
            is_temporary,
            reason: differences.join("; "),
        })
    }
}

fn start_response(response: &Frame, admit: Option<Rank>) -> Stage {
    Stage::SendingResponse {
        response: response.encode(),
        sent: 0,
        admit,
    }
}

/// Builds the challenge, which proves that this side has the key, and computes the proof expected
/// in return.
fn start_challenge(key: &ClusterKey, hello: Hello) -> io::Result<Stage> {
    let nonce = Nonce::fresh()?;
    let hello_bytes = Frame::Hello(hello.clone()).encode();
    let challenge = Challenge {
        nonce,
        proof: prove(key, Role::Listener, &hello_bytes, &nonce),
    };
    let proof = prove(key, Role::Dialer, &hello_bytes, &nonce);
    Ok(Stage::SendingChallenge {
        challenge: Frame::Challenge(challenge).encode(),
        sent: 0,
        expected: ExpectedProof { hello, proof },
    })
}

/// Whether an `accept` error concerns only one connection, so that the listener still works.
fn is_connection_error(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::Interrupted
    )
}
