//! The rustls verifiers for server and client certificates.

use std::sync::{Arc, LazyLock};

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::verify_tls13_signature;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    DigitallySignedStruct, DistinguishedName, Error, PeerIncompatible, RootCertStore,
    SignatureScheme,
};
use webpki::{EndEntityCert, KeyUsage};

use super::PROVIDER;
use super::root::Root;
use super::trust::TrustSource;
use crate::bearer::Fingerprint;

/// `None` if the system has no root certificates.
static SYSTEM_VERIFIER: LazyLock<Option<Arc<WebPkiServerVerifier>>> = LazyLock::new(|| {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    let builder = WebPkiServerVerifier::builder_with_provider(roots.into(), Arc::clone(&PROVIDER));
    builder.build().ok()
});

/// Verifies a server against the cluster's certificate authority, which is pinned by its
/// fingerprint. Failures are [`Error::General`] with a user-facing message.
#[derive(Debug)]
pub(super) struct ServerVerifier {
    pub(super) trust: Option<TrustSource>,
    /// The name of the role that the server must have.
    pub(super) role_name: &'static str,
    /// Whether to also accept a reverse proxy whose certificate the system trusts for its host
    /// name.
    pub(super) trusts_system: bool,
}

impl ServerVerifier {
    fn verify_pinned(
        &self,
        root: &Root,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), webpki::Error> {
        let leaf = EndEntityCert::try_from(leaf)?;
        root.verify(&leaf, intermediates, KeyUsage::server_auth(), now)?;
        let name = ServerName::try_from(self.role_name).map_err(|_| webpki::Error::BadDer)?;
        leaf.verify_is_valid_for_subject_name(&name)
    }

    fn explain_pinned(&self, error: &webpki::Error) -> String {
        if matches!(
            error,
            webpki::Error::CertExpired { .. } | webpki::Error::CertNotValidYet { .. }
        ) {
            return "its certificate has expired or is not valid yet; check the clocks of both hosts"
                .to_owned();
        }
        format!(
            "its certificate is not valid for {}: {error}",
            self.role_name
        )
    }

    /// Explains a chain without the pinned authority. `system_error` is why the system's root
    /// certificates rejected it too, if they were tried.
    fn explain_untrusted(&self, system_error: Option<Error>) -> String {
        let message = match self.trust.as_ref().map(TrustSource::fingerprint) {
            Some(Fingerprint(digest)) => format!(
                "it belongs to another cluster; check the address, or ask that cluster's admin \
                 for a token. Your credentials are for certificate authority {}",
                digest.short()
            ),
            None => "its certificate is not trusted: run `convoy login ADDRESS`".to_owned(),
        };
        match system_error {
            Some(error) => {
                format!(
                    "{message}. If the server is a proxy, set SSL_CERT_FILE to its CA \
                     certificate; the check against the system's CAs failed with: {error}"
                )
            }
            None => message,
        }
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        // The client knows only fingerprints, so it takes the authority's certificate from the
        // chain that the server sent: any one with a pinned fingerprint can serve as the root.
        let pinned = self.trust.as_ref().map(TrustSource::trusted);
        let pinned = pinned.unwrap_or_default();
        let roots = intermediates
            .iter()
            .map(|certificate| Root::new(certificate.clone().into_owned()));
        let mut pinned_error = None;
        for root in roots.filter(|root| pinned.contains(&root.fingerprint)) {
            match self.verify_pinned(&root, leaf, intermediates, now) {
                Ok(()) => return Ok(ServerCertVerified::assertion()),
                Err(error) => pinned_error = pinned_error.or(Some(error)),
            }
        }
        if let Some(error) = pinned_error {
            return Err(Error::General(self.explain_pinned(&error)));
        }
        // The chain lacks the pinned authority, so only a reverse proxy can still be accepted.
        if self.trusts_system
            && let Some(system) = SYSTEM_VERIFIER.as_ref()
        {
            return system
                .verify_server_cert(leaf, intermediates, name, ocsp, now)
                .map_err(|error| Error::General(self.explain_untrusted(Some(error))));
        }
        Err(Error::General(self.explain_untrusted(None)))
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(
            message,
            leaf,
            signature,
            &PROVIDER.signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        PROVIDER
            .signature_verification_algorithms
            .supported_schemes()
    }
}

/// Checks only that a client has the key of its certificate. [`Root::principal`] checks the
/// certificate after the handshake, so that the client gets a reason instead of an alert.
#[derive(Debug)]
pub(super) struct KeyPossessionVerifier;

impl ClientCertVerifier for KeyPossessionVerifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(
            message,
            leaf,
            signature,
            &PROVIDER.signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        PROVIDER
            .signature_verification_algorithms
            .supported_schemes()
    }
}
