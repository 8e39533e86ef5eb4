//! Renews the certificate of this node while its workers train.

use std::path::PathBuf;
use std::time::Duration;

use convoy_access::tls::{Identity, generate_key};
use convoy_client::{AccountsClient, Caller, Endpoints};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

/// How often to check whether renewal is due. Must be well below the shortest allowed certificate
/// lifetime.
const CHECK_PERIOD: Duration = Duration::from_millis(250);

/// The wait after a failure doubles up to this.
const MAX_RETRY_PERIOD: Duration = Duration::from_secs(600);

/// Runs until the future is dropped. Open connections keep their original certificate.
pub(crate) async fn keep_renewed(identity: Identity, folder: PathBuf, endpoints: Endpoints) {
    let mut wait = CHECK_PERIOD;
    loop {
        sleep(wait).await;
        if !identity.needs_renewal() {
            continue;
        }
        match request_certificate(folder.clone(), &endpoints).await {
            Ok(new_identity) => {
                identity.renew(&new_identity);
                tracing::info!("renewed the certificate");
                wait = CHECK_PERIOD;
            }
            Err(error) => {
                wait = MAX_RETRY_PERIOD.min(2 * wait);
                tracing::warn!(?wait, "the certificate was not renewed: {error:#}");
            }
        }
    }
}

/// Each certificate gets a new key.
async fn request_certificate(folder: PathBuf, endpoints: &Endpoints) -> anyhow::Result<Identity> {
    let key = generate_key()?;
    let accounts = AccountsClient::new(Caller::new(endpoints.clone()));
    let signed = accounts.renew(key.public_key_raw()).await?;
    let write = move || Identity::write_node(&folder, &key, &signed.chain, signed.lifetime_s);
    Ok(spawn_blocking(write).await??)
}
