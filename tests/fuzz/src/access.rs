//! Fuzz targets for authentication: cluster key files, the headers that prove knowledge of the key,
//! tokens and certificates.

use std::fs::{self, Permissions};
use std::future::{Ready, ready};
use std::os::unix::fs::PermissionsExt;
use std::task::{Context, Poll};

use convoy_access::grpc::{AccessLayer, AuthenticatedChannel};
use convoy_access::tls::Authority;
use convoy_access::tokens::{KeyTokens, Scope};
use convoy_access::{ClusterKey, Proof, Role, Token};
use futures::FutureExt;
use http::{HeaderMap, HeaderValue, Request, Response, Version};
use tonic::body::Body;
use tonic::{Code, Status};
use tower_layer::Layer;
use tower_service::Service;

const MAX_KEY_FILE_BYTES: usize = 4_096;

/// The last second in which the seed tokens are valid.
const EXPIRY_UNIX_S: u64 = 1_800_000_000;

/// A valid key file, rewritten as hexadecimal text, must yield the same key.
pub(crate) fn fuzz_cluster_key(bytes: &[u8]) {
    let Some(proof) = proof_from_key_file(bytes) else {
        return;
    };
    let text = decode_text(bytes);
    let line = text.as_bytes().trim_ascii();
    let has_hex_length = line.len() >= 64 && line.len().is_multiple_of(2);
    let is_hex = has_hex_length && line.iter().all(u8::is_ascii_hexdigit);
    let hex_key = if is_hex {
        line.to_ascii_uppercase()
    } else {
        let digits = bytes.iter().map(|byte| format!("{byte:02x}"));
        digits.collect::<String>().into_bytes()
    };
    if hex_key.len() <= MAX_KEY_FILE_BYTES {
        assert_eq!(
            proof_from_key_file(&hex_key),
            Some(proof),
            "the key in digits"
        );
    }
}

/// Decodes UTF-8 or UTF-16, depending on the byte order mark.
fn decode_text(bytes: &[u8]) -> String {
    let utf16 = |rest: &[u8], order: fn([u8; 2]) -> u16| {
        let units: Vec<u16> = rest.as_chunks().0.iter().copied().map(order).collect();
        String::from_utf16_lossy(&units)
    };
    match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => String::from_utf8_lossy(rest).into_owned(),
    }
}

/// Reads `content` as a key file and, if it is valid, signs a fixed message with the key.
fn proof_from_key_file(content: &[u8]) -> Option<Proof> {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = folder.path().join("cluster.key");
    fs::write(&path, content).expect("a file");
    fs::set_permissions(&path, Permissions::from_mode(0o600)).expect("its permissions");
    match ClusterKey::read(&path) {
        Ok(key) => Some(key.prove(Role::Dialer, &[b"said"])),
        Err(error) => {
            assert!(error.to_string().contains("cluster.key"));
            None
        }
    }
}

fn secret() -> [u8; 32] {
    std::array::from_fn(|index| (index as u8).wrapping_mul(89).wrapping_add(10))
}

pub(crate) fn cluster_key_seeds() -> Vec<Vec<u8>> {
    let digits: String = secret().iter().map(|byte| format!("{byte:02x}")).collect();
    let with_bom = format!("\u{feff}{digits}\r\n");
    vec![
        secret().to_vec(),
        format!("{digits}\r\n").into_bytes(),
        format!(" \t{digits}\n").into_bytes(),
        with_bom.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        with_bom.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        with_bom.into_bytes(),
    ]
}

/// Responds to every request with the given headers plus [`REACHED_HEADER`].
#[derive(Clone)]
struct StubService(HeaderMap);

const REACHED_HEADER: &str = "asked";

impl Service<Request<Body>> for StubService {
    type Response = Response<Body>;
    type Error = !;
    type Future = Ready<Result<Response<Body>, !>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Request<Body>) -> Self::Future {
        let mut response = Response::new(Body::empty());
        response.headers_mut().clone_from(&self.0);
        response
            .headers_mut()
            .insert(REACHED_HEADER, HeaderValue::from_static("yes"));
        ready(Ok(response))
    }
}

/// The fuzzer cannot guess a valid proof, so both server and client must reject every input.
pub(crate) fn fuzz_call_proof(bytes: &[u8]) {
    let Ok(value) = HeaderValue::from_bytes(bytes) else {
        return;
    };
    let key = ClusterKey::new(&secret()).expect("it is random enough");
    let call = Request::builder()
        .version(Version::HTTP_2)
        .header("content-type", "application/grpc")
        .header("convoy-auth", value.clone());
    let call = call.body(Body::empty()).expect("a call");
    let mut server = AccessLayer::new(Some(key.clone())).layer(StubService(HeaderMap::new()));
    assert_unauthenticated(server.call(call).now_or_never());

    let mut response = HeaderMap::new();
    response.insert("convoy-proof", value);
    let mut client = AuthenticatedChannel::new(StubService(response), Some(key));
    assert_unauthenticated(client.call(Request::new(Body::empty())).now_or_never());
}

fn assert_unauthenticated(response: Option<Result<Response<Body>, !>>) {
    let Ok(response) = response.expect("nothing is waited for");
    let status = Status::from_header_map(response.headers()).expect("a refusal has a status");
    assert_eq!(status.code(), Code::Unauthenticated, "{status}");
    assert!(
        !response.headers().contains_key(REACHED_HEADER),
        "the service behind it was asked, or was believed"
    );
}

pub(crate) fn call_proof_seeds() -> Vec<Vec<u8>> {
    let digits = "07".repeat(32);
    vec![
        format!("v1:1800000000:{digits}:{digits}").into_bytes(),
        format!("v1:{digits}").into_bytes(),
    ]
}

/// Inputs derive from a read-only token and the fuzzer cannot guess another's hash, so no input may
/// grant write access or outlive the expiry.
pub(crate) fn fuzz_token(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return;
    };
    let tokens = tokens(&secret());
    let check_at = |now| [tokens.check(Some(text), now), tokens.check_token(text, now)];
    let at_expiry = check_at(EXPIRY_UNIX_S);
    assert!(!at_expiry.contains(&Ok(Scope::Write)), "{at_expiry:?}");
    let after_expiry = check_at(EXPIRY_UNIX_S + 1);
    assert!(after_expiry.iter().all(Result::is_err), "{after_expiry:?}");
}

fn tokens(secret: &[u8]) -> KeyTokens {
    KeyTokens::new(&ClusterKey::new(secret).expect("it is random enough"))
}

/// The last seed belongs to another cluster.
pub(crate) fn token_seeds() -> Vec<Vec<u8>> {
    let token = tokens(&secret()).issue(Scope::Read, EXPIRY_UNIX_S);
    let mut other_secret = secret();
    other_secret.reverse();
    let foreign_token = tokens(&other_secret).issue(Scope::Write, EXPIRY_UNIX_S);
    [format!("Bearer {token}"), token, foreign_token]
        .map(String::into_bytes)
        .to_vec()
}

/// Any token or PEM certificate authority that parses must round-trip.
pub(crate) fn fuzz_credentials(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    if let Ok(token) = text.parse::<Token>() {
        assert_eq!(token.expose().parse().as_ref(), Ok(&token));
        assert!(HeaderValue::from_str(token.expose()).is_ok());
    }
    if let Ok(authority) = Authority::from_pem(&text) {
        let reparsed = Authority::from_pem(&authority.to_pem()).expect("what was written is read");
        assert_eq!(reparsed.fingerprint(), authority.fingerprint());
    }
}

pub(crate) fn credentials_seeds() -> Vec<Vec<u8>> {
    let fingerprint = "5a".repeat(32);
    vec![
        format!("convoy2.user.{fingerprint}.{}\n", "0f".repeat(16)).into_bytes(),
        format!("convoy2.signed.{fingerprint}.e30.AA").into_bytes(),
        b"-----BEGIN PRIVATE KEY-----\nMAA=\n-----END PRIVATE KEY-----\n-----BEGIN CERTIFICATE-----\nMAA=\n-----END CERTIFICATE-----\n".to_vec(),
    ]
}
