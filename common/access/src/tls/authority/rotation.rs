//! The keys of a rotation, in which an authority is replaced by a successor. The design is in
//! `deploy/decisions/0024-rotating-the-authority.md`.

use std::sync::Arc;

use convoy_common::accounts::Rotation;
use rcgen::{BasicConstraints, IsCa};

use super::{Authority, ca_parameters};

/// A client that missed more rotations needs a new token. webpki follows at most six intermediate
/// certificates.
const MAX_MISSED_ROTATIONS: usize = 5;

impl Authority {
    /// Generates an authority that this one cross-signs, and returns both with the successor as the
    /// signer.
    ///
    /// # Errors
    /// If the system's random number generator fails.
    pub fn generate_successor(&self) -> Result<Self, rcgen::Error> {
        let successor = Self::generate()?;
        let mut parameters = ca_parameters(successor.issuer.key());
        // Later cross-certificates lie below this one in a chain.
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        parameters.use_authority_key_identifier_extension = true;
        let cross_certificate = parameters.signed_by(successor.issuer.key(), &self.issuer)?;
        let cross_certificates = [
            cross_certificate.pem().into(),
            Arc::clone(&self.certificate_pem),
        ]
        .into_iter()
        .chain(self.cross_certificates.iter().cloned());
        Ok(Self {
            cross_certificates: cross_certificates.take(2 * MAX_MISSED_ROTATIONS).collect(),
            ..successor.with_partner(Some(self))
        })
    }

    /// The keys that a coordinator has in this step of `rotation`; `None` if one is missing here.
    #[must_use]
    pub fn for_step(&self, rotation: Rotation) -> Option<Self> {
        let find = |wanted| self.trusted().find(|own| own.fingerprint().0 == wanted);
        let keys: Option<Vec<_>> = rotation.trusted().into_iter().map(find).collect();
        let keys = keys?;
        Some(keys.first()?.with_partner(keys.get(1).copied()))
    }

    /// Whether this authority has replaced another one, which is no longer trusted.
    pub(crate) fn is_rotated(&self) -> bool {
        self.partner.is_none() && !self.cross_certificates.is_empty()
    }

    /// The authority for clients to pin: during a rotation, only the old one vouches for all
    /// coordinators, whichever step they are in.
    pub(super) fn oldest_trusted(&self) -> &Self {
        let is_predecessor =
            |other: &&Self| self.cross_certificates.contains(&other.certificate_pem);
        self.partner
            .as_deref()
            .filter(is_predecessor)
            .unwrap_or(self)
    }

    pub(super) fn with_partner(&self, partner: Option<&Self>) -> Self {
        Self {
            partner: partner.map(|partner| Arc::new(partner.with_partner(None))),
            ..self.clone()
        }
    }
}
