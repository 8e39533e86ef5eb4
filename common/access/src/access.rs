//! What a process was told about strangers.

use std::net::IpAddr;
use std::path::Path;

use convoy_common::listen::{ExposedListenerError, ListenPolicy};

use crate::file::KeyFileError;
use crate::key::ClusterKey;
#[cfg(feature = "grpc")]
use crate::tls::{Credentials, Identity};

/// What a process was told about strangers: `credentials`, `--cluster-key FILE`, `--insecure`, or nothing.
#[derive(Clone, Debug, Default)]
pub enum Access {
    /// It has a certificate. While the cluster moves to certificates, it also accepts and uses a key.
    #[cfg(feature = "grpc")]
    Certified(Identity, Option<ClusterKey>),
    /// Peers prove that they know the cluster key, and so does this process.
    Keyed(ClusterKey),
    /// Everyone is let in; someone said so.
    Insecure,
    /// Nothing was said: only this machine is let in.
    #[default]
    Loopback,
}

impl Access {
    /// Reads the key, if one is named. A key counts more than `insecure`.
    ///
    /// # Errors
    /// If the file is no good as a key, with what to do about it.
    pub fn open(cluster_key: Option<&Path>, insecure: bool) -> Result<Self, KeyFileError> {
        Ok(match (cluster_key, insecure) {
            (Some(path), _) => Self::Keyed(ClusterKey::read(path)?),
            (None, true) => Self::Insecure,
            (None, false) => Self::Loopback,
        })
    }

    /// Whether a listener on `address` is safe, or meant to be as it is. Every listener asks this first.
    ///
    /// # Errors
    /// If it is not, with what to do about it.
    pub fn check_listen(&self, address: IpAddr) -> Result<(), ExposedListenerError> {
        self.guard().check(address)
    }

    /// How strangers are kept out.
    #[must_use]
    pub fn guard(&self) -> ListenPolicy {
        match self {
            #[cfg(feature = "grpc")]
            Self::Certified(..) => ListenPolicy::Credentials,
            Self::Keyed(_) => ListenPolicy::Credentials,
            Self::Insecure => ListenPolicy::Insecure,
            Self::Loopback => ListenPolicy::Loopback,
        }
    }

    /// The key, if there is one.
    #[must_use]
    pub fn key(&self) -> Option<&ClusterKey> {
        match self {
            #[cfg(feature = "grpc")]
            Self::Certified(_, key) => key.as_ref(),
            Self::Keyed(key) => Some(key),
            Self::Insecure | Self::Loopback => None,
        }
    }
}

#[cfg(feature = "grpc")]
impl Access {
    /// The same with a certificate, if there is one.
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
            Self::Certified(identity, _) => Some(identity),
            Self::Keyed(_) | Self::Insecure | Self::Loopback => None,
        }
    }

    /// What this process shows to those that it calls.
    #[must_use]
    pub fn credentials(&self) -> Credentials {
        let credentials = Credentials::default().with_key(self.key().cloned());
        match self.identity() {
            Some(identity) => credentials.with_identity(identity.clone()),
            None => credentials,
        }
    }
}
