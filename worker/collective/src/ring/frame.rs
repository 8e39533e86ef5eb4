//! The frames of the handshake between ring neighbours.
//!
//! Without a cluster key: `Hello -> Accepted | Rejected`. With one:
//! `Hello -> Challenge -> Proof -> Accepted | Rejected`. The hello and the challenge each carry a
//! nonce. The challenge proves that the listener has the key, and the proof that the dialer does;
//! both cover the whole hello and both nonces.
//!
//! A frame is a 14-byte little-endian header (magic, version, kind, a zero, body length) and a
//! body. The header is the same in every version, so that a version mismatch gives a readable
//! error.

use std::io::{self, Read};

use convoy_access::{ClusterKey, Nonce, PROOF_BYTES, Proof, Role};
use convoy_common::ids::{Attempt, Incarnation, JobId, Rank};

use super::member::Identity;

const MAGIC: [u8; 8] = *b"CNVYRING";

/// Incremented whenever frames, operation headers or the order of segments change.
pub(super) const PROTOCOL_VERSION: u16 = 3;

const HEADER_BYTES: usize = 14;

/// The longest hello has 205 bytes; the rest is for a rejection's reason.
const MAX_BODY_BYTES: usize = 1_024;

/// A handshake message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Frame {
    /// The dialer identifies itself and the rank that it wants to reach.
    Hello(Hello),
    Accepted,
    Rejected(Rejection),
    /// The listener proves that it has the cluster key, and requests the dialer's proof.
    Challenge(Challenge),
    /// The dialer proves that it has the cluster key.
    Proof(Proof),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Hello {
    pub(super) sender: Identity,
    /// The rank that the sender wants to reach.
    pub(super) to: Rank,
    /// Identifies the process that the sender expects to have that rank.
    pub(super) to_incarnation: Incarnation,
    /// Set if the sender has a cluster key and requires the listener to prove it.
    pub(super) nonce: Option<Nonce>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Challenge {
    pub(super) nonce: Nonce,
    pub(super) proof: Proof,
}

/// Computes one side's proof over the encoded hello and the challenge's nonce.
pub(super) fn prove(key: &ClusterKey, role: Role, hello: &[u8], challenge: &Nonce) -> Proof {
    let version = PROTOCOL_VERSION.to_le_bytes();
    key.prove(role, &[b"ring", &version, hello, &challenge.0])
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Rejection {
    /// Whether a retry may succeed, typically because the listener is still in an older attempt to
    /// form the ring.
    pub(super) is_temporary: bool,
    /// For a mismatch, lists each differing field with both values.
    pub(super) reason: String,
}

impl Rejection {
    pub(super) fn permanent(reason: String) -> Self {
        Self {
            is_temporary: false,
            reason,
        }
    }
}

/// Why received bytes are not a valid frame.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum FrameError {
    #[error("the peer does not speak Convoy's ring protocol")]
    BadMagic,
    #[error(
        "got ring protocol version {peer_version}, expected {PROTOCOL_VERSION}; run the same \
         build of Convoy on every node"
    )]
    Version { peer_version: u16 },
    #[error("the peer's handshake message of {bytes} bytes exceeds the limit of {MAX_BODY_BYTES}")]
    TooLong { bytes: usize },
    #[error("the peer's handshake message of kind {kind} is malformed")]
    Malformed { kind: u8 },
}

impl Frame {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut body = Vec::with_capacity(MAX_BODY_BYTES);
        let kind = match self {
            Self::Hello(hello) => {
                put_hello(&mut body, hello);
                1
            }
            Self::Accepted => 2,
            Self::Rejected(rejection) => {
                body.push(u8::from(rejection.is_temporary));
                let reason = &rejection.reason;
                body.extend_from_slice(
                    &reason.as_bytes()[..reason.floor_char_boundary(MAX_BODY_BYTES - 1)],
                );
                3
            }
            Self::Challenge(Challenge { nonce, proof }) => {
                body.extend_from_slice(&nonce.0);
                body.extend_from_slice(proof.as_bytes());
                4
            }
            Self::Proof(proof) => {
                body.extend_from_slice(proof.as_bytes());
                5
            }
        };
        let length = u16::try_from(body.len()).unwrap_or(u16::MAX);
        let mut frame = Vec::with_capacity(HEADER_BYTES + body.len());
        frame.extend_from_slice(&MAGIC);
        frame.extend_from_slice(&PROTOCOL_VERSION.to_le_bytes());
        frame.extend_from_slice(&[kind, 0]);
        frame.extend_from_slice(&length.to_le_bytes());
        frame.extend_from_slice(&body);
        frame
    }

    fn decode(header: &[u8; HEADER_BYTES], body: &[u8]) -> Result<Self, FrameError> {
        // Header offsets: magic 0 to 7, version 8 and 9, kind 10, zero 11, body length 12 and 13.
        let peer_version = u16::from_le_bytes([header[8], header[9]]);
        if peer_version != PROTOCOL_VERSION {
            return Err(FrameError::Version { peer_version });
        }
        let kind = header[10];
        let frame = match (kind, body) {
            (1, body) => take_hello(body).map(Self::Hello),
            (2, []) => Some(Self::Accepted),
            (3, [is_temporary, reason @ ..]) => std::str::from_utf8(reason).ok().map(|reason| {
                Self::Rejected(Rejection {
                    is_temporary: *is_temporary == 1,
                    reason: reason.to_owned(),
                })
            }),
            (4, mut body) => take_challenge(&mut body).map(Self::Challenge),
            (5, body) => body.try_into().ok().map(Proof::from_bytes).map(Self::Proof),
            _ => None,
        };
        frame.ok_or(FrameError::Malformed { kind })
    }
}

fn put_hello(body: &mut Vec<u8>, hello: &Hello) {
    let Identity {
        job,
        attempt,
        rank,
        world,
        incarnation,
    } = &hello.sender;
    body.extend_from_slice(&attempt.term.to_le_bytes());
    body.extend_from_slice(&attempt.counter.to_le_bytes());
    body.extend_from_slice(&rank.0.to_le_bytes());
    body.extend_from_slice(&world.to_le_bytes());
    body.extend_from_slice(&incarnation.0.to_le_bytes());
    body.extend_from_slice(&hello.to.0.to_le_bytes());
    body.extend_from_slice(&hello.to_incarnation.0.to_le_bytes());
    match &hello.nonce {
        Some(nonce) => {
            body.push(1);
            body.extend_from_slice(&nonce.0);
        }
        None => body.push(0),
    }
    body.extend_from_slice(job.as_str().as_bytes());
}

fn take_hello(mut body: &[u8]) -> Option<Hello> {
    let body = &mut body;
    let attempt = Attempt {
        term: take_u64(body)?,
        counter: take_u64(body)?,
    };
    let (rank, world) = (Rank(take_u32(body)?), take_u32(body)?);
    let incarnation = Incarnation(take_u64(body)?);
    let (to, to_incarnation) = (Rank(take_u32(body)?), Incarnation(take_u64(body)?));
    let nonce = match body.split_off_first()? {
        0 => None,
        1 => Some(Nonce(take(body)?)),
        _ => return None,
    };
    let job = JobId::try_from(std::str::from_utf8(body).ok()?.to_owned()).ok()?;
    Some(Hello {
        sender: Identity {
            job,
            attempt,
            rank,
            world,
            incarnation,
        },
        to,
        to_incarnation,
        nonce,
    })
}

fn take_challenge(body: &mut &[u8]) -> Option<Challenge> {
    let nonce = Nonce(take(body)?);
    let proof: [u8; PROOF_BYTES] = (*body).try_into().ok()?;
    Some(Challenge {
        nonce,
        proof: Proof::from_bytes(proof),
    })
}

/// Removes the first `N` bytes of `body` and returns them.
fn take<const N: usize>(body: &mut &[u8]) -> Option<[u8; N]> {
    body.split_off(..N)?.try_into().ok()
}

fn take_u64(body: &mut &[u8]) -> Option<u64> {
    take(body).map(u64::from_le_bytes)
}

fn take_u32(body: &mut &[u8]) -> Option<u32> {
    take(body).map(u32::from_le_bytes)
}

/// Collects a frame from a non-blocking socket, never reading past its end.
#[derive(Debug, Default)]
pub(super) struct FrameReader {
    bytes: Vec<u8>,
}

impl FrameReader {
    /// Reads the available bytes. Returns `None` while the frame is incomplete. The outer error is
    /// a failed connection, and the inner one an invalid frame.
    pub(super) fn receive(
        &mut self,
        stream: &mut impl Read,
    ) -> io::Result<Option<Result<Frame, FrameError>>> {
        loop {
            let missing = match self.missing_bytes() {
                Ok(0) => return Ok(Some(self.frame())),
                Ok(missing) => missing,
                Err(error) => return Ok(Some(Err(error))),
            };
            // Make space for the missing bytes, read into it, and cut off what was not filled.
            let filled = self.bytes.len();
            self.bytes.resize(filled + missing, 0);
            let received = stream.read(&mut self.bytes[filled..]);
            self.bytes
                .truncate(filled + received.as_ref().map_or(0, |bytes| *bytes));
            match received {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// The bytes still needed to complete the header or, after that, the frame.
    fn missing_bytes(&self) -> Result<usize, FrameError> {
        let prefix_len = self.bytes.len().min(MAGIC.len());
        if self.bytes[..prefix_len] != MAGIC[..prefix_len] {
            return Err(FrameError::BadMagic);
        }
        if self.bytes.len() < HEADER_BYTES {
            return Ok(HEADER_BYTES - self.bytes.len());
        }
        let body = usize::from(u16::from_le_bytes([self.bytes[12], self.bytes[13]]));
        if body > MAX_BODY_BYTES {
            return Err(FrameError::TooLong { bytes: body });
        }
        Ok(HEADER_BYTES + body - self.bytes.len())
    }

    fn frame(&self) -> Result<Frame, FrameError> {
        match self.bytes.split_first_chunk::<HEADER_BYTES>() {
            Some((header, body)) => Frame::decode(header, body),
            None => Err(FrameError::BadMagic),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn parse(bytes: &[u8]) -> Option<Result<Frame, FrameError>> {
        let mut reader = FrameReader {
            bytes: bytes.to_vec(),
        };
        match reader.missing_bytes() {
            Ok(0) => Some(reader.frame()),
            Ok(missing) => {
                reader.bytes.resize(bytes.len() + missing, 0);
                None
            }
            Err(error) => Some(Err(error)),
        }
    }

    fn hello(nonce: Option<Nonce>) -> Frame {
        let job = JobId::try_from("j".repeat(128)).unwrap();
        let attempt = Attempt {
            term: 7,
            counter: 8,
        };
        let sender = Identity {
            job,
            attempt,
            rank: Rank(1),
            world: 4,
            incarnation: Incarnation(99),
        };
        Frame::Hello(Hello {
            sender,
            to: Rank(2),
            to_incarnation: Incarnation(100),
            nonce,
        })
    }

    #[test]
    fn frames_round_trip() {
        let rejected = Frame::Rejected(Rejection {
            is_temporary: true,
            reason: "attempt: 1.1 came, 1.2 expected".to_owned(),
        });
        let nonce = Nonce([3; convoy_access::NONCE_BYTES]);
        let proof = Proof::from_bytes([4; PROOF_BYTES]);
        let challenge = Frame::Challenge(Challenge { nonce, proof });
        let frames = [
            hello(None),
            hello(Some(nonce)),
            Frame::Accepted,
            rejected,
            challenge,
            Frame::Proof(proof),
        ];
        for frame in frames {
            assert_eq!(parse(&frame.encode()), Some(Ok(frame)));
        }
    }

    #[test]
    fn long_reason_is_truncated_at_a_character_boundary() {
        let rejected = Frame::Rejected(Rejection {
            is_temporary: false,
            reason: "ä".repeat(1_000),
        });
        let parsed = parse(&rejected.encode()).unwrap().unwrap();
        let Frame::Rejected(rejection) = parsed else {
            panic!("another frame: {parsed:?}")
        };
        assert_eq!(rejection.reason, "ä".repeat(511));
    }

    #[test]
    fn wrong_version_size_and_magic_give_distinct_errors() {
        let mut bytes = hello(None).encode();
        bytes[8] = 9;
        assert_eq!(
            parse(&bytes),
            Some(Err(FrameError::Version { peer_version: 9 }))
        );
        bytes[13] = 0xff;
        assert!(matches!(
            parse(&bytes),
            Some(Err(FrameError::TooLong { .. }))
        ));
        assert_eq!(parse(b"GET / HTTP/1.1"), Some(Err(FrameError::BadMagic)));
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn arbitrary_input_never_panics(kind in 0u8..7, body in proptest::collection::vec(any::<u8>(), 0..200)) {
            let mut bytes = Frame::Accepted.encode();
            bytes[10] = kind;
            bytes[12] = u8::try_from(body.len()).unwrap();
            bytes.extend(body);
            let _ = parse(&bytes);
            let _ = parse(&bytes[8..]);
        }
    }
}
