//! Manages the keys during a *rotation*, in which the cluster's certificate authority is replaced
//! by a successor. The old authority signs the new one's key (a cross-certificate), so that clients
//! that trust only the old one can still connect. The design is in
//! `deploy/decisions/0024-rotating-the-authority.md`.

use std::sync::Arc;

use convoy_common::accounts::Rotation;
use rcgen::{BasicConstraints, IsCa};

use super::{Authority, ca_parameters};

/// A client that has missed more rotations than this needs a new token. The limit comes from
/// webpki, which follows at most six intermediate certificates.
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
        // Don't limit the path length: the cross-certificates of later rotations will follow this
        // one in a chain.
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        parameters.use_authority_key_identifier_extension = true;
        let cross_certificate = parameters.signed_by(successor.issuer.key(), &self.issuer)?;
        // Put this rotation's pair of certificates before the pairs of earlier rotations, and drop
        // the oldest beyond the limit.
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

    /// Returns the signer and partner that a coordinator must use in the current step of
    /// `rotation`, or `None` if this value lacks one of those keys.
    #[must_use]
    pub fn for_step(&self, rotation: Rotation) -> Option<Self> {
        // `rotation.trusted()` lists the signer's fingerprint first, then the partner's, if any.
        let find = |wanted| self.trusted().find(|own| own.fingerprint().0 == wanted);
        let keys: Option<Vec<_>> = rotation.trusted().into_iter().map(find).collect();
        let keys = keys?;
        Some(keys.first()?.with_partner(keys.get(1).copied()))
    }

    /// Whether this authority has replaced another one, which is no longer trusted.
    pub(crate) fn is_rotated(&self) -> bool {
        self.partner.is_none() && !self.cross_certificates.is_empty()
    }

    /// The authority whose fingerprint clients should trust. During a rotation that is the old one,
    /// since only it can verify every coordinator, whichever step each has reached.
    pub(super) fn oldest_trusted(&self) -> &Self {
        // The partner is the older authority if its certificate is among the signer's earlier ones.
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
