//! Creates and verifies the header values with which a gRPC request and its response prove
//! knowledge of the cluster key. The parent module describes the format.

use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Code, Status};

use crate::key::ClusterKey;
use crate::proof::{NONCE_BYTES, Nonce, keyed_hash};

use super::{CLOCK_SKEW_HEADER, MAX_CLOCK_SKEW};

/// Prefix of both header values. A new proof scheme needs a new version.
const VERSION: &str = "v1";

const PROOF_BYTES: usize = 32;

/// Why a call's proof was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum KeyProofError {
    #[error("the request was not signed with the cluster key; {}", self.advice())]
    Missing,
    #[error("the request's cluster key signature is malformed; {}", self.advice())]
    Malformed,
    #[error("the caller's cluster key does not match this cluster's: {}", self.advice())]
    WrongKey,
    #[error(
        "the caller's clock is {skew_s} s {direction} this host's, but the limit is {} s: {}",
        MAX_CLOCK_SKEW.as_secs(),
        self.advice()
    )]
    ClockSkew {
        skew_s: u64,
        direction: &'static str,
    },
}

impl KeyProofError {
    pub(super) fn status(&self) -> Status {
        let status = match self {
            Self::Missing | Self::Malformed | Self::WrongKey => {
                Status::unauthenticated(self.to_string())
            }
            Self::ClockSkew { .. } => clock_skew_status(self.to_string()),
        };
        super::with_advice(status, self.advice())
    }

    fn advice(&self) -> &'static str {
        match self {
            Self::Missing => "pass this cluster's key with --cluster-key FILE",
            Self::Malformed => "run the same version of Convoy on both ends",
            Self::WrongKey => "give both ends the same --cluster-key FILE",
            Self::ClockSkew { .. } => "synchronize the clocks of both hosts (NTP)",
        }
    }
}

/// The status for a call that is rejected only because of clock skew.
pub(crate) fn clock_skew_status(message: String) -> Status {
    let mut metadata = MetadataMap::new();
    metadata.insert(CLOCK_SKEW_HEADER, MetadataValue::from_static("1"));
    Status::with_metadata(Code::Unauthenticated, message, metadata)
}

/// Whether a call was rejected only because of clock skew, so that it will succeed once the clocks
/// agree.
#[must_use]
pub fn is_clock_skew(status: &Status) -> bool {
    status.metadata().contains_key(CLOCK_SKEW_HEADER)
}

/// A call's proof, from which the response's proof is derived.
#[derive(Clone, Copy)]
pub(super) struct CallProof(blake3::Hash);

/// Returns the header value for a call of `method` (its URI path), and the proof needed to verify
/// the response.
pub(super) fn sign_call(
    key: &ClusterKey,
    method: &str,
    seconds: u64,
    nonce: Nonce,
) -> (String, CallProof) {
    let proof = call_proof(key, method, seconds, &nonce);
    let mut token = format!("{VERSION}:{seconds}:");
    encode_hex(&mut token, &nonce.0);
    token.push(':');
    token.push_str(proof.0.to_hex().as_str());
    (token, proof)
}

/// Verifies the header value of a call of `method`.
///
/// # Errors
/// If it is missing, invalid or stale. Clock skew is revealed only to callers with the right key.
pub(super) fn check_call(
    key: &ClusterKey,
    method: &str,
    token: Option<&str>,
    now: u64,
) -> Result<CallProof, KeyProofError> {
    let token = token.ok_or(KeyProofError::Missing)?;
    let (seconds, nonce, presented) = parse_call(token).ok_or(KeyProofError::Malformed)?;
    let proof = call_proof(key, method, seconds, &nonce);
    // `blake3::Hash` compares in constant time.
    if proof.0 != presented {
        return Err(KeyProofError::WrongKey);
    }
    let skew_s = now.abs_diff(seconds);
    if skew_s > MAX_CLOCK_SKEW.as_secs() {
        let direction = if seconds > now { "ahead of" } else { "behind" };
        return Err(KeyProofError::ClockSkew { skew_s, direction });
    }
    Ok(proof)
}

/// Returns the header value for the response to `call`.
pub(super) fn sign_response(key: &ClusterKey, call: CallProof) -> String {
    format!("{VERSION}:{}", response_proof(key, call).to_hex())
}

/// Whether the response's header value proves the key for `call`.
pub(super) fn verify_response(key: &ClusterKey, call: CallProof, token: Option<&str>) -> bool {
    let presented = token
        .and_then(|token| token.split_once(':'))
        .filter(|(version, _)| *version == VERSION)
        .and_then(|(_, proof)| blake3::Hash::from_hex(proof).ok());
    // `blake3::Hash` compares in constant time.
    presented.is_some_and(|presented| presented == response_proof(key, call))
}

fn call_proof(key: &ClusterKey, method: &str, seconds: u64, nonce: &Nonce) -> CallProof {
    let seconds = seconds.to_le_bytes();
    let parts: [&[u8]; 4] = [b"call", method.as_bytes(), &seconds, &nonce.0];
    CallProof(keyed_hash(&key.keys().calls, parts.into_iter()))
}

fn response_proof(key: &ClusterKey, call: CallProof) -> blake3::Hash {
    let parts: [&[u8]; 2] = [b"answer", call.0.as_bytes()];
    keyed_hash(&key.keys().calls, parts.into_iter())
}

fn parse_call(token: &str) -> Option<(u64, Nonce, blake3::Hash)> {
    let mut fields = token.split(':');
    let (version, seconds, nonce, proof) = (
        fields.next()?,
        fields.next()?,
        fields.next()?,
        fields.next()?,
    );
    if version != VERSION || fields.next().is_some() {
        return None;
    }
    let mut bytes = [0; NONCE_BYTES];
    decode_hex(&mut bytes, nonce)?;
    let proof = blake3::Hash::from_hex(proof).ok()?;
    Some((seconds.parse().ok()?, Nonce(bytes), proof))
}

fn encode_hex(text: &mut String, bytes: &[u8]) {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    for byte in bytes {
        text.push(char::from(DIGITS[usize::from(byte >> 4)]));
        text.push(char::from(DIGITS[usize::from(byte & 15)]));
    }
}

fn decode_hex(bytes: &mut [u8; PROOF_BYTES], text: &str) -> Option<()> {
    let digits = text.as_bytes();
    if digits.len() != 2 * bytes.len() {
        return None;
    }
    let value = |digit: u8| char::from(digit).to_digit(16);
    let (pairs, _) = digits.as_chunks();
    for (byte, &[high, low]) in bytes.iter_mut().zip(pairs) {
        *byte = u8::try_from(value(high)? << 4 | value(low)?).ok()?;
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const METHOD: &str = "/convoy.v1.Jobs/Submit";
    const NOW: u64 = 1_800_000_000;

    fn key(first: u8) -> ClusterKey {
        let secret: [u8; 32] = std::array::from_fn(|index| first.wrapping_add(index as u8));
        ClusterKey::new(&secret).unwrap()
    }

    fn token() -> String {
        sign_call(&key(1), METHOD, NOW, Nonce([7; NONCE_BYTES])).0
    }

    fn check(token: &str, now: u64) -> Result<(), KeyProofError> {
        check_call(&key(1), METHOD, Some(token), now).map(drop)
    }

    #[test]
    fn fresh_proof_is_accepted_and_a_stale_one_reports_the_skew() {
        assert_eq!(check(&token(), NOW), Ok(()));
        assert_eq!(check(&token(), NOW + 300), Ok(()));
        assert_eq!(check(&token(), NOW - 300), Ok(()));
        let behind = check(&token(), NOW + 301).unwrap_err().to_string();
        assert!(behind.contains("301 s behind this host's"), "{behind}");
        let ahead = check(&token(), NOW - 301).unwrap_err().to_string();
        assert!(ahead.contains("301 s ahead of this host's"), "{ahead}");
    }

    #[test]
    fn proof_of_another_key_method_time_or_nonce_is_refused() {
        let other_key = sign_call(&key(2), METHOD, NOW, Nonce([7; NONCE_BYTES])).0;
        assert_eq!(check(&other_key, NOW), Err(KeyProofError::WrongKey));
        let other_method = sign_call(
            &key(1),
            "/convoy.v1.Jobs/Cancel",
            NOW,
            Nonce([7; NONCE_BYTES]),
        )
        .0;
        assert_eq!(check(&other_method, NOW), Err(KeyProofError::WrongKey));
        let later = token().replace("1800000000", "1800000100");
        assert_eq!(check(&later, NOW), Err(KeyProofError::WrongKey));
        let other_nonce = token().replace("0707", "0807");
        assert_eq!(check(&other_nonce, NOW), Err(KeyProofError::WrongKey));
    }

    #[test]
    fn only_clock_skew_errors_are_marked_temporary() {
        let late = check(&token(), NOW + 301).unwrap_err().status();
        assert_eq!(late.code(), Code::Unauthenticated);
        // Round-trip the status through HTTP headers.
        let response = late.into_http::<()>();
        let received = Status::from_header_map(response.headers()).unwrap();
        assert!(is_clock_skew(&received), "{received:?}");
        for permanent in [
            KeyProofError::Missing,
            KeyProofError::Malformed,
            KeyProofError::WrongKey,
        ] {
            assert!(!is_clock_skew(&permanent.status()), "{permanent}");
        }
    }

    #[test]
    fn caller_with_the_wrong_key_does_not_learn_our_clock() {
        let wrong_key = sign_call(&key(2), METHOD, 0, Nonce([7; NONCE_BYTES])).0;
        assert_eq!(check(&wrong_key, NOW), Err(KeyProofError::WrongKey));
    }

    #[test]
    fn missing_or_malformed_proof_is_rejected_without_a_panic() {
        assert_eq!(
            check_call(&key(1), METHOD, None, NOW).err(),
            Some(KeyProofError::Missing)
        );
        let good = token();
        let others = [
            "",
            "v1",
            "v1:::",
            "v2:1800000000:00:00",
            "v1:-1:00:00",
            &good.replace("v1", "v2"),
            &good[..good.len() - 1],
            &format!("{good}:"),
            &good.replace("07", "0x"),
            &good.replace("07", "é"),
            &good.replace("1800000000", "99999999999999999999999"),
        ];
        for malformed in others {
            assert_eq!(
                check(malformed, NOW),
                Err(KeyProofError::Malformed),
                "{malformed}"
            );
        }
    }

    #[test]
    fn response_proof_is_valid_for_one_call_only() {
        let nonce = |byte| Nonce([byte; NONCE_BYTES]);
        let (_, first) = sign_call(&key(1), METHOD, NOW, nonce(1));
        let (_, second) = sign_call(&key(1), METHOD, NOW, nonce(2));
        let presented = sign_response(&key(1), first);
        assert!(verify_response(&key(1), first, Some(&presented)));
        assert!(!verify_response(&key(1), second, Some(&presented)));
        assert!(!verify_response(&key(2), first, Some(&presented)));
        for invalid in [None, Some(""), Some("v1:"), Some("v1:00")] {
            assert!(!verify_response(&key(1), first, invalid));
        }
        let echoed = format!("v1:{}", first.0.to_hex());
        assert!(!verify_response(&key(1), first, Some(&echoed)), "an echo");
    }
}
