//! The cluster's certificate authority, which signs certificates and tokens. Every coordinator
//! holds its key. Replacing the authority with a new one is called a *rotation*.

mod rotation;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use convoy_common::ids::{JobId, NodeId};
use convoy_common::inputs::Digest;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SanType, SignatureAlgorithm,
    SigningKey,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use webpki::EndEntityCert;
use zeroize::Zeroizing;

use super::root::{CLAIMS_CONTEXT, COORDINATOR_URI, NODE_URI, Root};
use super::{COORDINATOR_NAME, NODE_NAME};
use crate::bearer::{Fingerprint, Token, TokenKind};
use crate::gate::{Audience, Claims};
use crate::unix_seconds;

/// The authority's certificate is valid for twenty years, as in Docker Swarm.
const LIFETIME_S: u64 = 7_300 * 86_400;

/// Certificates are backdated by this much, for hosts whose clocks are behind.
const BACKDATE_S: u64 = 3_600;

/// Length of an uncompressed P-256 point.
const PUBLIC_KEY_BYTES: usize = 65;

const RING_KEY_CONTEXT: &str = "convoy 2026-12-26 authority: ring keys v1";

pub(super) const CERTIFICATE_START: &str = "-----BEGIN CERTIFICATE";
const KEY_START: &str = "-----BEGIN PRIVATE KEY";

/// The key and the certificate of an authority. Clones share them.
#[derive(Clone)]
pub struct Authority {
    issuer: Arc<Issuer<'static, KeyPair>>,
    root: Root,
    certificate_pem: Arc<str>,
    /// Two PEM certificates per earlier authority, newest first: the one with which it signed its
    /// successor, and its own. They let clients that still trust an earlier authority verify this
    /// one.
    cross_certificates: Arc<[Arc<str>]>,
    /// During a rotation, the other authority. It is trusted, but does not sign.
    partner: Option<Arc<Self>>,
}

/// Generates a certificate key. P-256 gives fast handshakes and works in every browser.
///
/// # Errors
/// If the system's random number generator fails.
pub fn generate_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}

/// The public key of a node, as it came over the wire.
struct PublicKey<'a>(&'a [u8]);

impl PublicKeyData for PublicKey<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

impl Authority {
    /// Generates a new key and a self-signed certificate.
    ///
    /// # Errors
    /// If the system's random number generator fails.
    pub fn generate() -> Result<Self, rcgen::Error> {
        let key = generate_key()?;
        let certificate = ca_parameters(&key).self_signed(&key)?;
        Self::from_parts(&key.serialize_pem(), &certificate.pem())
    }

    /// Reads what [`Authority::to_pem`] wrote.
    ///
    /// # Errors
    /// If the key or the certificate is missing, or they don't match.
    pub fn from_pem(pem: &str) -> Result<Self, rcgen::Error> {
        // During a rotation the text has two authorities. The partner begins at the second key.
        let Some((second_key, _)) = pem.match_indices(KEY_START).nth(1) else {
            return Self::from_single_pem(pem);
        };
        let (signer, partner) = pem.split_at(second_key);
        Ok(Self::from_single_pem(signer)?.with_partner(Some(&Self::from_single_pem(partner)?)))
    }

    /// Reads a key, its certificate and any cross-certificates.
    fn from_single_pem(pem: &str) -> Result<Self, rcgen::Error> {
        let mut parts = pem.split(CERTIFICATE_START);
        let key = parts.next().unwrap_or_default();
        let mut certificates =
            parts.map(|rest| format!("{CERTIFICATE_START}{}\n", rest.trim_end()));
        let own = certificates
            .next()
            .ok_or(rcgen::Error::CouldNotParseCertificate)?;
        // A further key after the certificates would belong to a third authority.
        if pem[key.len()..].contains(KEY_START) {
            return Err(rcgen::Error::CouldNotParseCertificate);
        }
        Ok(Self {
            cross_certificates: certificates.map(Arc::from).collect(),
            ..Self::from_parts(key, &own)?
        })
    }

    fn from_parts(key: &str, certificate: &str) -> Result<Self, rcgen::Error> {
        let key = KeyPair::from_pem(key)?;
        let der = CertificateDer::from_pem_slice(certificate.as_bytes());
        let der = der.map_err(|_| rcgen::Error::CouldNotParseCertificate)?;
        // Check that the certificate belongs to the key.
        let public = EndEntityCert::try_from(&der).map(|parsed| parsed.subject_public_key_info());
        if !public.is_ok_and(|public| *public == key.subject_public_key_info()) {
            return Err(rcgen::Error::CouldNotParseCertificate);
        }
        Ok(Self {
            issuer: Arc::new(Issuer::new(ca_parameters(&key), key)),
            root: Root::new(der),
            certificate_pem: certificate.into(),
            cross_certificates: Arc::default(),
            partner: None,
        })
    }

    /// The secret keys and all certificates, for a backup or another coordinator.
    #[must_use]
    pub fn to_pem(&self) -> Zeroizing<String> {
        let key = Zeroizing::new(self.issuer.key().serialize_pem());
        let partner = self
            .partner
            .as_deref()
            .map(Self::to_pem)
            .unwrap_or_default();
        let cross_certificates = self.cross_certificates.concat();
        Zeroizing::new(
            [
                key.as_str(),
                &self.certificate_pem,
                &cross_certificates,
                &partner,
            ]
            .concat(),
        )
    }

    /// The certificates of the trusted authorities in PEM, the signer's first.
    pub(super) fn trusted_pem(&self) -> String {
        self.trusted()
            .map(|authority| &*authority.certificate_pem)
            .collect()
    }

    /// The signer, and during a rotation its partner.
    fn trusted(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(self.partner.as_deref())
    }

    pub(super) fn roots(&self) -> Vec<Root> {
        self.trusted()
            .map(|authority| authority.root.clone())
            .collect()
    }

    /// The hash of the authority's certificate, which tokens pin.
    #[must_use]
    pub fn fingerprint(&self) -> Fingerprint {
        self.root.fingerprint
    }

    /// Issues a node's certificate chain, in PEM. `epoch` is the node's epoch in
    /// [`convoy_common::accounts::Revocations`].
    ///
    /// # Errors
    /// If `public_key` is not a P-256 point.
    pub fn certify_node(
        &self,
        node: &NodeId,
        epoch: u32,
        public_key: &[u8],
        lifetime_s: u64,
    ) -> Result<String, rcgen::Error> {
        if public_key.len() != PUBLIC_KEY_BYTES {
            return Err(rcgen::Error::CouldNotParseKeyPair);
        }
        let mut parameters = CertificateParams::new([NODE_NAME.to_owned()])?;
        parameters
            .distinguished_name
            .push(DnType::CommonName, node.as_str());
        self.certify(
            parameters,
            &format!("{NODE_URI}{node}/{epoch}"),
            public_key,
            lifetime_s,
        )
    }

    /// The certificate also covers `host` and loopback, for browsers and scripts that trust this
    /// authority. The chain ends with cross-certificates, for clients that pin an earlier one.
    pub(super) fn certify_coordinator(
        &self,
        host: &str,
        key: &KeyPair,
        lifetime_s: u64,
    ) -> Result<String, rcgen::Error> {
        let names = [
            COORDINATOR_NAME,
            host.trim_matches(['[', ']']),
            "localhost",
            "127.0.0.1",
            "::1",
        ];
        let mut parameters = CertificateParams::new(names.map(str::to_owned))?;
        parameters
            .distinguished_name
            .push(DnType::CommonName, "Convoy coordinator");
        let chain = self.certify(
            parameters,
            COORDINATOR_URI,
            key.public_key_raw(),
            lifetime_s,
        )?;
        Ok(chain + &self.cross_certificates.concat())
    }

    fn certify(
        &self,
        mut parameters: CertificateParams,
        uri: &str,
        public_key: &[u8],
        lifetime_s: u64,
    ) -> Result<String, rcgen::Error> {
        set_validity(&mut parameters, lifetime_s);
        parameters
            .subject_alt_names
            .push(SanType::URI(uri.try_into()?));
        parameters.use_authority_key_identifier_extension = true;
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        let certificate = parameters.signed_by(&PublicKey(public_key), &self.issuer)?;
        Ok(certificate.pem() + &self.trusted_pem())
    }

    /// Issues a signed token, which coordinators and agents can verify without storing it.
    ///
    /// # Errors
    /// If the system's random number generator fails.
    pub fn sign(&self, claims: &Claims) -> Result<Token, rcgen::Error> {
        // Choose the authority whose fingerprint the token names. A token for agents must name the
        // current signer, because agents present no cross-certificates that lead to an older one.
        let pinned = match claims.audience {
            Audience::All => self.oldest_trusted(),
            Audience::Agents => self,
        };
        let claims = serde_json::to_vec(claims).map_err(|_| rcgen::Error::RingUnspecified)?;
        let signature = self
            .issuer
            .key()
            .sign(&[CLAIMS_CONTEXT, &claims].concat())?;
        let secret = [claims, signature].map(|part| URL_SAFE_NO_PAD.encode(part));
        Ok(Token::new(
            TokenKind::Signed,
            pinned.fingerprint(),
            &secret.join("."),
        ))
    }

    /// The secret with which a job's workers authenticate each other. Every coordinator derives the
    /// same value.
    #[must_use]
    pub fn ring_key(&self, job: &JobId) -> [u8; 32] {
        let key = Zeroizing::new(blake3::derive_key(
            RING_KEY_CONTEXT,
            self.issuer.key().serialized_der(),
        ));
        blake3::keyed_hash(&key, job.as_str().as_bytes()).into()
    }
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Authority({})", self.fingerprint())
    }
}

/// The CA's name is derived from the key alone and must never change: certificates name it as their
/// issuer.
fn ca_parameters(key: &KeyPair) -> CertificateParams {
    let id = Digest(blake3::hash(key.public_key_raw()).into()).short();
    let mut parameters = CertificateParams::default();
    parameters
        .distinguished_name
        .push(DnType::CommonName, format!("Convoy cluster {id}"));
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    parameters.key_usages = vec![
        KeyUsagePurpose::KeyCertSign,
        KeyUsagePurpose::DigitalSignature,
    ];
    set_validity(&mut parameters, LIFETIME_S);
    parameters
}

fn set_validity(parameters: &mut CertificateParams, lifetime_s: u64) {
    let now = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(unix_seconds());
    parameters.not_before = now - Duration::from_secs(BACKDATE_S);
    parameters.not_after = now + Duration::from_secs(lifetime_s);
}
