//! Authenticates HTTP and gRPC requests: resolves a token or client certificate to a [`Principal`],
//! checking expiry and revocation. Per-method authorization is in `gate/rules.rs`.
//!
//! **Invariant:** a [`Token`] is accepted only over TLS, and takes precedence over the connection's
//! certificate.

mod denied;
mod principal;
mod rules;

use std::sync::Arc;
use std::time::Duration;

use convoy_common::accounts::{Accounts, Actor, Role, User};
use tokio::sync::watch;
use tokio::time::timeout;

pub use denied::AccessDenied;
pub use principal::{Audience, Claims, Principal};
pub use rules::{MethodPolicy, Route, Rule, method_policy};

use crate::bearer::{Fingerprint, Token, TokenKind};
use crate::tls::{Identity, Peer};
use crate::tokens::{KeyTokens, Scope, bearer};
use crate::{Access, NotOwner, unix_seconds};

/// How long to wait before rejecting an unknown token. A new token reaches a follower one heartbeat
/// after the leader has acknowledged it.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(1);

/// Authenticates the requests of one server.
#[derive(Clone, Debug)]
pub struct Gate {
    /// Shared, since each call clones the gate.
    access: Arc<Access>,
    accounts: watch::Receiver<Accounts>,
}

impl Gate {
    /// On a coordinator, `accounts` is replicated state; on an agent, it holds only revocations.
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

    /// Watches the current accounts.
    #[must_use]
    pub fn accounts(&self) -> &watch::Receiver<Accounts> {
        &self.accounts
    }

    #[must_use]
    pub fn requires_credentials(&self) -> bool {
        self.access.key().is_some() || self.access.identity().is_some()
    }

    /// Authenticates an HTTP request by its `Authorization` header.
    ///
    /// A server with a certificate accepts a [`Token`], and one with the cluster key accepts tokens
    /// derived from that key. It may have both. With neither, it needs no token.
    ///
    /// # Errors
    /// If the credentials are missing or invalid.
    pub async fn authenticate_http(
        &self,
        authorization: Option<&str>,
        peer: &Peer,
    ) -> Result<Principal, AccessDenied> {
        let presented = authorization.and_then(bearer);
        let is_key_token = presented.is_some_and(KeyTokens::is_key_token);
        // The pair is this server's certificate and its cluster key.
        match (self.access.identity_for(peer), self.access.key()) {
            (None, None) => self.authenticate_without_credentials(peer),
            (Some(identity), _) if !is_key_token => {
                self.authenticate_token(identity, authorization, peer).await
            }
            // The caller sent a token derived from a key, but this server has no key.
            (Some(_), None) => Err(AccessDenied::KeyNotAccepted),
            (_, Some(key)) => Ok(
                match KeyTokens::new(key).check(authorization, unix_seconds())? {
                    Scope::Read => Principal::Anonymous(Role::Viewer),
                    Scope::Write => Principal::Anonymous(Role::Admin),
                },
            ),
        }
    }

    /// Admits everyone, or under [`Access::Owner`] only this process's Unix user and root.
    pub(crate) fn authenticate_without_credentials(
        &self,
        peer: &Peer,
    ) -> Result<Principal, AccessDenied> {
        if self.access.is_owner_only() {
            let unchecked = || Err(NotOwner::Unknown("no lookup was done".to_owned()));
            peer.owner_check.clone().unwrap_or_else(unchecked)?;
        }
        Ok(Principal::Unrestricted)
    }

    /// Authenticates a gRPC call that carries no proof of the cluster key.
    pub(crate) async fn authenticate_grpc(
        &self,
        identity: &Identity,
        authorization: Option<&str>,
        peer: &Peer,
    ) -> Result<Principal, AccessDenied> {
        match (authorization, &peer.certificate) {
            // Without a token, use the result of verifying the client certificate of the
            // connection.
            (None, Some(certificate)) => {
                let principal = certificate.clone()?;
                principal.check_not_revoked(self.accounts.borrow().revocations())?;
                Ok(principal)
            }
            // With neither a token nor a certificate, this call fails with `Missing`.
            (Some(_), _) | (None, None) => {
                self.authenticate_token(identity, authorization, peer).await
            }
        }
    }

    /// A future that resolves when `principal` is revoked; `None` if it is not revocable.
    pub(crate) fn revocation(
        &self,
        principal: &Principal,
    ) -> Option<impl Future<Output = AccessDenied> + Send + use<>> {
        if !principal.is_revocable() {
            return None;
        }
        let (principal, mut accounts) = (principal.clone(), self.accounts.clone());
        Some(async move {
            loop {
                let validity =
                    principal.check_not_revoked(accounts.borrow_and_update().revocations());
                if let Err(denied) = validity {
                    return denied;
                }
                if accounts.changed().await.is_err() {
                    // The accounts can no longer change, so no revocation will come.
                    return std::future::pending().await;
                }
            }
        })
    }

    async fn authenticate_token(
        &self,
        identity: &Identity,
        authorization: Option<&str>,
        peer: &Peer,
    ) -> Result<Principal, AccessDenied> {
        let presented = bearer(authorization.ok_or(AccessDenied::Missing)?);
        let token: Token = presented.unwrap_or_default().parse()?;
        if !peer.is_tls {
            return Err(AccessDenied::Plaintext);
        }
        // Only coordinators hold the authority, and only they store user and join tokens.
        let is_coordinator = identity.authority().is_some();
        let claims = match token.kind() {
            TokenKind::Signed => identity.claims(&token).ok_or(AccessDenied::ForeignToken)?,
            TokenKind::User | TokenKind::Join(_) if is_coordinator => {
                self.await_stored_claims(identity, &token).await?
            }
            TokenKind::User | TokenKind::Join(_) => return Err(AccessDenied::WrongAudience),
        };
        claims.check(is_coordinator, token.kind(), unix_seconds())?;
        claims
            .principal
            .check_not_revoked(self.accounts.borrow().revocations())?;
        Ok(claims.principal)
    }

    /// Looks up a user or join token, waiting for replication as long as the accounts keep
    /// changing.
    async fn await_stored_claims(
        &self,
        identity: &Identity,
        token: &Token,
    ) -> Result<Claims, AccessDenied> {
        let mut accounts = self.accounts.clone();
        loop {
            if let Some(result) = find_stored_claims(&accounts.borrow_and_update(), token) {
                return result;
            }
            if !matches!(
                timeout(REPLICATION_TIMEOUT, accounts.changed()).await,
                Ok(Ok(()))
            ) {
                // No update came in time, so choose the error. `is_own` says whether the token
                // names this cluster's current or an earlier authority.
                let (accounts, fingerprint) = (accounts.borrow(), token.fingerprint());
                let is_own = identity.trusted().contains(&fingerprint)
                    || accounts.former_authorities().contains(&fingerprint.0);
                return Err(match (accounts.is_untouched(), is_own) {
                    (true, _) => AccessDenied::NotCaughtUp,
                    (false, true) => AccessDenied::UnknownToken(token.kind()),
                    (false, false) => AccessDenied::ForeignToken,
                });
            }
        }
    }
}

/// Looks up a user or join token. Only hashes are compared, so timing reveals nothing about a
/// secret.
fn find_stored_claims(accounts: &Accounts, token: &Token) -> Option<Result<Claims, AccessDenied>> {
    let hash = token.hash();
    // A token contains the CA's fingerprint. If the CA has been replaced, the stored hash may be
    // that of the token with an earlier fingerprint.
    let former_hashes = (accounts.former_authorities().iter())
        .map(|former| token.with_fingerprint(Fingerprint(*former)).hash());
    let former_hashes: Vec<_> = former_hashes.collect();
    let is_match =
        |user: &User| user.token_hash == hash || former_hashes.contains(&user.token_hash);
    let claims = |principal, expires_unix_s| Claims {
        principal,
        expires_unix_s,
        audience: Audience::All,
    };
    if let Some((name, user)) = accounts.users().find(|(_, user)| is_match(user)) {
        if user.is_revoked {
            return Some(Err(AccessDenied::RevokedUser(name.clone())));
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
    let join_token = accounts
        .join_tokens()
        .iter()
        .find(|candidate| candidate.token_hash == hash)?;
    Some(Ok(claims(
        Principal::Joining(join_token.role),
        Some(join_token.expires_unix_s),
    )))
}
