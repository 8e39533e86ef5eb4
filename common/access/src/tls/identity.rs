//! The certificate of this process, which can be replaced while connections stay open.

use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};

use rcgen::KeyPair;
use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::sync::watch;
use zeroize::Zeroizing;

use super::files::{self, CredentialsError, NODE_FILE};
use super::root::Root;
use super::{Authority, COORDINATOR_NAME, PROVIDER, generate_key};
use crate::bearer::{Fingerprint, Token};
use crate::gate::{AccessDenied, Claims, Principal};
use crate::unix_seconds;

/// Starts the first line of `node.pem` and is followed by a Unix time in seconds. PEM readers skip
/// the line.
const RENEWAL_PREFIX: &str = "Renew after: ";

/// The TLS identity of a coordinator or a node. Clones share the certificates.
#[derive(Clone, Debug)]
pub struct Identity {
    certificates: Arc<RwLock<Certificates>>,
    trust_changes: watch::Sender<()>,
    retirements: watch::Sender<()>,
}

#[derive(Clone, Debug)]
struct Certificates {
    /// Issued by the cluster's authority.
    cluster: Arc<CertifiedKey>,
    renew_after_unix_s: u64,
    /// The trusted authorities, beginning with the issuer. There are two during a rotation.
    roots: Vec<Root>,
    authority: Option<Authority>,
    /// Supplied by the operator, for browsers and scripts.
    site: Option<Arc<CertifiedKey>>,
}

/// Presents the site certificate, if any, unless the client requests the cluster certificate by
/// SNI.
#[derive(Debug)]
pub(super) struct BrowserCertResolver(pub(super) Identity);

impl Identity {
    /// Creates a coordinator's identity. It issues its own certificate and keeps it only in memory.
    ///
    /// # Errors
    /// If `host` is not a valid host name or address.
    pub fn coordinator(
        authority: Authority,
        host: &str,
        lifetime_s: u64,
    ) -> Result<Self, CredentialsError> {
        let key = generate_key()?;
        let chain = authority.certify_coordinator(host, &key, lifetime_s)?;
        let pem = pem_with_renewal_time(&key, &chain, lifetime_s);
        Self::parse_with(
            &pem,
            Path::new("the coordinator's certificate"),
            Some(authority),
        )
    }

    /// Reads the credentials of a node.
    ///
    /// # Errors
    /// If the file is missing or damaged.
    pub fn read_node(folder: &Path) -> Result<Self, CredentialsError> {
        let path = folder.join(NODE_FILE);
        Self::parse(&files::read_required(&path)?, &path)
    }

    /// Stores a chain that a coordinator has signed for `key`, in one atomic write.
    ///
    /// # Errors
    /// If the key and the chain don't match, or writing fails.
    pub fn write_node(
        folder: &Path,
        key: &KeyPair,
        chain: &str,
        lifetime_s: u64,
    ) -> Result<Self, CredentialsError> {
        let pem = pem_with_renewal_time(key, chain, lifetime_s);
        let identity = Self::parse(
            &pem,
            Path::new("the certificate received from the coordinator"),
        )?;
        files::write(folder, NODE_FILE, &pem)?;
        Ok(identity)
    }

    /// Like [`Identity::write_node`], but stores nothing.
    ///
    /// # Errors
    /// If the key and the chain don't match.
    pub fn node(key: &KeyPair, chain: &str, lifetime_s: u64) -> Result<Self, CredentialsError> {
        Self::parse(
            &pem_with_renewal_time(key, chain, lifetime_s),
            Path::new("the node's certificate"),
        )
    }

    fn parse(pem: &str, path: &Path) -> Result<Self, CredentialsError> {
        Self::parse_with(pem, path, None)
    }

    fn parse_with(
        pem: &str,
        path: &Path,
        authority: Option<Authority>,
    ) -> Result<Self, CredentialsError> {
        // One text holds both the chain and the key.
        let cluster = certified_key(pem, pem).map_err(|reason| invalid(path, reason))?;
        let roots = match &authority {
            Some(authority) => authority.roots(),
            // A node's chain is its own certificate, followed by those of the trusted authorities.
            None => cluster
                .cert
                .iter()
                .skip(1)
                .cloned()
                .map(Root::new)
                .collect(),
        };
        if roots.is_empty() {
            return Err(invalid(path, "the CA certificate is missing".to_owned()));
        }
        let renewal = pem
            .lines()
            .find_map(|line| line.strip_prefix(RENEWAL_PREFIX)?.parse().ok());
        Ok(Self {
            trust_changes: watch::Sender::default(),
            retirements: watch::Sender::default(),
            certificates: Arc::new(RwLock::new(Certificates {
                cluster,
                // Without a renewal time, 0 makes the renewal due at once.
                renew_after_unix_s: renewal.unwrap_or_default(),
                roots,
                authority,
                site: None,
            })),
        })
    }

    /// The fingerprint of the issuing authority.
    #[must_use]
    pub fn fingerprint(&self) -> Fingerprint {
        self.read(|certificates| certificates.roots[0].fingerprint)
    }

    /// The fingerprints of the trusted authorities, the issuer's first.
    pub(crate) fn trusted(&self) -> Vec<Fingerprint> {
        self.read(|certificates| {
            certificates
                .roots
                .iter()
                .map(|root| root.fingerprint)
                .collect()
        })
    }

    /// A hash of the trusted authorities. It is equal on hosts that have the same issuer and trust
    /// the same authorities, and so shows whether they have completed the same step of a rotation
    /// (the replacement of the authority).
    #[must_use]
    pub fn trust_stamp(&self) -> u64 {
        let fingerprints: Vec<_> = self.trusted().iter().map(|trusted| trusted.0.0).collect();
        let hash = blake3::hash(fingerprints.as_flattened());
        u64::from_le_bytes(std::array::from_fn(|index| hash.as_bytes()[index]))
    }

    /// Signals each change of [`Identity::trust_stamp`].
    #[must_use]
    pub fn trust_changes(&self) -> watch::Receiver<()> {
        self.trust_changes.subscribe()
    }

    /// Signals when an authority is no longer trusted. All accepted connections are then closed.
    #[must_use]
    pub fn retirements(&self) -> watch::Receiver<()> {
        self.retirements.subscribe()
    }

    /// Verifies a client certificate and returns its owner.
    pub(super) fn principal(&self, leaf: &CertificateDer<'_>) -> Result<Principal, AccessDenied> {
        // Use the verdict of the first authority that recognises the certificate as its own. That
        // verdict may still be an error, such as expiry.
        let foreign = Err(AccessDenied::ForeignCertificate);
        self.read(|certificates| {
            let mut results = certificates.roots.iter().map(|root| root.principal(leaf));
            results.find(|result| *result != foreign)
        })
        .unwrap_or(foreign)
    }

    /// The claims of a signed token, if a trusted authority signed it.
    pub(crate) fn claims(&self, token: &Token) -> Option<Claims> {
        self.read(|certificates| {
            certificates
                .roots
                .iter()
                .find_map(|root| root.claims(token))
        })
    }

    /// `None` on nodes: only coordinators hold the authority's key.
    #[must_use]
    pub fn authority(&self) -> Option<Authority> {
        self.read(|certificates| certificates.authority.clone())
    }

    #[must_use]
    pub fn needs_renewal(&self) -> bool {
        unix_seconds() >= self.read(|certificates| certificates.renew_after_unix_s)
    }

    /// Uses the certificate and the authorities of `newer` for all new connections.
    pub fn renew(&self, newer: &Self) {
        let (before, after) = (self.trusted(), newer.trusted());
        let renewed = newer.read(Certificates::clone);
        let mut certificates = self
            .certificates
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        // The site certificate comes from the operator, so a renewal keeps it.
        let site = certificates.site.take();
        *certificates = Certificates { site, ..renewed };
        drop(certificates);
        if before != after {
            self.trust_changes.send_replace(());
        }
        if before.iter().any(|trusted| !after.contains(trusted)) {
            self.retirements.send_replace(());
        }
    }

    /// Loads the chain that is presented to browsers and scripts from now on.
    ///
    /// # Errors
    /// If a file can't be read or the key and the chain don't match. The previous chain then stays
    /// in use.
    pub fn load_site_certificate(&self, chain: &Path, key: &Path) -> Result<(), CredentialsError> {
        let site = certified_key(&files::read(chain)?, &files::read(key)?);
        let site = site
            .map_err(|reason| invalid(chain, format!("{reason} (key file: {})", key.display())))?;
        self.certificates
            .write()
            .unwrap_or_else(PoisonError::into_inner)
            .site = Some(site);
        Ok(())
    }

    fn read<T>(&self, accessor: impl FnOnce(&Certificates) -> T) -> T {
        accessor(
            &self
                .certificates
                .read()
                .unwrap_or_else(PoisonError::into_inner),
        )
    }
}

/// Renewal is due after 50 to 80 % of the lifetime, so that hosts that joined together don't renew
/// together. The jitter comes from the public key.
fn pem_with_renewal_time(key: &KeyPair, chain: &str, lifetime_s: u64) -> Zeroizing<String> {
    let random = key.public_key_raw().last().copied().unwrap_or_default();
    let percent = 50 + u64::from(random) % 31;
    let due = unix_seconds().saturating_add(lifetime_s.saturating_mul(percent) / 100);
    Zeroizing::new(format!(
        "{RENEWAL_PREFIX}{due}\n{}{chain}",
        key.serialize_pem()
    ))
}

fn certified_key(chain: &str, key: &str) -> Result<Arc<CertifiedKey>, String> {
    let chain = CertificateDer::pem_slice_iter(chain.trim_start_matches('\u{feff}').as_bytes());
    let chain: Vec<_> = chain
        .collect::<Result<_, _>>()
        .map_err(|error| error.to_string())?;
    if chain.is_empty() {
        return Err("it holds no certificate in PEM format".to_owned());
    }
    let key = PrivateKeyDer::from_pem_slice(key.trim_start_matches('\u{feff}').as_bytes());
    let key = key.map_err(|_| "no unencrypted private key in PEM format was found")?;
    let certified = CertifiedKey::from_der(chain, key, &PROVIDER);
    certified.map(Arc::new).map_err(|error| {
        match matches!(error, rustls::Error::InconsistentKeys(_)) {
            true => "the key does not match the first certificate".to_owned(),
            false => format!("{error}; keys may be RSA, ECDSA P-256 or P-384, or Ed25519"),
        }
    })
}

fn invalid(path: impl Into<PathBuf>, reason: String) -> CredentialsError {
    let path = path.into();
    CredentialsError::Invalid { path, reason }
}

impl ResolvesServerCert for Identity {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.read(|certificates| Arc::clone(&certificates.cluster)))
    }
}

impl ResolvesServerCert for BrowserCertResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let wants_cluster_certificate = hello.server_name() == Some(COORDINATOR_NAME);
        Some(self.0.read(|certificates| match &certificates.site {
            Some(site) if !wants_cluster_certificate => Arc::clone(site),
            Some(_) | None => Arc::clone(&certificates.cluster),
        }))
    }
}

impl ResolvesClientCert for Identity {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.read(|certificates| Arc::clone(&certificates.cluster)))
    }

    fn has_certs(&self) -> bool {
        true
    }
}
