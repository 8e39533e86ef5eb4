//! `convoy user`, and the creation of user and join tokens. Tokens are generated locally; the
//! cluster receives only their hashes.

use std::process::ExitCode;

use anyhow::ensure;
use comfy_table::Cell;
use convoy_access::{Fingerprint, Token, TokenKind, unix_seconds};
use convoy_cli::display::list::{Column, list, or_dash};
use convoy_cli::failure::{UsageError, emit};
use convoy_cli::formatting::one_line;
use convoy_cli::timestamps::utc;
use convoy_client::{AccountsClient, Caller, CoordinatorAddress, JobsClient};
use convoy_common::accounts::{HostRole, Role};
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::UserName;
use convoy_output::{eprint_line, print_line};
use convoy_proto::v1;
use convoy_proto::v1::account_change::Change;
use convoy_status::JobState;
use serde::Serialize;

use super::block_on;
use super::cancel::open_jobs;
use crate::arguments::{OutputFormat, UserArguments, UserCommand};

/// A line of `convoy user ls`.
#[derive(Serialize)]
struct ListedUser {
    name: String,
    role: String,
    /// `active`, `expired` or `revoked`.
    state: &'static str,
    expires_unix_ms: Option<u64>,
}

const COLUMNS: [Column<ListedUser>; 4] = [
    Column::always("USER", |user| Cell::new(one_line(&user.name))),
    Column::always("ROLE", |user| Cell::new(one_line(&user.role))),
    Column::always("STATE", |user| Cell::new(user.state)),
    Column::always("EXPIRES", |user| or_dash(user.expires_unix_ms.map(utc))),
];

/// Adds, lists or revokes users.
pub(crate) fn user(arguments: &UserArguments) -> anyhow::Result<ExitCode> {
    let caller = arguments.coordinators.caller()?;
    let accounts = AccountsClient::new(caller.clone());
    block_on(async {
        match &arguments.command {
            UserCommand::Add { name, role, days } => {
                let token =
                    add_user(&accounts, fingerprint(&caller).await?, name, *role, *days).await?;
                eprint_line(format_args!(
                    "user {name} was added as {role}; send them this line, which is shown only once:"
                ));
                print_line(login_line(&shareable_address(&caller).await, &token));
            }
            UserCommand::Ls { output } => print_users(accounts.users().await?, *output)?,
            UserCommand::Revoke { name } => {
                ensure!(
                    accounts.identify().await?.user != name.as_str(),
                    Diagnostic::error(
                        Code::OTHER,
                        format!("you are logged in as {name}, and would lock yourself out")
                    )
                    .hint(
                        "ask another admin to revoke this user, or create an admin with `convoy \
                         user add NAME --role admin`"
                    )
                );
                accounts
                    .change("revoke the user", Change::RevokeUser(name.to_string()))
                    .await?;
                print_line(format_args!(
                    "user {name} is revoked, and their tokens no longer work"
                ));
                print_open_jobs(&caller, name).await;
            }
        }
        Ok(ExitCode::SUCCESS)
    })
}

/// Lists a revoked user's unfinished jobs. A failure is only a warning, as the revocation has
/// succeeded.
async fn print_open_jobs(caller: &Caller, owner: &UserName) {
    match open_jobs(&JobsClient::new(caller.clone()), owner).await {
        Ok(jobs) if jobs.is_empty() => print_line("they have no active jobs"),
        Ok(jobs) => {
            print_line("their jobs continue:");
            for job in jobs {
                let state = JobState::from(job.state());
                print_line(format_args!("  {} ({state})", job.job_id));
            }
            print_line(format_args!(
                "cancel them with `convoy cancel --owner {owner}`"
            ));
        }
        Err(error) => emit(
            &Diagnostic::warning(
                Code::OTHER,
                format!("any active jobs of this user continue, but they can't be listed: {error}"),
            )
            .hint(format!("try `convoy ps --owner {owner}`")),
        ),
    }
}

/// Implements `convoy cluster token`.
pub(super) async fn print_join_token(
    caller: &Caller,
    role: HostRole,
    hours: u32,
) -> anyhow::Result<()> {
    let token = add_join_token(
        &AccountsClient::new(caller.clone()),
        fingerprint(caller).await?,
        role,
        hours,
    )
    .await?;
    eprint_line(format_args!(
        "run this on a host within {hours} h to add it as a {role}:"
    ));
    print_line(join_line(&shareable_address(caller).await, &token));
    Ok(())
}

pub(super) async fn add_user(
    accounts: &AccountsClient,
    fingerprint: Fingerprint,
    name: &UserName,
    role: Role,
    days: Option<u32>,
) -> anyhow::Result<Token> {
    let token = Token::generate(TokenKind::User, fingerprint)?;
    let new_token = v1::NewToken {
        name: name.to_string(),
        role: role.to_string(),
        token_hash: token.hash().to_string(),
        lifetime_s: days.map(|days| u64::from(days) * 86_400),
    };
    accounts
        .change("add the user", Change::AddUser(new_token))
        .await?;
    Ok(token)
}

pub(super) async fn add_join_token(
    accounts: &AccountsClient,
    fingerprint: Fingerprint,
    role: HostRole,
    hours: u32,
) -> anyhow::Result<Token> {
    let token = Token::generate(TokenKind::Join(role), fingerprint)?;
    let new_token = v1::NewToken {
        name: String::new(),
        role: role.to_string(),
        token_hash: token.hash().to_string(),
        lifetime_s: Some(u64::from(hours) * 3_600),
    };
    accounts
        .change("add the join token", Change::AddJoinToken(new_token))
        .await?;
    Ok(token)
}

pub(super) fn join_line(address: &CoordinatorAddress, token: &Token) -> String {
    format!(
        "convoy join {} --token {}",
        address_argument(address),
        token.expose()
    )
}

pub(super) fn login_line(address: &CoordinatorAddress, token: &Token) -> String {
    format!(
        "convoy login {} --token {}",
        address_argument(address),
        token.expose()
    )
}

/// Formats an address for a shell command. Drops `http://`, which would suggest plaintext, and
/// quotes IPv6 brackets.
fn address_argument(address: &CoordinatorAddress) -> String {
    let text = address.to_string().replacen("http://", "", 1);
    match text.contains('[') {
        true => format!("'{text}'"),
        false => text,
    }
}

/// Returns the address in use or, if that is loopback, a coordinator's advertised address.
async fn shareable_address(caller: &Caller) -> CoordinatorAddress {
    let current = current_coordinator(caller);
    if !current.is_loopback() {
        return current;
    }
    let identity = AccountsClient::new(caller.clone()).identify().await;
    let advertised = identity
        .ok()
        .and_then(|identity| identity.coordinators.into_iter().next());
    advertised.unwrap_or(current)
}

/// The last known leader, or else the first configured coordinator.
pub(super) fn current_coordinator(caller: &Caller) -> CoordinatorAddress {
    let endpoints = caller.endpoints();
    // A list of coordinators is never empty.
    endpoints
        .leader()
        .unwrap_or_else(|| endpoints.addresses()[0].clone())
}

/// Returns the fingerprint of the cluster's certificate authority, which new tokens must contain.
async fn fingerprint(caller: &Caller) -> anyhow::Result<Fingerprint> {
    let credentials = caller.endpoints().credentials();
    if credentials.token().is_some() {
        // If the authority was replaced after the caller's token was issued, any request updates
        // the token, and with it the fingerprint.
        AccountsClient::new(caller.clone()).identify().await?;
    }
    Ok(credentials.fingerprint().ok_or_else(|| {
        UsageError(
            Diagnostic::error(
                Code::ACCESS_DENIED,
                "cannot create a token because you are not logged in",
            )
            .hint("run `convoy login` as an admin")
            .hint(
                "a cluster that uses a shared key or no authentication does not support tokens; to \
                 create one that does, use `convoy cluster init`",
            ),
        )
    })?)
}

fn print_users(users: Vec<v1::UserView>, output: OutputFormat) -> anyhow::Result<()> {
    let to_row = |user: v1::UserView| ListedUser {
        state: match (user.is_revoked, user.expires_unix_s) {
            (true, _) => "revoked",
            (false, Some(expiry)) if expiry < unix_seconds() => "expired",
            (false, _) => "active",
        },
        name: user.name,
        role: user.role,
        expires_unix_ms: user
            .expires_unix_s
            .map(|seconds| seconds.saturating_mul(1_000)),
    };
    let users: Vec<ListedUser> = users.into_iter().map(to_row).collect();
    match output {
        OutputFormat::Table => print_line(list(&COLUMNS, false, &users)),
        OutputFormat::Json => print_line(serde_json::to_string_pretty(
            &serde_json::json!({ "users": users }),
        )?),
    }
    Ok(())
}
