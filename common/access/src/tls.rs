//! TLS 1.3 under the cluster's own certificate authority.
//!
//! Servers send the authority's certificate with their own, so a client needs only its fingerprint.
//! Certificates name a role, not a host: addresses may change, and ports may be forwarded.

mod accept;
mod authority;
mod connect;
mod files;
mod identity;
mod root;
mod verify;

use std::sync::{Arc, LazyLock};

use rustls::crypto::CryptoProvider;
use tokio::io::{AsyncRead, AsyncWrite};

pub use accept::{Accepted, Acceptor, Peer, Protocols};
pub use authority::{Authority, generate_key};
pub use connect::{ConnectError, Credentials, Opener, Target};
pub use files::{AUTHORITY_FILE, CredentialsError, fingerprint_in};
pub use identity::Identity;

/// In every certificate of that role. `.invalid` never resolves (RFC 6761).
const COORDINATOR_NAME: &str = "coordinator.convoy.invalid";
const NODE_NAME: &str = "node.convoy.invalid";

/// Offered beside `h2` and never selected. The first marks a program of Convoy, which gets the
/// cluster's certificate and may show one; the second marks Raft, whose handshakes are not queued.
const CONVOY_ALPN: &[u8] = b"convoy";
const RAFT_ALPN: &[u8] = b"convoy-raft";

#[expect(
    deprecated,
    reason = "it lacks post-quantum algorithms; the other provider takes a minute to build"
)]
static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    use rustls::crypto::ring::{cipher_suite, default_provider, kx_group};
    // No key exchange on P-384: a server picks it if it can, and it takes most of a handshake's time.
    Arc::new(CryptoProvider {
        kx_groups: vec![kx_group::X25519, kx_group::SECP256R1],
        cipher_suites: vec![
            cipher_suite::TLS13_AES_128_GCM_SHA256,
            cipher_suite::TLS13_AES_256_GCM_SHA384,
            cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
        ],
        ..default_provider()
    })
});

/// A connection of any kind.
pub trait Transport: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Transport for T {}
