//! `convoy join`: exchanges a token for the credentials of a node or a coordinator.

mod coordinator;
mod node;

use std::collections::BTreeMap;
use std::process::ExitCode;

use anyhow::bail;
use convoy_access::tls::Credentials;
use convoy_access::{Token, TokenKind};
use convoy_cli::block_on;
use convoy_cli::failure::UsageError;
use convoy_client::{AccountsClient, Caller, ClientError, CoordinatorAddress, Endpoints};
use convoy_common::accounts::HostRole;
use convoy_common::limits::MAX_COORDINATORS;
use convoy_proto::v1;

use super::Host;
use crate::arguments::JoinArguments;
use crate::commands::login::read_token;

const WRONG_ROLE_MESSAGE: &str = "the coordinator sent credentials for the wrong role";

/// Sets this host up in the token's role and starts it. A rerun applies any changed flags.
pub(crate) fn join(arguments: &JoinArguments) -> anyhow::Result<ExitCode> {
    let token = read_token(arguments.token.as_deref())?;
    let TokenKind::Join(role) = token.kind() else {
        bail!(UsageError::new("this token is for `convoy login`: create a join token with `convoy cluster token node`".to_owned()));
    };
    check_flags(arguments, role)?;
    let mut host = Host::find(role, &arguments.host)?;
    host.check_cluster(token.fingerprint())?;
    block_on(async {
        match role {
            HostRole::Node => node::join(&mut host, arguments, token).await,
            HostRole::Coordinator => coordinator::join(&mut host, arguments, token).await,
        }
    })?;
    host.run()
}

/// Rejects flags that belong to the other role.
fn check_flags(arguments: &JoinArguments, role: HostRole) -> Result<(), UsageError> {
    let has_folders = !arguments.member_folders.is_empty();
    let flags = [
        (
            "--listen",
            HostRole::Coordinator,
            arguments.host.listen.is_some(),
        ),
        ("--name", HostRole::Node, arguments.name.is_some()),
        ("--slots", HostRole::Node, arguments.slots.is_some()),
        ("--no-gpus", HostRole::Node, arguments.no_gpus),
        ("--ephemeral", HostRole::Node, arguments.ephemeral),
        ("--member-folder", HostRole::Node, has_folders),
    ];
    match flags
        .iter()
        .find(|(_, owner, is_set)| *is_set && *owner != role)
    {
        Some((flag, owner, _)) => Err(UsageError::new(format!(
            "{flag} is for a {owner}, and this token is for a {role}"
        ))
        .hint(format!(
            "omit the flag, or use the command printed by `convoy cluster token {owner}`"
        ))),
        None => Ok(()),
    }
}

async fn exchange_token(
    arguments: &JoinArguments,
    token: Token,
    request: &v1::JoinRequest,
) -> Result<v1::JoinReply, ClientError> {
    let endpoints = Endpoints::from(arguments.address.clone()).with_fail_fast();
    let endpoints = endpoints.with_credentials(Credentials::default().with_token(token));
    AccountsClient::new(Caller::new(endpoints))
        .join(request)
        .await
}

fn coordinator_addresses(reply: &v1::JoinReply) -> BTreeMap<u64, CoordinatorAddress> {
    let parsed = reply
        .coordinators
        .iter()
        .filter_map(|(id, address)| Some((*id, address.parse().ok()?)));
    // Keep the highest ids, and leave one entry free for the address that the caller adds.
    parsed.rev().take(MAX_COORDINATORS - 1).collect()
}
