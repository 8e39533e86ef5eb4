//! `convoy login`: checks a user's token, and stores it for later commands.

use std::io::{BufRead, IsTerminal, Read, stdin};
use std::process::ExitCode;

use anyhow::{Context, bail};
use convoy_access::tls::Credentials;
use convoy_access::{Token, TokenKind};
use convoy_cli::clusters::MAX_TOKEN_BYTES;
use convoy_cli::failure::UsageError;
use convoy_cli::formatting::one_line;
use convoy_cli::profile::{self, Login};
use convoy_client::{AccountsClient, Caller, CoordinatorAddress, Endpoints};
use convoy_common::limits::MAX_COORDINATORS;
use convoy_output::{eprint_line, print_line};

use super::block_on;
use crate::arguments::LoginArguments;

pub(crate) fn login(arguments: &LoginArguments) -> anyhow::Result<ExitCode> {
    let (address, token) = (&arguments.address, read_token(arguments.token.as_deref())?);
    if let TokenKind::Join(_) = token.kind() {
        bail!(
            UsageError::new("this token is for `convoy join`")
                .hint("ask an admin to create a login token with `convoy user add`")
        );
    }
    let credentials = Credentials::default().with_token(token.clone());
    let endpoints = Endpoints::from(address.clone())
        .with_credentials(credentials.clone())
        .with_fail_fast();
    let identity = block_on(async {
        Ok(AccountsClient::new(Caller::new(endpoints))
            .identify()
            .await?)
    })?;
    // If the certificate authority was replaced after the token was issued, the call above has
    // updated the token in `credentials`. Save the updated token.
    let token = credentials.token().unwrap_or(token);
    let members = identity.coordinators.into_iter();
    let members: Vec<CoordinatorAddress> = members.take(MAX_COORDINATORS).collect();
    let saved = profile::save(&Login {
        name: arguments.name.as_deref().unwrap_or(&identity.cluster),
        // An address that is not a coordinator's own may be a proxy or a forwarded port. It may be
        // the only way to reach the cluster, so it is saved instead of the coordinators' addresses.
        coordinators: if members.contains(address) {
            members
        } else {
            vec![address.clone()]
        },
        token: &token,
        cluster_key: None,
    })?;
    print_line(format_args!(
        "logged in as {} with the role {}; {saved}",
        one_line(&identity.user),
        identity
            .role
            .map_or_else(String::new, |role| role.to_string())
    ));
    Ok(ExitCode::SUCCESS)
}

/// Parses the `--token` argument, or else the first non-empty line of standard input, which keeps
/// the token out of `ps`.
pub(super) fn read_token(argument: Option<&str>) -> anyhow::Result<Token> {
    let mut line = argument.unwrap_or_default().to_owned();
    if argument.is_none() {
        if stdin().is_terminal() {
            eprint_line("paste the token:");
        }
        let mut lines = stdin().lock().take(MAX_TOKEN_BYTES).lines();
        let first = lines.find(|line| !line.as_ref().is_ok_and(|line| line.trim().is_empty()));
        let first = first.transpose();
        let first = first.context("cannot read the token from standard input as UTF-8")?;
        line = first.unwrap_or_default();
        if line.is_empty() {
            bail!(
                UsageError::new("a token is needed")
                    .hint("pass it with --token, or on standard input")
            );
        }
    }
    line.parse()
        .map_err(|error: convoy_access::InvalidToken| UsageError::new(error.to_string()).into())
}
