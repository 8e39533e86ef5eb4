//! Decides whether a job must run on nodes with a sandbox, because a non-admin user's network calls
//! restricted operators. The client decides this, since the coordinators don't read the network
//! file.

use convoy_client::{AccountsClient, Caller};
use convoy_common::accounts::Role;
use convoy_network::{NetworkFile, check_member_network};

/// Whether the network calls operators that this user may run only in a sandbox.
pub(super) async fn need_sandbox(
    caller: &Caller,
    file: Option<&NetworkFile>,
) -> anyhow::Result<bool> {
    // Only a cluster with a certificate authority, and so a fingerprint, has user accounts.
    let has_users = caller.endpoints().credentials().fingerprint().is_some();
    if !has_users || file.is_none_or(|file| check_member_network(&file.network).is_ok()) {
        return Ok(false);
    }
    let identity = AccountsClient::new(caller.clone()).identify().await?;
    Ok(identity.role == Some(Role::Member))
}
