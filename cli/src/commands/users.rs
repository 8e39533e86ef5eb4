//! `convoy user`, and the tokens of users and hosts. A token is drawn here; the cluster gets its hash.

use std::process::ExitCode;

use anyhow::ensure;
use comfy_table::Cell;
use convoy_access::{Fingerprint, Token, TokenKind, unix_seconds};
use convoy_cli::display::list::{Column, list, or_dash};
use convoy_cli::failure::UsageError;
use convoy_cli::formatting::one_line;
use convoy_cli::timestamps::utc;
use convoy_client::{AccountsClient, Caller, CoordinatorAddress, JobsClient};
use convoy_common::accounts::{HostRole, Role};
use convoy_common::ids::UserName;
use convoy_output::{eprint_line, print_line};
use convoy_proto::v1;
use convoy_proto::v1::account_change::Change;
use convoy_status::JobState;
use serde::Serialize;

use super::block_on;
use super::cancel::open_jobs;
use crate::arguments::{OutputForm, UserArguments, UserCommand};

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

/// Runs one of the commands.
pub(crate) fn user(arguments: &UserArguments) -> anyhow::Result<ExitCode> {
    let caller = arguments.coordinators.caller()?;
    let accounts = AccountsClient::new(caller.clone());
    block_on(async {
        match &arguments.command {
            UserCommand::Add { name, role, days } => {
                let token =
                    add_user(&accounts, fingerprint(&caller)?, (name, *role), *days).await?;
                eprint_line(format_args!(
                    "user {name} was added as {role}; send them this line, which is shown only once:"
                ));
                print_line(login_line(&for_others(&caller).await, &token));
            }
            UserCommand::Ls { output } => show(accounts.users().await?, *output)?,
            UserCommand::Revoke { name } => {
                ensure!(
                    accounts.identify().await?.user != name.as_str(),
                    "you are {name}, and would lock yourself out: let another admin revoke you; `convoy user add NAME --role admin` makes one"
                );
                accounts
                    .change("revoke the user", Change::RevokeUser(name.to_string()))
                    .await?;
                print_line(format_args!(
                    "user {name} is revoked, with all their tokens"
                ));
                print_open_jobs(&caller, name).await;
            }
        }
        Ok(ExitCode::SUCCESS)
    })
}

/// The revocation has succeeded, so a failure here is only a warning.
async fn print_open_jobs(caller: &Caller, owner: &UserName) {
    match open_jobs(&JobsClient::new(caller.clone()), owner).await {
        Ok(jobs) if jobs.is_empty() => print_line("they have no open jobs"),
        Ok(jobs) => {
            print_line("their jobs continue:");
            for job in jobs {
                let state = JobState::from(job.state());
                print_line(format_args!("  {} ({state})", job.job_id));
            }
            print_line(format_args!("`convoy cancel --owner {owner}` cancels them"));
        }
        Err(error) => eprint_line(format_args!(
            "warning: their jobs continue, and can't be listed: {error}; try `convoy ps --owner {owner}`"
        )),
    }
}

/// `convoy cluster token`.
pub(super) async fn print_join_token(
    caller: &Caller,
    role: HostRole,
    hours: u32,
) -> anyhow::Result<()> {
    let token = add_join_token(
        &AccountsClient::new(caller.clone()),
        fingerprint(caller)?,
        role,
        hours,
    )
    .await?;
    eprint_line(format_args!(
        "within {hours} h, this makes any host a {role}:"
    ));
    print_line(join_line(&for_others(caller).await, &token));
    Ok(())
}

pub(super) async fn add_user(
    accounts: &AccountsClient,
    fingerprint: Fingerprint,
    (name, role): (&UserName, Role),
    days: Option<u32>,
) -> anyhow::Result<Token> {
    let token = Token::generate(TokenKind::User, fingerprint)?;
    let new = v1::NewToken {
        name: name.to_string(),
        role: role.to_string(),
        token_hash: token.hash().to_string(),
        lifetime_s: days.map(|days| u64::from(days) * 86_400),
    };
    accounts
        .change("add the user", Change::AddUser(new))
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
    let new = v1::NewToken {
        name: String::new(),
        role: role.to_string(),
        token_hash: token.hash().to_string(),
        lifetime_s: Some(u64::from(hours) * 3_600),
    };
    accounts
        .change("add the join token", Change::AddJoinToken(new))
        .await?;
    Ok(token)
}

pub(super) fn join_line(address: &CoordinatorAddress, token: &Token) -> String {
    format!("convoy join {} --token {}", typed(address), token.expose())
}

pub(super) fn login_line(address: &CoordinatorAddress, token: &Token) -> String {
    format!("convoy login {} --token {}", typed(address), token.expose())
}

/// Without `http://`, which would suggest plaintext; quoted where a shell would read brackets.
fn typed(address: &CoordinatorAddress) -> String {
    let text = address.to_string().replacen("http://", "", 1);
    match text.contains('[') {
        true => format!("'{text}'"),
        false => text,
    }
}

/// The address in use, or that of a coordinator if this one means nothing on other machines.
async fn for_others(caller: &Caller) -> CoordinatorAddress {
    let used = answering(caller);
    if !used.is_loopback() {
        return used;
    }
    let me = AccountsClient::new(caller.clone()).identify().await;
    let advertised = me.ok().and_then(|me| me.coordinators.into_iter().next());
    advertised.unwrap_or(used)
}

/// The coordinator that answered last.
pub(super) fn answering(caller: &Caller) -> CoordinatorAddress {
    let endpoints = caller.endpoints();
    // A list of coordinators is never empty.
    endpoints
        .leader()
        .unwrap_or_else(|| endpoints.addresses()[0].clone())
}

fn fingerprint(caller: &Caller) -> Result<Fingerprint, UsageError> {
    caller.endpoints().credentials().fingerprint().ok_or_else(|| {
        UsageError("tokens need a cluster with certificates: run `convoy login` as an admin, or make one with `convoy cluster init`".to_owned())
    })
}

fn show(users: Vec<v1::UserView>, output: OutputForm) -> anyhow::Result<()> {
    let listed = |user: v1::UserView| ListedUser {
        state: match (user.is_revoked, user.expires_unix_s) {
            (true, _) => "revoked",
            (false, Some(end)) if end < unix_seconds() => "expired",
            (false, _) => "active",
        },
        name: user.name,
        role: user.role,
        expires_unix_ms: user
            .expires_unix_s
            .map(|seconds| seconds.saturating_mul(1_000)),
    };
    let users: Vec<ListedUser> = users.into_iter().map(listed).collect();
    match output {
        OutputForm::Table => print_line(list(&COLUMNS, false, &users)),
        OutputForm::Json => print_line(serde_json::to_string_pretty(
            &serde_json::json!({ "users": users }),
        )?),
    }
    Ok(())
}
