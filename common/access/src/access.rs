//! A process's authentication mode, which determines its credentials and where it may listen.

use std::net::IpAddr;
use std::path::Path;

use convoy_common::listen::{ExposedListenerError, ListenPolicy};

use crate::file::KeyFileError;
use crate::key::ClusterKey;
#[cfg(feature = "grpc")]
use crate::tls::{Credentials, Identity, Peer};

/// The authentication mode, selected by `credentials`, `--cluster-key FILE` or `--insecure`.
#[derive(Clone, Debug, Default)]
pub enum Access {
    /// A TLS certificate. While a cluster migrates to certificates, the cluster key is also
    /// accepted and used.
    #[cfg(feature = "grpc")]
    Certified(Identity, Option<ClusterKey>),
    /// A process of a `convoy run` that spans several nodes (an *allocation*). It accepts the
    /// cluster key from users' commands, but its own calls always use TLS and never fall back to
    /// the key.
    #[cfg(feature = "grpc")]
    Allocation(Identity, ClusterKey),
    /// Mutual proof of the shared cluster key.
    Keyed(ClusterKey),
    /// No authentication, by explicit request.
    Insecure,
    /// The default: no authentication, and listeners on loopback only.
    #[default]
    Loopback,
    /// Like `Loopback`, and only this process's Unix user and root are admitted. The default of
    /// `convoy run`.
    Owner,
}

impl Access {
    /// Reads the cluster key, if given. A key takes precedence over `insecure`.
    ///
    /// # Errors
    /// If the key file is unusable.
    pub fn open(cluster_key: Option<&Path>, insecure: bool) -> Result<Self, KeyFileError> {
        Ok(match (cluster_key, insecure) {
            (Some(path), _) => Self::Keyed(ClusterKey::read(path)?),
            (None, true) => Self::Insecure,
            (None, false) => Self::Loopback,
        })
    }

    /// Turns the default `Loopback` into `Owner`. Other modes were chosen explicitly, so they are
    /// kept.
    #[must_use]
    pub fn restricted_to_owner(self) -> Self {
        if matches!(self, Self::Loopback) {
            return Self::Owner;
        }
        self
    }

    #[must_use]
    pub fn is_owner_only(&self) -> bool {
        matches!(self, Self::Owner)
    }

    /// Checks that listening on `address` is allowed. Every listener calls this first.
    ///
    /// # Errors
    /// If the address is not loopback and the mode is `Loopback` or `Owner`.
    pub fn check_listen(&self, address: IpAddr) -> Result<(), ExposedListenerError> {
        self.listen_policy().check(address)
    }

    /// Where this mode allows listening.
    #[must_use]
    pub fn listen_policy(&self) -> ListenPolicy {
        match self {
            #[cfg(feature = "grpc")]
            Self::Certified(..) | Self::Allocation(..) => ListenPolicy::Credentials,
            Self::Keyed(_) => ListenPolicy::Credentials,
            Self::Insecure => ListenPolicy::Insecure,
            Self::Loopback | Self::Owner => ListenPolicy::Loopback,
        }
    }

    /// The key, if there is one.
    #[must_use]
    pub fn key(&self) -> Option<&ClusterKey> {
        match self {
            #[cfg(feature = "grpc")]
            Self::Certified(_, key) => key.as_ref(),
            #[cfg(feature = "grpc")]
            Self::Allocation(_, key) => Some(key),
            Self::Keyed(key) => Some(key),
            Self::Insecure | Self::Loopback | Self::Owner => None,
        }
    }
}

#[cfg(feature = "grpc")]
impl Access {
    /// Switches to `Certified` if `identity` is given, keeping any key.
    #[must_use]
    pub fn with_identity(self, identity: Option<Identity>) -> Self {
        match identity {
            Some(identity) => Self::Certified(identity, self.key().cloned()),
            None => self,
        }
    }

    /// The certificate, if there is one.
    #[must_use]
    pub fn identity(&self) -> Option<&Identity> {
        match self {
            Self::Certified(identity, _) | Self::Allocation(identity, _) => Some(identity),
            Self::Keyed(_) | Self::Insecure | Self::Loopback | Self::Owner => None,
        }
    }

    /// The certificate against which the credentials of `peer` are checked. An allocation has no
    /// user accounts, so this is `None` for its plaintext callers, which must then present the
    /// cluster key instead of a login token.
    pub(crate) fn identity_for(&self, peer: &Peer) -> Option<&Identity> {
        let identity = self.identity();
        identity.filter(|_| peer.is_tls() || !self.is_allocation())
    }

    #[must_use]
    pub fn is_allocation(&self) -> bool {
        matches!(self, Self::Allocation(..))
    }

    /// The credentials for outgoing calls.
    #[must_use]
    pub fn credentials(&self) -> Credentials {
        let key = self.key().filter(|_| !self.is_allocation());
        let credentials = Credentials::default().with_key(key.cloned());
        match self.identity() {
            Some(identity) => credentials.with_identity(identity.clone()),
            None => credentials,
        }
    }
}
