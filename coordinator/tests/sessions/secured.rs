//! Test fixture: a coordinator with TLS and a certificate authority, which issues credentials for
//! every kind of principal.

use std::path::PathBuf;
use std::time::Duration;

use convoy_access::gate::{Audience, Claims, Principal};
use convoy_access::tls::{Authority, Credentials, Identity, Opener, Target, generate_key};
use convoy_access::{Access, Token, TokenKind};
use convoy_client::{AccountsClient, Caller, Connection, CoordinatorAddress, Endpoints};
use convoy_common::accounts::HostRole;
use convoy_coordinator::{CertificateSettings, Coordinator, CoordinatorSettings};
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

pub(super) struct SecuredCluster {
    pub(super) coordinator: Coordinator,
    pub(super) authority: Authority,
    folder: TempDir,
}

impl SecuredCluster {
    /// With `has_key`, the cluster key is also accepted, as during a migration to certificates.
    pub(super) async fn start(has_key: bool) -> Self {
        Self::with_authority(Authority::generate().unwrap(), has_key).await
    }

    pub(super) async fn with_authority(authority: Authority, has_key: bool) -> Self {
        let (mut settings, folder) = settings();
        let identity = CertificateSettings::default()
            .identity(authority.clone())
            .unwrap();
        settings.access = Access::Certified(identity, has_key.then(cluster_key));
        let credentials = folder.path().join("credentials");
        authority.write(&credentials).unwrap();
        settings.certificates.folder = Some(credentials);
        let coordinator = Coordinator::start(settings).await.unwrap();
        Self {
            coordinator,
            authority,
            folder,
        }
    }

    pub(super) fn credentials_folder(&self) -> PathBuf {
        self.folder.path().join("credentials")
    }

    /// Starts the coordinator again from its files, on another port.
    pub(super) async fn restart(self) -> Self {
        let credentials = self.credentials_folder();
        self.coordinator.shutdown().await;
        let data_dir = self.folder.path().join("coordinator");
        let mut settings = CoordinatorSettings::embedded_reopened(data_dir);
        let authority = Authority::read(&credentials).unwrap();
        let identity = settings.certificates.identity(authority.clone()).unwrap();
        settings.access = Access::Certified(identity, None);
        settings.certificates.folder = Some(credentials);
        Self {
            coordinator: Coordinator::start(settings).await.unwrap(),
            authority,
            folder: self.folder,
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

    pub(super) fn coordinator_credentials(&self) -> Credentials {
        let identity = CertificateSettings::default().identity(self.authority.clone());
        Credentials::default().with_identity(identity.unwrap())
    }

    pub(super) async fn change_accounts(&self, change: Change) {
        let accounts = AccountsClient::new(self.caller(&self.coordinator_credentials()));
        accounts.change("change", change).await.unwrap();
    }

    /// Adds a user and returns their credentials.
    pub(super) async fn user_with_lifetime(
        &self,
        name: &str,
        role: &str,
        lifetime_s: u64,
    ) -> Credentials {
        let (token, record) = self.token(TokenKind::User, name, role, lifetime_s);
        self.change_accounts(Change::AddUser(record)).await;
        token
    }

    pub(super) async fn user(&self, name: &str, role: &str) -> Credentials {
        self.user_with_lifetime(name, role, HOUR_S).await
    }

    pub(super) async fn join_token(&self, role: HostRole, lifetime_s: u64) -> Credentials {
        let (token, record) = self.token(TokenKind::Join(role), "", &role.to_string(), lifetime_s);
        self.change_accounts(Change::AddJoinToken(record)).await;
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
        let record = v1::NewToken {
            name: name.to_owned(),
            role: role.to_owned(),
            token_hash: token.hash().to_string(),
            lifetime_s: Some(lifetime_s),
        };
        (Credentials::default().with_token(token), record)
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

    /// Sends a request to the status API, and returns the status code and body.
    pub(super) async fn http(
        &self,
        credentials: &Credentials,
        method: &str,
        path: &str,
    ) -> (u16, String) {
        let response = self.http_stream(credentials, method, path).await;
        let status = response.status().as_u16();
        let body = response.into_body().collect().await.unwrap().to_bytes();
        (status, String::from_utf8_lossy(&body).into_owned())
    }

    pub(super) async fn http_stream(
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

/// Repeats `attempt` until it fails, which should happen within a second, and returns the error
/// message.
pub(super) async fn first_error<T, E: ToString>(attempt: impl AsyncFn() -> Result<T, E>) -> String {
    let mut ticks = tokio::time::interval(Duration::from_millis(100));
    let poll = async {
        loop {
            ticks.tick().await;
            if let Err(error) = attempt().await {
                return error.to_string();
            }
        }
    };
    tokio::time::timeout(super::TIMEOUT, poll).await.unwrap()
}
