//! Opens authenticated gRPC connections to coordinators and agents, over TLS or in plaintext.

use std::error::Error;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use convoy_common::address::CoordinatorAddress;
use futures::future::BoxFuture;
use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint};
use tower::{ServiceExt, service_fn};

use super::trust::TrustSource;
use super::verify::ServerVerifier;
use super::{CONVOY_ALPN, COORDINATOR_NAME, Identity, NODE_NAME, PROVIDER, RAFT_ALPN, Transport};
use crate::bearer::{Fingerprint, Token};
use crate::grpc::AuthenticatedChannel;
use crate::key::ClusterKey;
use crate::shared_token::SharedToken;

type BoxError = Box<dyn Error + Send + Sync>;
type OpenFuture = BoxFuture<'static, Result<Box<dyn Transport>, BoxError>>;

/// The credentials that a process presents to servers. A token or a certificate implies TLS. If
/// there is also a cluster key, it is used to fall back to plaintext for servers without TLS.
#[derive(Clone, Debug, Default)]
pub struct Credentials {
    key: Option<ClusterKey>,
    trust: Option<TrustSource>,
    token: Option<SharedToken>,
    identity: Option<Identity>,
}

/// The kind of server to connect to.
#[derive(Clone, Copy, Debug)]
pub enum Target<'a> {
    /// A coordinator, called by a client, an agent or a worker.
    Coordinator(&'a CoordinatorAddress),
    /// A coordinator, called by another coordinator.
    Raft,
    /// An agent.
    Node,
}

/// Opens the byte stream below TLS.
#[derive(Clone)]
pub struct Opener(Arc<dyn Fn(Uri) -> OpenFuture + Send + Sync>);

#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The server's certificate was rejected; retrying does not help.
    #[error("{0}")]
    Untrusted(String),
    #[error(transparent)]
    Transport(#[from] tonic::transport::Error),
}

#[derive(Debug, thiserror::Error)]
enum HandshakeError {
    #[error("{0}")]
    Untrusted(String),
    #[error(
        "the server does not speak TLS; it either has not run `convoy join` yet or is not part of this cluster"
    )]
    Plaintext,
    #[error("the TLS handshake failed: {0}")]
    Io(io::Error),
}

impl Credentials {
    #[must_use]
    pub fn with_key(self, key: Option<ClusterKey>) -> Self {
        Self { key, ..self }
    }

    /// Authenticates with `token`, replacing any other token or certificate.
    #[must_use]
    pub fn with_token(self, token: Token) -> Self {
        let token = SharedToken::new(token);
        Self {
            key: self.key,
            trust: Some(TrustSource::Token(token.clone())),
            token: Some(token),
            identity: None,
        }
    }

    /// Names the file of the token, which is rewritten when the cluster reports that its authority
    /// was rotated.
    #[must_use]
    pub fn saved_in(self, file: PathBuf) -> Self {
        if let Some(shared) = &self.token {
            shared.lock().file = Some(file);
        }
        self
    }

    /// Replaces a worker's token in all clones, for new connections.
    pub fn replace_token(&self, token: Token, trust_stamp: u64) {
        if let Some(shared) = &self.token {
            let mut state = shared.lock();
            (state.token, state.trust_stamp) = (token, trust_stamp);
        }
    }

    /// Identifies the authorities that these credentials trust; see [`Identity::trust_stamp`].
    #[must_use]
    pub fn trust_stamp(&self) -> Option<u64> {
        self.trust.as_ref().map(TrustSource::stamp)
    }

    /// Authenticates with this certificate, replacing any other token or certificate.
    #[must_use]
    pub fn with_identity(self, identity: Identity) -> Self {
        Self {
            key: self.key,
            trust: Some(TrustSource::Identity(identity.clone())),
            token: None,
            identity: Some(identity),
        }
    }

    /// Drops the token and certificate but still verifies servers. Used for forwarded requests.
    #[must_use]
    pub fn anonymous(self) -> Self {
        Self {
            token: None,
            identity: None,
            ..self
        }
    }

    #[must_use]
    pub fn key(&self) -> Option<&ClusterKey> {
        self.key.as_ref()
    }

    #[must_use]
    pub fn token(&self) -> Option<Token> {
        Some(self.token.as_ref()?.lock().token.clone())
    }

    /// The fingerprint of the cluster's authority; `None` without a token or a certificate.
    #[must_use]
    pub fn fingerprint(&self) -> Option<Fingerprint> {
        self.trust.as_ref().map(TrustSource::fingerprint)
    }

    /// Connects with the settings of `endpoint`, whose scheme must be `http`.
    ///
    /// # Errors
    /// If the server can't be reached or is not trusted.
    pub async fn connect(
        &self,
        endpoint: &Endpoint,
        target: Target<'_>,
        opener: Opener,
    ) -> Result<AuthenticatedChannel<Channel>, ConnectError> {
        // An `https://` address means that a reverse proxy is in front of the coordinator.
        let proxy = match target {
            Target::Coordinator(address) => Some(address).filter(|address| address.is_https()),
            Target::Raft | Target::Node => None,
        };
        if self.trust.is_some() || proxy.is_some() {
            let secured = self.tls_opener(opener.clone(), target, proxy)?;
            match secured.channel(endpoint).await {
                Ok(channel) => {
                    // A token or certificate replaces the cluster key. Without one, TLS only
                    // secures the way to the proxy, so the key is still needed.
                    let key = self.key.clone().filter(|_| self.trust.is_none());
                    let prefix = proxy.map_or("", CoordinatorAddress::path);
                    return Ok(AuthenticatedChannel::new(channel, key)
                        .over_tls(self.token.as_ref(), prefix));
                }
                Err(error) => match handshake_error(&error) {
                    Some(HandshakeError::Untrusted(reason)) => {
                        return Err(ConnectError::Untrusted(reason.clone()));
                    }
                    // The server has no certificate yet: fall back to plaintext below, unless the
                    // address itself demands TLS.
                    Some(HandshakeError::Plaintext) if self.key.is_some() && proxy.is_none() => {}
                    Some(HandshakeError::Plaintext | HandshakeError::Io(_)) | None => {
                        return Err(error.into());
                    }
                },
            }
        }
        Ok(AuthenticatedChannel::new(
            opener.channel(endpoint).await?,
            self.key.clone(),
        ))
    }

    /// Wraps `inner` in TLS that verifies the server as `target`.
    fn tls_opener(
        &self,
        inner: Opener,
        target: Target<'_>,
        proxy: Option<&CoordinatorAddress>,
    ) -> Result<Opener, ConnectError> {
        let untrusted = |error: &dyn Error| ConnectError::Untrusted(error.to_string());
        let (role_name, extra_protocols) = match target {
            Target::Coordinator(_) => (COORDINATOR_NAME, [CONVOY_ALPN].as_slice()),
            Target::Raft => (COORDINATOR_NAME, [CONVOY_ALPN, RAFT_ALPN].as_slice()),
            Target::Node => (NODE_NAME, [CONVOY_ALPN].as_slice()),
        };
        let verifier = ServerVerifier {
            trust: self.trust.clone(),
            role_name,
            trusts_system: proxy.is_some(),
        };
        let builder = ClientConfig::builder_with_provider(Arc::clone(&PROVIDER))
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(|error| untrusted(&error))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match &self.identity {
            Some(identity) => builder.with_client_cert_resolver(Arc::new(identity.clone())),
            None => builder.with_no_client_auth(),
        };
        config.resumption = rustls::client::Resumption::disabled();
        config.alpn_protocols = [b"h2".as_slice()]
            .iter()
            .chain(extra_protocols)
            .map(|name| name.to_vec())
            .collect();
        // A proxy is addressed by its host name. Convoy's own certificates name a role instead.
        let host = proxy.map_or(role_name, |proxy| proxy.host().trim_matches(['[', ']']));
        let name = ServerName::try_from(host.to_owned()).map_err(|error| untrusted(&error))?;
        let connector = TlsConnector::from(Arc::new(config));
        Ok(Opener::from_fn(move |uri| {
            let (opening, connector, name) = (inner.0(uri), connector.clone(), name.clone());
            async move {
                let stream = connector.connect(name, opening.await?).await;
                Ok::<_, BoxError>(stream.map_err(HandshakeError::from)?)
            }
        }))
    }
}

impl Opener {
    /// Connects to the endpoint's host and port.
    #[must_use]
    pub fn tcp() -> Self {
        let mut connector = HttpConnector::new();
        connector.set_nodelay(true);
        Self::from_fn(move |uri| {
            let connecting = connector.clone().oneshot(uri);
            async move { connecting.await.map(TokioIo::into_inner) }
        })
    }

    /// Connects by calling `open`, which is called again on every reconnect.
    pub fn from_fn<T: Transport, E: Into<BoxError>, F>(
        open: impl Fn(Uri) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<T, E>> + Send + 'static,
    {
        Self(Arc::new(move |uri| {
            let opening = open(uri);
            Box::pin(async move {
                Ok(Box::new(opening.await.map_err(Into::into)?) as Box<dyn Transport>)
            })
        }))
    }

    /// Adds a connect timeout, which does not cover the TLS handshake.
    #[must_use]
    pub fn with_timeout(self, limit: Duration) -> Self {
        Self(Arc::new(move |uri| {
            let opening = timeout(limit, self.0(uri));
            Box::pin(async move { opening.await.map_err(io::Error::from)? })
        }))
    }

    async fn channel(self, endpoint: &Endpoint) -> Result<Channel, tonic::transport::Error> {
        let connector =
            service_fn(move |uri| futures::TryFutureExt::map_ok(self.0(uri), TokioIo::new));
        endpoint.connect_with_connector(connector).await
    }
}

impl From<io::Error> for HandshakeError {
    fn from(error: io::Error) -> Self {
        let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
        // `ServerVerifier` reports its rejections as `General`.
        if let Some(rustls::Error::General(reason)) = cause {
            return Self::Untrusted(reason.clone());
        }
        match cause {
            // A server without TLS responds with bytes that are not a TLS record.
            Some(rustls::Error::InvalidMessage(_)) => Self::Plaintext,
            Some(_) | None => Self::Io(error),
        }
    }
}

fn handshake_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a HandshakeError> {
    std::iter::successors(Some(error), |error| (*error).source())
        .find_map(|error| error.downcast_ref())
}
