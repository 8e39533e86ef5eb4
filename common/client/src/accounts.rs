//! Users, tokens, joining and certificates.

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

/// An election and some retries.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Longer than any upload. A revocation ends it earlier.
const NODE_TOKEN_LIFETIME_S: u64 = 86_400;

/// A caller as the cluster knows them.
#[derive(Clone, Debug)]
pub struct Whoami {
    /// Empty for whoever is no user.
    pub user: String,
    /// None for hosts and workers.
    pub role: Option<Role>,
    /// The name of the cluster.
    pub cluster: String,
    /// As they advertise themselves.
    pub coordinators: Vec<CoordinatorAddress>,
}

/// Calls the service `Accounts`. Each method fails if the coordinator refuses or can't be found.
#[derive(Clone, Debug)]
pub struct AccountsClient {
    caller: Caller,
}

impl AccountsClient {
    /// With the credentials of `caller`.
    #[must_use]
    pub fn new(caller: Caller) -> Self {
        Self { caller }
    }

    /// Who the caller is, and where the coordinators are.
    pub async fn identify(&self) -> Result<Whoami, ClientError> {
        let reply = self
            .ask("check the token", |mut stub| async move {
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

    /// By name, revoked ones too.
    pub async fn users(&self) -> Result<Vec<v1::UserView>, ClientError> {
        let list = |mut stub: Stub<Connection>| async move {
            stub.list_users(v1::ListUsersRequest {}).await
        };
        Ok(self.ask("list the users", list).await?.users)
    }

    /// `what` names the change in errors, after "to".
    pub async fn change(&self, what: &'static str, change: Change) -> Result<(), ClientError> {
        let call = |connection,
                    Origin {
                        client_id,
                        sequence,
                    }| {
            let request = v1::AccountChange {
                client_id,
                sequence,
                change: Some(change.clone()),
            };
            async move { Stub::new(connection).change(request).await }
        };
        self.caller
            .command(what, CALL_TIMEOUT, call)
            .await
            .map(drop)
    }

    /// An id that no coordinator has had.
    pub async fn reserve_coordinator(&self) -> Result<u64, ClientError> {
        let reserve = |mut stub: Stub<Connection>| async move {
            stub.reserve_coordinator(v1::ReserveCoordinatorRequest {})
                .await
        };
        Ok(self.ask("give out an id", reserve).await?.id)
    }

    /// A signed token with at most the rights of the caller.
    pub async fn issue_token(&self, request: v1::IssueTokenRequest) -> Result<Token, ClientError> {
        let operation = crate::find::Operation::reading("issue a token");
        let issue = |connection| async move { Stub::new(connection).issue_token(request).await };
        let (address, reply) = self.caller.call(operation, CALL_TIMEOUT, issue).await?;
        let what = "a malformed token".to_owned();
        reply
            .token
            .parse()
            .map_err(|_| ClientError::Malformed { address, what })
    }

    /// What to show to agents: never a user's own token, with which a node could act as that user.
    pub async fn node_credentials(&self) -> Result<Credentials, ClientError> {
        let own = self.caller.endpoints().credentials().clone();
        if !matches!(
            own.token().map(Token::kind),
            Some(TokenKind::User | TokenKind::Signed)
        ) {
            return Ok(own);
        }
        let request = v1::IssueTokenRequest {
            lifetime_s: NODE_TOKEN_LIFETIME_S,
            read_only: false,
            for_nodes: true,
        };
        match self.issue_token(request).await {
            Ok(token) => Ok(own.with_token(token)),
            // The coordinator was called with the key, since it has no certificate yet.
            Err(_) if own.key().is_some() => {
                Ok(Credentials::default().with_key(own.key().cloned()))
            }
            Err(error) => Err(error),
        }
    }

    /// Exchanges the caller's join token for credentials.
    pub async fn join(&self, request: &v1::JoinRequest) -> Result<v1::JoinReply, ClientError> {
        self.ask("let this host join", |mut stub| async move {
            stub.join(request.clone()).await
        })
        .await
    }

    /// A new certificate for the calling node.
    pub async fn renew(&self, public_key: &[u8]) -> Result<v1::NodeCertificate, ClientError> {
        let renew = |mut stub: Stub<Connection>| async move {
            stub.renew(v1::RenewRequest {
                public_key: public_key.to_vec(),
            })
            .await
        };
        self.ask("renew the certificate", renew).await
    }

    async fn ask<T, Answer>(
        &self,
        what: &'static str,
        call: impl Fn(Stub<Connection>) -> Answer,
    ) -> Result<T, ClientError>
    where
        Answer: Future<Output = Result<Response<T>, Status>>,
    {
        self.caller
            .ask(what, CALL_TIMEOUT, |connection| call(Stub::new(connection)))
            .await
    }
}
