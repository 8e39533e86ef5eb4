//! The cluster key, proofs of it, and tokens.

use std::convert::Infallible;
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

/// Of a key's file.
const MOST_KEY_BYTES: usize = 4_096;

/// The last second of the tokens to begin with.
const UNTIL_UNIX_S: u64 = 1_800_000_000;

pub(crate) fn cluster_key(bytes: &[u8]) {
    let Some(proof) = proof_of_file(bytes) else {
        return;
    };
    let text = text_of(bytes);
    let line = text.as_bytes().trim_ascii();
    let is_even = line.len() >= 64 && line.len().is_multiple_of(2);
    let is_text = is_even && line.iter().all(u8::is_ascii_hexdigit);
    let same = if is_text {
        line.to_ascii_uppercase()
    } else {
        let digits = bytes.iter().map(|byte| format!("{byte:02x}"));
        digits.collect::<String>().into_bytes()
    };
    if same.len() <= MOST_KEY_BYTES {
        assert_eq!(proof_of_file(&same), Some(proof), "the key in digits");
    }
}

/// The file as an editor shows it.
fn text_of(bytes: &[u8]) -> String {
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

/// What the key of a file with this content proves, if it holds one.
fn proof_of_file(content: &[u8]) -> Option<Proof> {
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
    std::array::from_fn(|at| (at as u8).wrapping_mul(89).wrapping_add(10))
}

pub(crate) fn cluster_keys() -> Vec<Vec<u8>> {
    let digits: String = secret().iter().map(|byte| format!("{byte:02x}")).collect();
    let marked = format!("\u{feff}{digits}\r\n");
    vec![
        secret().to_vec(),
        format!("{digits}\r\n").into_bytes(),
        format!(" \t{digits}\n").into_bytes(),
        marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        marked.into_bytes(),
    ]
}

/// A service that answers everything alike, and says that it was asked.
#[derive(Clone)]
struct Answering(HeaderMap);

const ASKED: &str = "asked";

impl Service<Request<Body>> for Answering {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Ready<Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Request<Body>) -> Self::Future {
        let mut answer = Response::new(Body::empty());
        answer.headers_mut().clone_from(&self.0);
        answer
            .headers_mut()
            .insert(ASKED, HeaderValue::from_static("yes"));
        ready(Ok(answer))
    }
}

/// Nobody can make a proof by chance, so that both ends refuse whatever comes.
pub(crate) fn call_proof(bytes: &[u8]) {
    let Ok(value) = HeaderValue::from_bytes(bytes) else {
        return;
    };
    let key = ClusterKey::new(&secret()).expect("it is random enough");
    let call = Request::builder()
        .version(Version::HTTP_2)
        .header("content-type", "application/grpc")
        .header("convoy-auth", value.clone());
    let call = call.body(Body::empty()).expect("a call");
    let mut server = AccessLayer::new(Some(key.clone())).layer(Answering(HeaderMap::new()));
    is_refused(server.call(call).now_or_never());

    let mut answer = HeaderMap::new();
    answer.insert("convoy-proof", value);
    let mut client = AuthenticatedChannel::new(Answering(answer), Some(key));
    is_refused(client.call(Request::new(Body::empty())).now_or_never());
}

fn is_refused(answer: Option<Result<Response<Body>, Infallible>>) {
    let Ok(answer) = answer.expect("nothing is waited for");
    let status = Status::from_header_map(answer.headers()).expect("a refusal has a status");
    assert_eq!(status.code(), Code::Unauthenticated, "{status}");
    assert!(
        !answer.headers().contains_key(ASKED),
        "the service behind it was asked, or was believed"
    );
}

pub(crate) fn call_proofs() -> Vec<Vec<u8>> {
    let digits = "07".repeat(32);
    vec![
        format!("v1:1800000000:{digits}:{digits}").into_bytes(),
        format!("v1:{digits}").into_bytes(),
    ]
}

/// Inputs come from a token for looking, and nobody makes the hash of another by chance.
pub(crate) fn token(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return;
    };
    let tokens = tokens(&secret());
    let allowed = |now| [tokens.check(Some(text), now), tokens.check_token(text, now)];
    let in_time = allowed(UNTIL_UNIX_S);
    assert!(!in_time.contains(&Ok(Scope::Write)), "{in_time:?}");
    let late = allowed(UNTIL_UNIX_S + 1);
    assert!(late.iter().all(Result::is_err), "{late:?}");
}

fn tokens(secret: &[u8]) -> KeyTokens {
    KeyTokens::new(&ClusterKey::new(secret).expect("it is random enough"))
}

/// The last one is of another cluster.
pub(crate) fn token_examples() -> Vec<Vec<u8>> {
    let token = tokens(&secret()).issue(Scope::Read, UNTIL_UNIX_S);
    let mut other = secret();
    other.reverse();
    let strange = tokens(&other).issue(Scope::Write, UNTIL_UNIX_S);
    [format!("Bearer {token}"), token, strange]
        .map(String::into_bytes)
        .to_vec()
}

/// A token of a certificate authority is read as it is written, and damaged PEM is refused.
pub(crate) fn credentials(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    if let Ok(token) = text.parse::<Token>() {
        assert_eq!(token.expose().parse().as_ref(), Ok(&token));
        assert!(HeaderValue::from_str(token.expose()).is_ok());
    }
    if let Ok(authority) = Authority::from_pem(&text) {
        let again = Authority::from_pem(&authority.to_pem()).expect("what was written is read");
        assert_eq!(again.fingerprint(), authority.fingerprint());
    }
}

pub(crate) fn credentials_examples() -> Vec<Vec<u8>> {
    let fingerprint = "5a".repeat(32);
    vec![
        format!("convoy2.user.{fingerprint}.{}\n", "0f".repeat(16)).into_bytes(),
        format!("convoy2.signed.{fingerprint}.e30.AA").into_bytes(),
        b"-----BEGIN PRIVATE KEY-----\nMAA=\n-----END PRIVATE KEY-----\n-----BEGIN CERTIFICATE-----\nMAA=\n-----END CERTIFICATE-----\n".to_vec(),
    ]
}
