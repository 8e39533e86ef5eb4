//! The TLS certificate authority of one *launch* (one start or resume of a multi-node run). The
//! node that hosts the rendezvous generates the authority and sends it to all nodes, which then
//! issue their own certificates. This gives a node no extra rights, because it has already proven
//! that it has the cluster key.

use std::path::Path;

use anyhow::Context;
use convoy_access::tls::{Authority, Identity, generate_key};
use convoy_common::ids::NodeId;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tempfile::TempDir;

/// Ten years: longer than any launch, so certificates never need renewing. Nothing trusts them
/// after the launch has ended.
const CERTIFICATE_LIFETIME_S: u64 = 3_650 * 86_400;

#[derive(Clone, Debug)]
pub(super) struct LaunchAuthority(Authority);

impl LaunchAuthority {
    pub(super) fn generate() -> anyhow::Result<Self> {
        let authority = Authority::generate();
        Ok(Self(
            authority.context("cannot create a certificate authority")?,
        ))
    }

    /// Creates the TLS identity for this node's coordinator and for this process's own requests.
    pub(super) fn identity(&self, host: &str) -> anyhow::Result<Identity> {
        let authority = self.0.clone();
        Ok(Identity::coordinator(
            authority,
            host,
            CERTIFICATE_LIFETIME_S,
        )?)
    }

    /// Writes an agent's credentials into a temporary folder, which is removed when dropped. The
    /// folder is created in `fallback` if the system's temporary folder is not writable.
    pub(super) fn certify_node(&self, node: &NodeId, fallback: &Path) -> anyhow::Result<TempDir> {
        let prefix = ".convoy-credentials-";
        let folder = TempDir::with_prefix(prefix)
            .or_else(|_| TempDir::with_prefix_in(prefix, fallback))
            .context("cannot create a folder for the agent's certificate: set TMPDIR to a writable folder")?;
        let (key, lifetime_s) = (generate_key()?, CERTIFICATE_LIFETIME_S);
        let chain = (self.0).certify_node(node, 0, key.public_key_raw(), lifetime_s)?;
        Identity::write_node(folder.path(), &key, &chain, lifetime_s)?;
        Ok(folder)
    }
}

impl Serialize for LaunchAuthority {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0.to_pem())
    }
}

impl<'de> Deserialize<'de> for LaunchAuthority {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let authority = Authority::from_pem(&String::deserialize(deserializer)?);
        authority.map(Self).map_err(serde::de::Error::custom)
    }
}
