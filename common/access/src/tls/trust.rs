//! Which certificate authorities a client trusts. They are looked up at each handshake, since a
//! rotation changes them.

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

    pub(super) fn stamp(&self) -> u64 {
        match self {
            Self::Token(shared) => shared.lock().trust_stamp,
            Self::Identity(identity) => identity.trust_stamp(),
        }
    }
}
