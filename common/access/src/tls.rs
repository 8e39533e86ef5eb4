//! TLS 1.3 under the cluster's own certificate authority.
//!
//! Servers send the authority's certificate with their own, so a client needs only its fingerprint.
//! Certificates name a role, not a host: addresses may change, and ports may be forwarded.

mod accept;
mod authority;
mod connect;
mod files;
mod identity;
mod keyed;
mod root;
mod trust;
mod verify;

use std::sync::{Arc, LazyLock};

use rustls::crypto::CryptoProvider;
use tokio::io::{AsyncRead, AsyncWrite};

pub use accept::{AcceptedConnection, Acceptor, Peer, Protocols};
pub use authority::{Authority, generate_key};
pub use connect::{ConnectError, Credentials, Opener, Target};
pub use files::{
    AUTHORITY_FILE, CredentialsError, fingerprint_in, has_trusted, remember_authority,
};
pub use identity::Identity;
pub use keyed::{KeyedStream, KeyedTls};

/// The DNS name in every certificate of the respective role. `.invalid` never resolves (RFC 6761).
const COORDINATOR_NAME: &str = "coordinator.convoy.invalid";
const NODE_NAME: &str = "node.convoy.invalid";

/// ALPN markers, offered alongside `h2` but never selected. The first identifies a Convoy client,
/// which gets the cluster's certificate and may present its own. The second identifies Raft, whose
/// handshakes skip the queue.
const CONVOY_ALPN: &[u8] = b"convoy";
const RAFT_ALPN: &[u8] = b"convoy-raft";

#[expect(
    deprecated,
    reason = "it lacks post-quantum algorithms; the other provider takes a minute to build"
)]
static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    use rustls::crypto::ring::{cipher_suite, default_provider, kx_group};
    // P-384 is omitted: servers prefer it, and it dominates the handshake time.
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

/// Any byte stream, with or without TLS.
pub trait Transport: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Transport for T {}
