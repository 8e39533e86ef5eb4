//! A coordinator with a certificate authority, and callers of every kind.

use std::time::Duration;

use convoy_access::gate::{Audience, Claims, Principal};
use convoy_access::tls::{Authority, Credentials, Identity, Opener, Target, generate_key};
use convoy_access::{Access, Token, TokenKind};
use convoy_client::{AccountsClient, Caller, Connection, CoordinatorAddress, Endpoints};
use convoy_common::accounts::HostRole;
use convoy_coordinator::{CertificateSettings, Coordinator};
use convoy_proto::v1;
use convoy_proto::v1::account_change::Change;
use http_body_util::BodyExt;
use tempfile::TempDir;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::transport::Endpoint;
use tower::ServiceExt;

use super::{cluster_key, settings};

pub(super) const HOUR_S: u64 = 3_600;

pub(super) struct Secured {
    pub(super) coordinator: Coordinator,
    pub(super) authority: Authority,
    _folder: TempDir,
}

impl Secured {
    /// With `has_key` it also accepts the cluster key, as during a move to certificates.
    pub(super) async fn start(has_key: bool) -> Self {
        let (mut settings, folder) = settings();
        let authority = Authority::generate().unwrap();
        let identity = CertificateSettings::default()
            .identity(authority.clone())
            .unwrap();
        settings.access = Access::Certified(identity, has_key.then(cluster_key));
        let coordinator = Coordinator::start(settings).await.unwrap();
        Self {
            coordinator,
            authority,
            _folder: folder,
        }
    }

    pub(super) fn address(&self) -> CoordinatorAddress {
        self.coordinator.address().into()
    }

    pub(super) fn endpoints(&self, credentials: &Credentials) -> Endpoints {
        Endpoints::from(self.address()).with_credentials(credentials.clone())
    }

    pub(super) fn caller(&self, credentials: &Credentials) -> Caller {
        Caller::new(self.endpoints(credentials))
    }

    pub(super) fn as_coordinator(&self) -> Credentials {
        let identity = CertificateSettings::default().identity(self.authority.clone());
        Credentials::default().with_identity(identity.unwrap())
    }

    pub(super) async fn change(&self, change: Change) {
        let accounts = AccountsClient::new(self.caller(&self.as_coordinator()));
        accounts.change("change", change).await.unwrap();
    }

    /// A user with the name and the role, whose token lives so long.
    pub(super) async fn user_for(&self, name: &str, role: &str, lifetime_s: u64) -> Credentials {
        let (token, new) = self.token(TokenKind::User, name, role, lifetime_s);
        self.change(Change::AddUser(new)).await;
        token
    }

    pub(super) async fn user(&self, name: &str, role: &str) -> Credentials {
        self.user_for(name, role, HOUR_S).await
    }

    pub(super) async fn join_token(&self, role: HostRole, lifetime_s: u64) -> Credentials {
        let (token, new) = self.token(TokenKind::Join(role), "", &role.to_string(), lifetime_s);
        self.change(Change::AddJoinToken(new)).await;
        token
    }

    fn token(
        &self,
        kind: TokenKind,
        name: &str,
        role: &str,
        lifetime_s: u64,
    ) -> (Credentials, v1::NewToken) {
        let token = Token::generate(kind, self.authority.fingerprint()).unwrap();
        let new = v1::NewToken {
            name: name.to_owned(),
            role: role.to_owned(),
            token_hash: token.hash().to_string(),
            lifetime_s: Some(lifetime_s),
        };
        (Credentials::default().with_token(token), new)
    }

    pub(super) fn node_identity(&self, name: &str, lifetime_s: u64) -> Identity {
        let (node, key) = (name.to_owned().try_into().unwrap(), generate_key().unwrap());
        let chain = self
            .authority
            .certify_node(&node, 0, key.public_key_raw(), lifetime_s);
        Identity::node(&key, &chain.unwrap(), lifetime_s).unwrap()
    }

    pub(super) fn node(&self, name: &str) -> Credentials {
        Credentials::default().with_identity(self.node_identity(name, HOUR_S))
    }

    pub(super) fn worker(&self, job: &str, node: &str) -> Credentials {
        let (job, node) = (
            job.to_owned().try_into().unwrap(),
            node.to_owned().try_into().unwrap(),
        );
        let claims = Claims {
            principal: Principal::Worker {
                job,
                node,
                epoch: 0,
            },
            expires_unix_s: None,
            audience: Audience::All,
        };
        Credentials::default().with_token(self.authority.sign(&claims).unwrap())
    }

    pub(super) async fn connect(&self, credentials: &Credentials) -> Connection {
        let address = self.address();
        connect(&address, Target::Coordinator(&address), credentials).await
    }

    /// The status and the text of the answer to a request of the status API.
    pub(super) async fn http(
        &self,
        credentials: &Credentials,
        method: &str,
        path: &str,
    ) -> (u16, String) {
        let answer = self.open(credentials, method, path).await;
        let status = answer.status().as_u16();
        let body = answer.into_body().collect().await.unwrap().to_bytes();
        (status, String::from_utf8_lossy(&body).into_owned())
    }

    pub(super) async fn open(
        &self,
        credentials: &Credentials,
        method: &str,
        path: &str,
    ) -> Response<Body> {
        let request = Request::builder()
            .method(method)
            .uri(path)
            .body(Body::empty());
        self.connect(credentials)
            .await
            .oneshot(request.unwrap())
            .await
            .unwrap()
    }
}

pub(super) async fn connect(
    address: &CoordinatorAddress,
    target: Target<'_>,
    credentials: &Credentials,
) -> Connection {
    let endpoint = Endpoint::from_shared(address.socket_url()).unwrap();
    credentials
        .connect(&endpoint, target, Opener::tcp())
        .await
        .unwrap()
}

/// Tries until the attempt fails, as it must once a second has passed.
pub(super) async fn first_error<T, E: ToString>(attempt: impl AsyncFn() -> Result<T, E>) -> String {
    let mut ticks = tokio::time::interval(Duration::from_millis(100));
    let failed = async {
        loop {
            ticks.tick().await;
            if let Err(error) = attempt().await {
                return error.to_string();
            }
        }
    };
    tokio::time::timeout(super::PATIENCE, failed).await.unwrap()
}
