//! TLS 1.3 between two holders of one secret, without a certificate authority.
//!
//! rustls has no external pre-shared keys. So both ends derive the same Ed25519 key pair from the
//! secret, and each trusts only a certificate that this pair has signed.

use std::io;
use std::sync::Arc;

use rcgen::{CertificateParams, KeyPair};
use rustls::client::Resumption;
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer, ServerName};
use rustls::server::WebPkiClientVerifier;
use rustls::version::TLS13;
use rustls::{
    ClientConfig, ClientConnection, Connection, RootCertStore, ServerConfig, ServerConnection,
};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use zeroize::Zeroizing;

use super::PROVIDER;
use crate::key::ClusterKey;
use crate::proof::Role;

const SEED_CONTEXT: &str = "convoy 2026-12-29 cluster key: TLS key pairs v1";
const PEER_NAME: &str = "peer.convoy.invalid";

/// What precedes the seed in the PKCS #8 form of an Ed25519 key (RFC 8410, section 10.3).
const PKCS8_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// A connection after [`KeyedTls::handshake`].
pub type KeyedStream = tokio_rustls::TlsStream<TcpStream>;

/// The TLS settings of both ends. Each end authenticates the other.
pub struct KeyedTls {
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
    name: ServerName<'static>,
}

impl KeyedTls {
    /// A handshake succeeds only between ends with the same `key` and the same `purpose`.
    ///
    /// # Errors
    /// If the TLS library rejects the derived key, which is not expected.
    pub fn new(key: &ClusterKey, purpose: &[u8]) -> io::Result<Self> {
        let material = Zeroizing::new([&key.keys().connections[..], purpose].concat());
        let seed = Zeroizing::new(blake3::derive_key(SEED_CONTEXT, &material));
        let private_key = PrivatePkcs8KeyDer::from([PKCS8_PREFIX, &seed[..]].concat());
        Self::from_private_key(private_key.into()).map_err(io::Error::other)
    }

    fn from_private_key(
        private_key: PrivateKeyDer<'static>,
    ) -> Result<Self, Box<dyn std::error::Error + Send + Sync>> {
        // The certificate is valid from 1975 to 4096, so clocks don't matter.
        let certificate = CertificateParams::new([PEER_NAME.to_owned()])?
            .self_signed(&KeyPair::try_from(&private_key)?)?;
        let chain = vec![certificate.der().clone()];
        let mut roots = RootCertStore::empty();
        roots.add(certificate.into())?;
        let roots = Arc::new(roots);
        let mut client = ClientConfig::builder_with_provider(Arc::clone(&PROVIDER))
            .with_protocol_versions(&[&TLS13])?
            .with_root_certificates(Arc::clone(&roots))
            .with_client_auth_cert(chain.clone(), private_key.clone_key())?;
        client.resumption = Resumption::disabled();
        let verifier = WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(&PROVIDER));
        let mut server = ServerConfig::builder_with_provider(Arc::clone(&PROVIDER))
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(verifier.build()?)
            .with_single_cert(chain, private_key)?;
        // A client that only sends would leave a ticket unread. Closing its socket would then reset
        // the connection, and discard what it sent last.
        server.send_tls13_tickets = 0;
        Ok(Self {
            client: Arc::new(client),
            server: Arc::new(server),
            name: PEER_NAME.try_into()?,
        })
    }

    /// Starts a connection for a caller that does its own I/O.
    ///
    /// # Errors
    /// If the system's random number generator fails.
    pub fn start(self, role: Role) -> io::Result<Connection> {
        let started = match role {
            Role::Dialer => ClientConnection::new(self.client, self.name).map(Connection::from),
            Role::Listener => ServerConnection::new(self.server).map(Connection::from),
        };
        started.map_err(io::Error::other)
    }

    /// Runs the handshake on `stream`.
    ///
    /// # Errors
    /// With the kind `InvalidData` if the peer has another key or purpose, or does not speak TLS.
    pub async fn handshake(self, stream: TcpStream, role: Role) -> io::Result<KeyedStream> {
        Ok(match role {
            Role::Dialer => {
                let connector = TlsConnector::from(self.client);
                connector.connect(self.name, stream).await?.into()
            }
            Role::Listener => TlsAcceptor::from(self.server).accept(stream).await?.into(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tls(secret: u8, purpose: &str) -> KeyedTls {
        KeyedTls::new(&ClusterKey::derive(&[secret]), purpose.as_bytes()).unwrap()
    }

    fn connect(dialer: KeyedTls, listener: KeyedTls) -> Result<(), rustls::Error> {
        let mut sender = dialer.start(Role::Dialer).unwrap();
        let mut receiver = listener.start(Role::Listener).unwrap();
        while sender.wants_write() {
            let mut bytes = Vec::new();
            sender.write_tls(&mut bytes).unwrap();
            receiver.read_tls(&mut &bytes[..]).unwrap();
            receiver.process_new_packets()?;
            std::mem::swap(&mut sender, &mut receiver);
        }
        assert!(!sender.is_handshaking() && !receiver.is_handshaking());
        Ok(())
    }

    #[test]
    fn handshake_needs_the_same_key_and_purpose() {
        assert_eq!(connect(tls(1, "a"), tls(1, "a")), Ok(()));
        assert!(connect(tls(1, "a"), tls(2, "a")).is_err());
        assert!(connect(tls(1, "a"), tls(1, "b")).is_err());
    }

    #[test]
    fn listener_rejects_a_dialer_without_the_key() {
        // The dialer trusts the listener, so only the listener can reject the handshake.
        let mut client = ClientConfig::clone(&tls(1, "a").client);
        client.client_auth_cert_resolver = tls(2, "a").client.client_auth_cert_resolver.clone();
        let stranger = KeyedTls {
            client: Arc::new(client),
            ..tls(2, "a")
        };
        let result = connect(stranger, tls(1, "a"));
        assert!(
            matches!(result, Err(rustls::Error::InvalidCertificate(_))),
            "{result:?}"
        );
    }
}
