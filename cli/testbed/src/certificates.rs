//! The certificate authority for local benchmark clusters that use TLS.

use std::path::Path;

use convoy_access::tls::{Authority, Credentials, Identity, generate_key};
use convoy_access::{Token, TokenKind};
use convoy_client::{AccountsClient, Caller};
use convoy_common::accounts::Role;
use convoy_common::config::CERTIFICATE_LIFETIME_S;
use convoy_proto::v1;
use convoy_proto::v1::account_change::Change;

/// The transport security between a cluster's processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Security {
    Plaintext,
    Tls,
}

/// Issues certificates without a coordinator, so that thousands of nodes need not join one by one.
#[derive(Clone, Debug)]
pub struct Signer(Authority);

impl Signer {
    /// Generates an authority and writes the coordinators' credentials to `folder`.
    pub(crate) fn create(folder: &Path) -> anyhow::Result<Self> {
        let authority = Authority::generate()?;
        authority.write(folder)?;
        Ok(Self(authority))
    }

    pub(crate) fn coordinator(&self) -> anyhow::Result<Credentials> {
        let identity = Identity::coordinator(self.0.clone(), "localhost", CERTIFICATE_LIFETIME_S)?;
        Ok(Credentials::default().with_identity(identity))
    }

    /// Adds an admin user and returns its credentials, so that calls carry a token as real users'
    /// calls do.
    pub(crate) async fn admin(&self, caller: Caller) -> anyhow::Result<Credentials> {
        let token = Token::generate(TokenKind::User, self.0.fingerprint())?;
        let user = v1::NewToken {
            name: "bench".to_owned(),
            role: Role::Admin.to_string(),
            token_hash: token.hash().to_string(),
            lifetime_s: None,
        };
        AccountsClient::new(caller)
            .change("add a user", Change::AddUser(user))
            .await?;
        Ok(Credentials::default().with_token(token))
    }

    /// Issues credentials for a node, and also writes them to `folder` if given.
    pub fn node(&self, name: &str, folder: Option<&Path>) -> anyhow::Result<Credentials> {
        let (node, key) = (name.to_owned().try_into()?, generate_key()?);
        let chain = self
            .0
            .certify_node(&node, 0, key.public_key_raw(), CERTIFICATE_LIFETIME_S)?;
        let identity = match folder {
            Some(folder) => Identity::write_node(folder, &key, &chain, CERTIFICATE_LIFETIME_S)?,
            None => Identity::node(&key, &chain, CERTIFICATE_LIFETIME_S)?,
        };
        Ok(Credentials::default().with_identity(identity))
    }
}
