//! Who a request comes from, and what they may do.
//!
//! **Invariant:** a token is accepted over TLS alone, and counts before the connection's certificate.

mod denied;
mod principal;
mod rules;

use std::sync::Arc;
use std::time::Duration;

use convoy_common::accounts::{Accounts, Actor, Role};
use tokio::sync::watch;
use tokio::time::timeout;

pub use denied::Denied;
pub use principal::{Audience, Claims, Principal};
pub use rules::{Method, Route, Rule, method};

use crate::bearer::{Token, TokenKind};
use crate::tls::{Identity, Peer};
use crate::tokens::{Scope, Tokens, bearer};
use crate::{Access, unix_seconds};

/// A follower learns of a new token a heartbeat after the leader has acknowledged it.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(1);

/// Authenticates the requests of one server.
#[derive(Clone, Debug)]
pub struct Gate {
    /// Shared, since each call clones the gate.
    access: Arc<Access>,
    accounts: watch::Receiver<Accounts>,
}

impl Gate {
    /// `accounts` are those of a coordinator's state, or the revocations that an agent was sent.
    #[must_use]
    pub fn new(access: Access, accounts: watch::Receiver<Accounts>) -> Self {
        let access = Arc::new(access);
        Self { access, accounts }
    }

    /// The credentials of this process.
    #[must_use]
    pub fn access(&self) -> &Access {
        &self.access
    }

    /// As they are now, and whenever they change.
    #[must_use]
    pub fn accounts(&self) -> &watch::Receiver<Accounts> {
        &self.accounts
    }

    /// Whether requests need credentials at all.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.access.key().is_some() || self.access.identity().is_some()
    }

    /// Who sent an HTTP request with this header `Authorization`.
    ///
    /// # Errors
    /// Why they are not let in.
    pub async fn http_caller(
        &self,
        authorization: Option<&str>,
        peer: &Peer,
    ) -> Result<Principal, Denied> {
        let shown = authorization.and_then(bearer);
        let is_of_key = shown.is_some_and(Tokens::is_of_a_key);
        match (self.access.identity(), self.access.key()) {
            (None, None) => Ok(Principal::Unrestricted),
            (Some(_), None) if is_of_key => Err(Denied::KeyNotAccepted),
            (Some(identity), _) if !is_of_key => {
                self.token_holder(identity, authorization, peer).await
            }
            (Some(_), None) => Err(Denied::Missing),
            (_, Some(key)) => Ok(
                match Tokens::of(key).check(authorization, unix_seconds())? {
                    Scope::Read => Principal::Anonymous(Role::Viewer),
                    Scope::Write => Principal::Anonymous(Role::Admin),
                },
            ),
        }
    }

    /// Who made a gRPC call without a proof of the cluster key.
    pub(crate) async fn grpc_caller(
        &self,
        identity: &Identity,
        authorization: Option<&str>,
        peer: &Peer,
    ) -> Result<Principal, Denied> {
        match (authorization, &peer.certificate) {
            (None, Some(certified)) => {
                let principal = certified.clone()?;
                principal.check_current(self.accounts.borrow().revocations())?;
                Ok(principal)
            }
            (Some(_), _) | (None, None) => self.token_holder(identity, authorization, peer).await,
        }
    }

    /// Ends when the principal is revoked; none for those that can't be.
    pub(crate) fn revocation(
        &self,
        principal: &Principal,
    ) -> Option<impl Future<Output = Denied> + Send + use<>> {
        let (principal, mut accounts) = principal
            .is_revocable()
            .then(|| (principal.clone(), self.accounts.clone()))?;
        Some(async move {
            loop {
                let current = principal.check_current(accounts.borrow_and_update().revocations());
                if let Err(denied) = current {
                    return denied;
                }
                if accounts.changed().await.is_err() {
                    return std::future::pending().await;
                }
            }
        })
    }

    async fn token_holder(
        &self,
        identity: &Identity,
        authorization: Option<&str>,
        peer: &Peer,
    ) -> Result<Principal, Denied> {
        let shown = bearer(authorization.ok_or(Denied::Missing)?);
        let token: Token = shown.unwrap_or_default().parse()?;
        if !peer.is_tls {
            return Err(Denied::Plaintext);
        }
        if token.fingerprint() != identity.fingerprint() {
            return Err(Denied::ForeignToken);
        }
        let is_coordinator = identity.authority().is_some();
        let claims = match token.kind() {
            TokenKind::Signed => identity.root.claims(&token).ok_or(Denied::ForeignToken)?,
            TokenKind::User | TokenKind::Join(_) if is_coordinator => {
                self.await_stored(&token).await?
            }
            TokenKind::User | TokenKind::Join(_) => return Err(Denied::WrongAudience),
        };
        claims.check(is_coordinator, token.kind(), unix_seconds())?;
        claims
            .principal
            .check_current(self.accounts.borrow().revocations())?;
        Ok(claims.principal)
    }

    async fn await_stored(&self, token: &Token) -> Result<Claims, Denied> {
        let mut accounts = self.accounts.clone();
        loop {
            if let Some(found) = stored(&accounts.borrow_and_update(), token) {
                return found;
            }
            if !matches!(
                timeout(REPLICATION_TIMEOUT, accounts.changed()).await,
                Ok(Ok(()))
            ) {
                return Err(match accounts.borrow().is_untouched() {
                    true => Denied::NotCaughtUp,
                    false => Denied::UnknownToken(token.kind()),
                });
            }
        }
    }
}

/// Hashes are compared, so the time that it takes says nothing about a secret.
fn stored(accounts: &Accounts, token: &Token) -> Option<Result<Claims, Denied>> {
    let hash = token.hash();
    let claims = |principal, expires_unix_s| Claims {
        principal,
        expires_unix_s,
        audience: Audience::All,
    };
    if let Some((name, user)) = accounts.users().find(|(_, user)| user.token_hash == hash) {
        if user.is_revoked {
            return Some(Err(Denied::RevokedUser(name.clone())));
        }
        let principal = Principal::User {
            actor: Actor {
                name: name.clone(),
                role: user.role,
            },
            epoch: accounts.revocations().user_epoch(name),
            expires_unix_s: user.expires_unix_s,
        };
        return Some(Ok(claims(principal, user.expires_unix_s)));
    }
    let joining = accounts
        .join_tokens()
        .iter()
        .find(|known| known.token_hash == hash)?;
    Some(Ok(claims(
        Principal::Joining(joining.role),
        Some(joining.expires_unix_s),
    )))
}
