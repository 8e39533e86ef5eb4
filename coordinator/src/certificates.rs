//! Issues and renews a coordinator's TLS certificate, and reloads the optional site certificate,
//! which the operator supplies as files.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use convoy_access::tls::{Authority, CredentialsError, Identity, remember_authority};
use convoy_common::config::CoordinatorConfig;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, MissedTickBehavior, interval};

/// How often to check whether the certificate needs renewal. Must be shorter than the shortest
/// allowed lifetime of a certificate.
const CHECK_PERIOD: Duration = Duration::from_millis(250);

/// The site certificate is reloaded because tools such as certbot replace its files.
const SITE_RELOAD_PERIOD: Duration = Duration::from_secs(60);

/// How a coordinator issues and renews certificates.
#[derive(Clone, Debug)]
pub struct CertificateSettings {
    /// Applies to both the coordinator's and the nodes' certificates.
    pub lifetime_s: u64,
    /// The name or address at which others reach the coordinator.
    pub host: String,
    /// The site certificate's chain file and key file.
    pub site: Option<(PathBuf, PathBuf)>,
    /// The folder of the authority's files, which a rotation rewrites.
    pub folder: Option<PathBuf>,
}

impl Default for CertificateSettings {
    fn default() -> Self {
        Self {
            lifetime_s: convoy_common::config::CERTIFICATE_LIFETIME_S,
            host: "localhost".to_owned(),
            site: None,
            folder: None,
        }
    }
}

impl CertificateSettings {
    #[must_use]
    pub fn from_file(file: &CoordinatorConfig) -> Self {
        Self {
            lifetime_s: file.certificate_lifetime_s,
            host: file.advertised(file.listen).host().to_owned(),
            site: file.site_certificate.clone().zip(file.site_key.clone()),
            folder: file.credentials.clone(),
        }
    }

    /// Creates a coordinator's initial TLS identity.
    ///
    /// # Errors
    /// If the site certificate can't be loaded.
    pub fn identity(&self, authority: Authority) -> Result<Identity, CredentialsError> {
        let identity = Identity::coordinator(authority, &self.host, self.lifetime_s)?;
        if let Some((chain, key)) = &self.site {
            identity.load_site_certificate(chain, key)?;
        }
        Ok(identity)
    }

    /// Stores `authority`, and only then makes `identity` use it.
    pub(crate) async fn install(
        &self,
        identity: &Identity,
        authority: Authority,
    ) -> anyhow::Result<()> {
        let folder = self
            .folder
            .clone()
            .context("the coordinator has no `credentials` folder configured")?;
        let renewed = Identity::coordinator(authority.clone(), &self.host, self.lifetime_s)?;
        let write = move || remember_authority(&folder).and_then(|()| authority.write(&folder));
        spawn_blocking(write).await??;
        identity.renew(&renewed);
        Ok(())
    }

    /// Keeps the certificates of `identity` up to date. Never returns.
    pub(crate) async fn renew(self, identity: Identity) {
        let mut checks = interval(CHECK_PERIOD);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut next_reload = Instant::now() + SITE_RELOAD_PERIOD;
        loop {
            checks.tick().await;
            if let Some(authority) = identity.authority().filter(|_| identity.needs_renewal()) {
                match Identity::coordinator(authority, &self.host, self.lifetime_s) {
                    Ok(renewed) => identity.renew(&renewed),
                    Err(error) => {
                        tracing::error!(%error, "could not renew the coordinator's TLS certificate; will retry")
                    }
                }
            }
            if let Some((chain, key)) = self.site.clone().filter(|_| Instant::now() >= next_reload)
            {
                next_reload = Instant::now() + SITE_RELOAD_PERIOD;
                let identity = identity.clone();
                spawn_blocking(move || {
                    if let Err(error) = identity.load_site_certificate(&chain, &key) {
                        tracing::warn!(%error, "could not reload `site_certificate`; still using the previous one");
                    }
                });
            }
        }
    }
}
