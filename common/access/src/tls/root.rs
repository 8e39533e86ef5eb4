//! The public half of the cluster's certificate authority, which verifies certificates and signed
//! tokens.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use convoy_common::ids::NodeId;
use convoy_common::inputs::Digest;
use rustls::pki_types::{CertificateDer, UnixTime};
use webpki::{EndEntityCert, ExtendedKeyUsageValidator, KeyUsage};

use super::PROVIDER;
use crate::bearer::{Fingerprint, Token};
use crate::gate::{AccessDenied, Claims, Principal};

/// Prefixed to claims before signing, for domain separation: no certificate starts with these
/// bytes.
pub(super) const CLAIMS_CONTEXT: &[u8] = b"convoy signed token v1\0";

pub(super) const COORDINATOR_URI: &str = "convoy://coordinator";

/// Followed by `NAME/EPOCH`.
pub(super) const NODE_URI: &str = "convoy://node/";

/// The certificate of an authority.
#[derive(Clone, Debug)]
pub(crate) struct Root {
    pub(super) certificate: CertificateDer<'static>,
    pub(crate) fingerprint: Fingerprint,
}

impl Root {
    pub(super) fn new(certificate: CertificateDer<'static>) -> Self {
        let mut hash = [0; 32];
        hash.copy_from_slice(ring::digest::digest(&ring::digest::SHA256, &certificate).as_ref());
        let fingerprint = Fingerprint(Digest(hash));
        Self {
            certificate,
            fingerprint,
        }
    }

    /// Checks that `leaf` is valid at `now`, and that this authority signed it: directly, or by
    /// way of successors whose `cross_certificates` are given.
    pub(super) fn verify(
        &self,
        leaf: &EndEntityCert<'_>,
        cross_certificates: &[CertificateDer<'_>],
        usage: impl ExtendedKeyUsageValidator,
        now: UnixTime,
    ) -> Result<(), webpki::Error> {
        let anchors = [webpki::anchor_from_trusted_cert(&self.certificate)?];
        let algorithms = PROVIDER.signature_verification_algorithms.all;
        leaf.verify_for_usage(
            algorithms,
            &anchors,
            cross_certificates,
            now,
            usage,
            None,
            None,
        )
        .map(drop)
    }

    /// Verifies a client certificate and returns its owner.
    pub(super) fn principal(&self, leaf: &CertificateDer<'_>) -> Result<Principal, AccessDenied> {
        let leaf = EndEntityCert::try_from(leaf).map_err(|_| AccessDenied::ForeignCertificate)?;
        match self.verify(&leaf, &[], KeyUsage::client_auth(), UnixTime::now()) {
            Ok(()) => {}
            Err(webpki::Error::CertExpired { time, not_after }) => {
                let ago_s = time.as_secs().saturating_sub(not_after.as_secs());
                return Err(AccessDenied::ExpiredCertificate { ago_s });
            }
            Err(webpki::Error::CertNotValidYet { .. }) => {
                return Err(AccessDenied::CertificateNotYetValid);
            }
            Err(_) => return Err(AccessDenied::ForeignCertificate),
        }
        let principal = leaf.valid_uri_names().find_map(parse_uri);
        principal.ok_or(AccessDenied::ForeignCertificate)
    }

    /// The claims of a signed token, if this authority signed it.
    pub(crate) fn claims(&self, token: &Token) -> Option<Claims> {
        let (claims, signature) = token.secret().split_once('.')?;
        let claims = URL_SAFE_NO_PAD.decode(claims).ok()?;
        let signature = URL_SAFE_NO_PAD.decode(signature).ok()?;
        let message = [CLAIMS_CONTEXT, &claims].concat();
        EndEntityCert::try_from(&self.certificate)
            .ok()?
            .verify_signature(webpki::ring::ECDSA_P256_SHA256, &message, &signature)
            .ok()?;
        serde_json::from_slice(&claims).ok()
    }
}

fn parse_uri(uri: &str) -> Option<Principal> {
    if uri == COORDINATOR_URI {
        return Some(Principal::Coordinator);
    }
    let (node, epoch) = uri.strip_prefix(NODE_URI)?.split_once('/')?;
    Some(Principal::Node {
        node: NodeId::try_from(node.to_owned()).ok()?,
        epoch: epoch.parse().ok()?,
    })
}
