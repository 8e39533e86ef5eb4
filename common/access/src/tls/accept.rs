//! Accepts incoming connections. One port serves both TLS and plaintext; the [`gate`](crate::gate)
//! module decides what plaintext callers may do.
//!
//! **Invariant:** handshakes run on a thread of their own, so that thousands of agents that
//! reconnect don't delay Raft's heartbeats.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::{BoxFuture, Fuse, FusedFuture};
use futures::{FutureExt, Stream, StreamExt, future};
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Handle};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;
use tokio_rustls::{LazyConfigAcceptor, StartHandshake};
use tonic::transport::server::{Connected, TcpIncoming};

use super::identity::BrowserCertResolver;
use super::verify::KeyPossessionVerifier;
use super::{CONVOY_ALPN, Identity, PROVIDER, RAFT_ALPN, Transport};
use crate::gate::{AccessDenied, Principal};
use crate::owner::check_owner_or_root;
use crate::{Access, NotOwner};

/// Measured from accepting the connection.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Concurrent handshakes. Further connections wait in the listen backlog.
const MAX_HANDSHAKES: usize = 16_384;

/// Concurrent handshakes that may skip the queue by claiming to be Raft. Limited because the claim
/// is unauthenticated.
const MAX_RAFT_HANDSHAKES: usize = 8;

/// The first byte of a TLS connection (RFC 8446, section 5.1). No HTTP request starts with it.
const HANDSHAKE_RECORD: u8 = 22;

/// The HTTP versions that a server offers over TLS.
#[derive(Clone, Copy, Debug)]
pub enum Protocols {
    Http1,
    Http1And2,
}

/// The remote end of a connection, stored in each request's extensions.
#[derive(Clone, Debug, Default)]
pub struct Peer {
    /// `None` if the OS did not report it.
    pub address: Option<SocketAddr>,
    pub(crate) is_tls: bool,
    /// The result of verifying the client certificate, if one was presented.
    pub(crate) certificate: Option<Result<Principal, AccessDenied>>,
    /// The result of looking up the peer's Unix user, which only [`Access::Owner`] does.
    pub(crate) owner_check: Option<Result<(), NotOwner>>,
}

impl Peer {
    /// Whether the connection is encrypted.
    #[must_use]
    pub fn is_tls(&self) -> bool {
        self.is_tls
    }
}

/// A connection that is ready for HTTP.
pub struct AcceptedConnection {
    transport: Box<dyn Transport>,
    peer: Peer,
    /// Completes when a certificate authority stops being trusted. The connection is then closed,
    /// since that authority may have authenticated it or one of its open calls. `None` without TLS.
    retirement: Option<Fuse<BoxFuture<'static, ()>>>,
}

/// Performs server handshakes. Plaintext only if the process's [`Access`] has no certificate.
#[derive(Clone, Debug)]
pub struct Acceptor {
    tls: Option<Arc<TlsServer>>,
    checks_owner: bool,
}

#[derive(Debug)]
struct TlsServer {
    identity: Identity,
    convoy_config: Arc<ServerConfig>,
    browser_config: Arc<ServerConfig>,
    raft_handshakes: Semaphore,
    handshake_runtime: Handle,
    /// Dropping this stops the handshake thread.
    _shutdown: oneshot::Sender<()>,
}

impl Acceptor {
    /// Starts the thread for handshakes, if `access` has a certificate.
    ///
    /// # Errors
    /// If the thread can't be started.
    pub fn new(access: &Access, protocols: Protocols) -> io::Result<Self> {
        let tls = access
            .identity()
            .map(|identity| TlsServer::new(identity, protocols));
        Ok(Self {
            tls: tls.transpose()?.map(Arc::new),
            checks_owner: access.is_owner_only(),
        })
    }

    /// Streams a listener's connections, dropping those whose handshake fails.
    pub fn incoming(
        self,
        listener: TcpListener,
    ) -> impl Stream<Item = io::Result<AcceptedConnection>> + Send {
        // Disable Nagle's algorithm so that small responses are not delayed. It must be set here,
        // because the server ignores its own setting.
        let sockets = TcpIncoming::from(listener).with_nodelay(Some(true));
        let accepted = sockets.map(move |socket| {
            let acceptor = self.clone();
            async move {
                match socket {
                    Ok(socket) => acceptor.accept(socket).await.map(Ok),
                    Err(error) => Some(Err(error)),
                }
            }
        });
        // `None` stands for a failed handshake, which is filtered out.
        accepted
            .buffer_unordered(MAX_HANDSHAKES)
            .filter_map(future::ready)
    }

    /// Returns `None` if the handshake fails or takes too long.
    pub async fn accept(&self, socket: TcpStream) -> Option<AcceptedConnection> {
        let address = socket.peer_addr().ok();
        let mut owner_check = None;
        if self.checks_owner {
            owner_check = Some(check_owner_or_root(&socket).await);
        }
        let accepted = match &self.tls {
            None => Ok(AcceptedConnection::plaintext(socket)),
            Some(tls) => within_timeout(Arc::clone(tls).accept(socket)).await,
        };
        let mut accepted = accepted
            .inspect_err(|error| tracing::debug!(?address, %error, "a TLS handshake failed"))
            .ok()?;
        accepted.peer.address = address;
        accepted.peer.owner_check = owner_check;
        Some(accepted)
    }
}

impl TlsServer {
    fn new(identity: &Identity, protocols: Protocols) -> io::Result<Self> {
        let builder = ServerConfig::builder_with_provider(Arc::clone(&PROVIDER))
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(io::Error::other)?;
        let finish = |mut config: ServerConfig| {
            config.alpn_protocols = match protocols {
                Protocols::Http1 => vec![b"http/1.1".to_vec()],
                Protocols::Http1And2 => vec![b"h2".to_vec(), b"http/1.1".to_vec()],
            };
            // A resumed session would outlive its certificate.
            config.send_tls13_tickets = 0;
            Arc::new(config)
        };
        let convoy_config = builder
            .clone()
            .with_client_cert_verifier(Arc::new(KeyPossessionVerifier));
        let browser_config = builder.with_no_client_auth();
        let runtime = Builder::new_current_thread().enable_time().build()?;
        let handshake_runtime = runtime.handle().clone();
        let (shutdown, dropped) = oneshot::channel();
        std::thread::Builder::new()
            .name("handshakes".to_owned())
            // The thread runs the spawned handshakes until `shutdown` is dropped.
            .spawn(move || runtime.block_on(dropped))?;
        Ok(Self {
            identity: identity.clone(),
            convoy_config: finish(convoy_config.with_cert_resolver(Arc::new(identity.clone()))),
            browser_config: finish(
                browser_config.with_cert_resolver(Arc::new(BrowserCertResolver(identity.clone()))),
            ),
            raft_handshakes: Semaphore::new(MAX_RAFT_HANDSHAKES),
            handshake_runtime,
            _shutdown: shutdown,
        })
    }

    /// Detects TLS by the first byte. Raft's handshakes run right here; all others queue for the
    /// handshake thread. The socket stays registered with the caller's reactor, even while the
    /// handshake runs on the other thread.
    async fn accept(self: Arc<Self>, socket: TcpStream) -> io::Result<AcceptedConnection> {
        let mut first_byte = [0];
        socket.peek(&mut first_byte).await?;
        if first_byte != [HANDSHAKE_RECORD] {
            return Ok(AcceptedConnection::plaintext(socket));
        }
        let start = LazyConfigAcceptor::new(Default::default(), socket).await?;
        if offers(&start, RAFT_ALPN)
            && let Ok(_permit) = self.raft_handshakes.try_acquire()
        {
            return self.handshake(start).await;
        }
        let handshake_runtime = self.handshake_runtime.clone();
        handshake_runtime
            .spawn(async move { within_timeout(self.handshake(start)).await })
            .await?
    }

    /// Only Convoy's own clients are asked for a certificate; ALPN tells them from browsers.
    async fn handshake(&self, start: StartHandshake<TcpStream>) -> io::Result<AcceptedConnection> {
        let config = match offers(&start, CONVOY_ALPN) {
            true => &self.convoy_config,
            false => &self.browser_config,
        };
        let stream = start.into_stream(Arc::clone(config)).await?;
        let presented = stream
            .get_ref()
            .1
            .peer_certificates()
            .and_then(<[_]>::first);
        // Subscribe first, so that no retirement after the check of the certificate is missed.
        let mut retirements = self.identity.retirements();
        let retirement = async move {
            // An error means that the identity is gone and nothing can be retired, so never
            // complete.
            if retirements.changed().await.is_err() {
                future::pending::<()>().await;
            }
        };
        // `Acceptor::accept` fills in `address` and `owner_check`.
        let peer = Peer {
            address: None,
            is_tls: true,
            certificate: presented.map(|leaf| self.identity.principal(leaf)),
            owner_check: None,
        };
        Ok(AcceptedConnection {
            transport: Box::new(stream),
            peer,
            retirement: Some(retirement.boxed().fuse()),
        })
    }
}

fn offers(start: &StartHandshake<TcpStream>, protocol: &[u8]) -> bool {
    let hello = start.client_hello();
    hello
        .alpn()
        .is_some_and(|mut offered| offered.any(|candidate| candidate == protocol))
}

async fn within_timeout(
    step: impl Future<Output = io::Result<AcceptedConnection>>,
) -> io::Result<AcceptedConnection> {
    timeout(HANDSHAKE_TIMEOUT, step).await?
}

impl AcceptedConnection {
    fn plaintext(socket: TcpStream) -> Self {
        Self {
            transport: Box::new(socket),
            peer: Peer::default(),
            retirement: None,
        }
    }
}

impl Connected for AcceptedConnection {
    type ConnectInfo = Peer;

    fn connect_info(&self) -> Peer {
        self.peer.clone()
    }
}

impl AsyncRead for AcceptedConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(retirement) = &mut self.retirement
            && (retirement.is_terminated() || retirement.poll_unpin(context).is_ready())
        {
            let reason = "the certificate authority was rotated";
            return Poll::Ready(Err(io::Error::new(
                io::ErrorKind::ConnectionAborted,
                reason,
            )));
        }
        Pin::new(&mut self.transport).poll_read(context, buffer)
    }
}

impl AsyncWrite for AcceptedConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.transport).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.transport).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.transport.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.transport).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.transport).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject;
    use rustls::{ClientConfig, RootCertStore};
    use tokio_rustls::TlsConnector;

    use super::*;
    use crate::tls::{Authority, COORDINATOR_NAME, generate_key};

    const SITE: &str = "site.example";

    /// Whether a browser that trusts only the root of `chain` accepts the server as `name`.
    async fn is_trusted(acceptor: &Acceptor, name: &'static str, chain: &str) -> bool {
        let mut roots = RootCertStore::empty();
        let root = CertificateDer::pem_slice_iter(chain.as_bytes()).last();
        roots.add(root.unwrap().unwrap()).unwrap();
        let config = ClientConfig::builder_with_provider(Arc::clone(&PROVIDER))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let socket = TcpStream::connect(listener.local_addr().unwrap()).await;
        let browser =
            TlsConnector::from(Arc::new(config)).connect(name.try_into().unwrap(), socket.unwrap());
        let server = acceptor.accept(listener.accept().await.unwrap().0);
        future::join(browser, server).await.0.is_ok()
    }

    #[tokio::test]
    async fn site_certificate_is_served_unless_the_cluster_name_is_requested() {
        let (key, folder) = (generate_key().unwrap(), tempfile::tempdir().unwrap());
        let [cluster_ca, site_ca] = [(); 2].map(|()| Authority::generate().unwrap());
        let [cluster_chain, site_chain] = [&cluster_ca, &site_ca]
            .map(|authority| authority.certify_coordinator(SITE, &key, 60).unwrap());
        let [chain_file, key_file] = ["chain", "key"].map(|name| folder.path().join(name));
        std::fs::write(&chain_file, &site_chain).unwrap();
        std::fs::write(&key_file, key.serialize_pem()).unwrap();
        let identity = Identity::coordinator(cluster_ca, "localhost", 60).unwrap();
        identity
            .load_site_certificate(&chain_file, &key_file)
            .unwrap();
        let access = Access::Certified(identity, None);
        let acceptor = Acceptor::new(&access, Protocols::Http1And2).unwrap();

        assert!(is_trusted(&acceptor, SITE, &site_chain).await);
        assert!(!is_trusted(&acceptor, SITE, &cluster_chain).await);
        assert!(is_trusted(&acceptor, COORDINATOR_NAME, &cluster_chain).await);
    }
}
