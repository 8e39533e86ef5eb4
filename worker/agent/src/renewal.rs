//! Renews this node's TLS certificate in the background, without interrupting its workers.

use std::path::PathBuf;
use std::time::Duration;

use convoy_access::tls::{Identity, generate_key, remember_authority};
use convoy_client::{AccountsClient, Caller, Endpoints};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::errors::error_text;

/// How often to check whether renewal is due. Must be well below the shortest allowed certificate
/// lifetime.
const CHECK_PERIOD: Duration = Duration::from_millis(250);

/// The delay between attempts doubles after each failure, up to this limit.
const MAX_RETRY_PERIOD: Duration = Duration::from_secs(600);

/// Renews the certificate whenever that is due, until the future is dropped. Open connections keep
/// their original certificate.
///
/// The coordinator sends the list of trusted certificate authorities with each certificate. When
/// the cluster replaces its authority (a *rotation*), the node therefore renews early to get the
/// new list. The node detects this when `leader_stamp`, which identifies the leader's list, differs
/// from [`Identity::trust_stamp`].
pub(crate) async fn keep_renewed(
    identity: Identity,
    folder: PathBuf,
    endpoints: Endpoints,
    mut leader_stamp: watch::Receiver<Option<u64>>,
) {
    let mut wait = CHECK_PERIOD;
    loop {
        tokio::select! {
            () = sleep(wait) => {}
            Ok(()) = leader_stamp.changed() => wait = CHECK_PERIOD,
        }
        let is_behind = leader_stamp
            .borrow()
            .is_some_and(|stamp| stamp != identity.trust_stamp());
        if !is_behind && !identity.needs_renewal() {
            continue;
        }
        match request_certificate(folder.clone(), &endpoints, is_behind).await {
            Ok(new_identity) => {
                identity.renew(&new_identity);
                tracing::info!("renewed this node's TLS certificate");
                wait = CHECK_PERIOD;
            }
            Err(error) => {
                wait = MAX_RETRY_PERIOD.min(2 * wait);
                tracing::warn!(
                    ?wait,
                    "cannot renew this node's TLS certificate (will retry): {}",
                    error_text(&error)
                );
            }
        }
    }
}

/// Generates a new key, has a coordinator sign it, and saves the key and certificate in `folder`.
async fn request_certificate(
    folder: PathBuf,
    endpoints: &Endpoints,
    is_rotation: bool,
) -> anyhow::Result<Identity> {
    let key = generate_key()?;
    let accounts = AccountsClient::new(Caller::new(endpoints.clone()));
    let signed = accounts.renew(key.public_key_raw()).await?;
    let write = move || {
        // Saving the certificate may replace the authority, so record the current one first.
        if is_rotation {
            remember_authority(&folder)?;
        }
        Identity::write_node(&folder, &key, &signed.chain, signed.lifetime_s)
    };
    Ok(spawn_blocking(write).await??)
}
