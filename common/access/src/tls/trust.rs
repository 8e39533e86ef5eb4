//! Determines which certificate authorities a TLS client trusts, from its token or its own
//! certificate. They are looked up at each handshake, since the cluster's authority can be replaced
//! while the client runs.

use super::Identity;
use crate::bearer::Fingerprint;
use crate::shared_token::SharedToken;

/// The credential that names the trusted authorities.
#[derive(Clone, Debug)]
pub(super) enum TrustSource {
    Token(SharedToken),
    Identity(Identity),
}

impl TrustSource {
    pub(super) fn fingerprint(&self) -> Fingerprint {
        match self {
            Self::Token(shared) => shared.lock().token.fingerprint(),
            Self::Identity(identity) => identity.fingerprint(),
        }
    }

    pub(super) fn trusted(&self) -> Vec<Fingerprint> {
        match self {
            Self::Token(_) => vec![self.fingerprint()],
            Self::Identity(identity) => identity.trusted(),
        }
    }

    /// A value that changes whenever the trusted authorities do.
    pub(super) fn stamp(&self) -> u64 {
        match self {
            Self::Token(shared) => shared.lock().trust_stamp,
            Self::Identity(identity) => identity.trust_stamp(),
        }
    }
}
