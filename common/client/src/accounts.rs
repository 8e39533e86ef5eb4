//! Client for the coordinators' `Accounts` service: users, tokens, joining hosts and certificates.

use std::time::Duration;

use convoy_access::tls::Credentials;
use convoy_access::{Token, TokenKind};
use convoy_common::accounts::Role;
use convoy_common::address::CoordinatorAddress;
use convoy_proto::v1;
use convoy_proto::v1::account_change::Change;
use convoy_proto::v1::accounts_client::AccountsClient as Stub;
use tonic::{Response, Status};

use crate::caller::{Caller, Origin};
use crate::connection::Connection;
use crate::error::ClientError;

/// Allows for an election and some retries.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The lifetime of the token that a user presents to agents; longer than any upload. Revoking the
/// user invalidates it earlier.
const NODE_TOKEN_LIFETIME_S: u64 = 86_400;

/// The caller's identity, as reported by the cluster.
#[derive(Clone, Debug)]
pub struct Whoami {
    /// Empty if the caller is not a user.
    pub user: String,
    /// None for hosts and workers.
    pub role: Option<Role>,
    /// The name of the cluster.
    pub cluster: String,
    /// The coordinators' advertised addresses.
    pub coordinators: Vec<CoordinatorAddress>,
}

/// Each method fails if the coordinator rejects the request or can't be reached.
#[derive(Clone, Debug)]
pub struct AccountsClient {
    caller: Caller,
}

impl AccountsClient {
    #[must_use]
    pub fn new(caller: Caller) -> Self {
        Self { caller }
    }

    /// Who the caller is, and where the coordinators are.
    pub async fn identify(&self) -> Result<Whoami, ClientError> {
        let reply = self
            .query("check the token", |mut stub| async move {
                stub.identify(v1::IdentifyRequest {}).await
            })
            .await?;
        Ok(Whoami {
            role: reply.role.parse().ok(),
            coordinators: reply
                .coordinators
                .iter()
                .filter_map(|text| text.parse().ok())
                .collect(),
            user: reply.user,
            cluster: reply.cluster,
        })
    }

    /// Lists all users by name, including revoked ones.
    pub async fn users(&self) -> Result<Vec<v1::UserView>, ClientError> {
        let list = |mut stub: Stub<Connection>| async move {
            stub.list_users(v1::ListUsersRequest {}).await
        };
        Ok(self.query("list the users", list).await?.users)
    }

    /// Applies an account change. `operation` completes "refused to ..." in error messages.
    pub async fn change(&self, operation: &'static str, change: Change) -> Result<(), ClientError> {
        let call = |connection, origin: Origin| {
            let request = v1::AccountChange {
                client_id: origin.client_id,
                sequence: origin.sequence,
                change: Some(change.clone()),
            };
            async move { Stub::new(connection).change(request).await }
        };
        self.caller
            .command(operation, CALL_TIMEOUT, call)
            .await
            .map(drop)
    }

    /// Reserves a coordinator id that has never been used.
    pub async fn reserve_coordinator(&self) -> Result<u64, ClientError> {
        let reserve = |mut stub: Stub<Connection>| async move {
            stub.reserve_coordinator(v1::ReserveCoordinatorRequest {})
                .await
        };
        Ok(self.query("reserve a coordinator id", reserve).await?.id)
    }

    /// Requests a signed token with at most the caller's rights.
    pub async fn issue_token(&self, request: v1::IssueTokenRequest) -> Result<Token, ClientError> {
        let operation = crate::find::Operation::query("issue a token");
        let issue = |connection| async move { Stub::new(connection).issue_token(request).await };
        let (address, reply) = self.caller.call(operation, CALL_TIMEOUT, issue).await?;
        let description = "a malformed token".to_owned();
        reply.token.parse().map_err(|_| ClientError::Malformed {
            address,
            description,
        })
    }

    /// The credentials to present to agents. They never contain a user's own token, which would let
    /// a node impersonate that user.
    pub async fn node_credentials(&self) -> Result<Credentials, ClientError> {
        let credentials = self.caller.endpoints().credentials().clone();
        if !matches!(
            credentials.token().as_ref().map(Token::kind),
            Some(TokenKind::User | TokenKind::Signed)
        ) {
            return Ok(credentials);
        }
        let request = v1::IssueTokenRequest {
            lifetime_s: NODE_TOKEN_LIFETIME_S,
            read_only: false,
            for_nodes: true,
        };
        match self.issue_token(request).await {
            Ok(token) => Ok(credentials.with_token(token)),
            // The coordinator has no certificate yet and was called with the cluster key.
            Err(_) if credentials.key().is_some() => {
                Ok(Credentials::default().with_key(credentials.key().cloned()))
            }
            Err(error) => Err(error),
        }
    }

    /// Exchanges the caller's join token for credentials.
    pub async fn join(&self, request: &v1::JoinRequest) -> Result<v1::JoinReply, ClientError> {
        self.query("let this host join", |mut stub| async move {
            stub.join(request.clone()).await
        })
        .await
    }

    /// Requests a new certificate for the calling node.
    pub async fn renew(&self, public_key: &[u8]) -> Result<v1::NodeCertificate, ClientError> {
        let renew = |mut stub: Stub<Connection>| async move {
            stub.renew(v1::RenewRequest {
                public_key: public_key.to_vec(),
            })
            .await
        };
        self.query("renew the certificate", renew).await
    }

    /// Advances the rotation of the certificate authority, and reports its progress.
    pub async fn rotate_authority(
        &self,
        request: v1::RotateAuthorityRequest,
    ) -> Result<v1::RotateAuthorityReply, ClientError> {
        let rotate =
            |mut stub: Stub<Connection>| async move { stub.rotate_authority(request).await };
        self.query("rotate the certificate authority", rotate).await
    }

    async fn query<T, Fut>(
        &self,
        operation: &'static str,
        call: impl Fn(Stub<Connection>) -> Fut,
    ) -> Result<T, ClientError>
    where
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        self.caller
            .query(operation, CALL_TIMEOUT, |connection| {
                call(Stub::new(connection))
            })
            .await
    }
}
