//! The certificates of a coordinator: its own, which it signs itself, and its site's.

use std::path::PathBuf;
use std::time::Duration;

use convoy_access::tls::{Authority, CredentialsError, Identity};
use convoy_common::config::CoordinatorConfig;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, MissedTickBehavior, interval};

/// Shorter than the shortest lifetime of a certificate.
const CHECK_PERIOD: Duration = Duration::from_millis(250);

/// The site's files are read again so often, since tools such as certbot replace them.
const SITE_PERIOD: Duration = Duration::from_secs(60);

/// How a coordinator makes and renews certificates.
#[derive(Clone, Debug)]
pub struct CertificateSettings {
    /// Of its own and those of nodes.
    pub lifetime_s: u64,
    /// The name or address at which others reach it.
    pub host: String,
    /// The files of the site's chain and of its key.
    pub site: Option<(PathBuf, PathBuf)>,
}

impl Default for CertificateSettings {
    fn default() -> Self {
        Self {
            lifetime_s: convoy_common::config::CERTIFICATE_LIFETIME_S,
            host: "localhost".to_owned(),
            site: None,
        }
    }
}

impl CertificateSettings {
    /// As the configuration says.
    #[must_use]
    pub fn from_file(file: &CoordinatorConfig) -> Self {
        Self {
            lifetime_s: file.certificate_lifetime_s,
            host: file.advertised(file.listen).host().to_owned(),
            site: file.site_certificate.clone().zip(file.site_key.clone()),
        }
    }

    /// A coordinator's first certificates.
    ///
    /// # Errors
    /// If those of the site can't be used.
    pub fn identity(&self, authority: Authority) -> Result<Identity, CredentialsError> {
        let identity = Identity::coordinator(authority, &self.host, self.lifetime_s)?;
        if let Some((chain, key)) = &self.site {
            identity.load_site_certificate(chain, key)?;
        }
        Ok(identity)
    }

    /// Keeps them valid for as long as it is polled.
    pub(crate) async fn renew(self, identity: Identity) {
        let mut checks = interval(CHECK_PERIOD);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut site_due = Instant::now() + SITE_PERIOD;
        loop {
            checks.tick().await;
            if let Some(authority) = identity.authority().filter(|_| identity.needs_renewal()) {
                match Identity::coordinator(authority.clone(), &self.host, self.lifetime_s) {
                    Ok(newer) => identity.renew(&newer),
                    Err(error) => tracing::error!(%error, "the certificate was not renewed"),
                }
            }
            if let Some((chain, key)) = self.site.clone().filter(|_| Instant::now() >= site_due) {
                site_due = Instant::now() + SITE_PERIOD;
                let identity = identity.clone();
                spawn_blocking(move || {
                    if let Err(error) = identity.load_site_certificate(&chain, &key) {
                        tracing::warn!(%error, "the site's certificate stays as it was");
                    }
                });
            }
        }
    }
}
