//! Arguments of `convoy dashboard`, `token`, `login` and `user`.

use std::error::Error;
use std::str::FromStr;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand};
use convoy_cli::arguments::ClusterFlags;
use convoy_client::{CoordinatorAddress, InvalidAddress};
use convoy_common::accounts::Role;
use convoy_common::ids::{InvalidId, UserName};
use convoy_common::limits::MAX_LIFETIME_S;

use super::OutputFormat;
use crate::job_locator::JobLocator;

#[derive(Debug, Args)]
pub(crate) struct DashboardArguments {
    /// Only print the URL. If the cluster needs a token, the URL includes one that is valid for
    /// twelve hours.
    #[arg(long)]
    pub(crate) print: bool,
    /// Allow read access only.
    #[arg(long)]
    pub(crate) read_only: bool,
    #[command(flatten)]
    pub(crate) locator: JobLocator,
}

#[derive(Debug, Args)]
pub(crate) struct TokenArguments {
    /// Hours until the token expires. It also expires when your own token does, or when your user
    /// is revoked. A token issued with a cluster key can be revoked only by replacing that key.
    #[arg(long, default_value_t = 24, value_parser = clap::value_parser!(u32).range(1..=MAX_HOURS))]
    pub(crate) hours: u32,
    /// Allow read access only.
    #[arg(long)]
    pub(crate) read_only: bool,
    /// Issue a token for the agents' metrics. Coordinators reject it, so a node can't misuse it.
    /// Ignored by clusters that use a cluster key.
    #[arg(long)]
    pub(crate) for_agents: bool,
    #[command(flatten)]
    pub(crate) coordinators: ClusterFlags,
}

#[derive(Debug, Args)]
pub(crate) struct LoginArguments {
    /// Any coordinator, HOST or HOST:PORT, or a reverse proxy, https://HOST/PATH.
    #[arg(value_parser = address)]
    pub(crate) address: CoordinatorAddress,
    /// The token from `convoy user add`; by default it is read from standard input.
    #[arg(long)]
    pub(crate) token: Option<String>,
    /// The name to use with --cluster, set at the first login; defaults to the cluster's name.
    #[arg(long)]
    pub(crate) name: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct UserArguments {
    #[command(flatten)]
    pub(crate) coordinators: ClusterFlags,
    #[command(subcommand)]
    pub(crate) command: UserCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum UserCommand {
    /// Add a user, and print their login command.
    Add {
        /// User name. A revoked user can be added again, and keeps their jobs.
        #[arg(value_parser = user_name)]
        name: UserName,
        /// Viewers have read access, members also manage their own jobs, and admins manage
        /// everything.
        #[arg(long, default_value = "member", value_parser = one_of::<Role>(&["viewer", "member", "admin"]))]
        role: Role,
        /// Days until their token expires; by default it never does.
        #[arg(long, value_parser = clap::value_parser!(u32).range(1..=MAX_HOURS / 24))]
        days: Option<u32>,
    },
    /// List the users.
    Ls {
        /// Output format.
        #[arg(short, long, value_enum, default_value_t = OutputFormat::Table)]
        output: OutputFormat,
    },
    /// Revoke a user's tokens, sessions and quota, and list their open jobs.
    Revoke {
        /// The user's name.
        #[arg(value_parser = user_name)]
        name: UserName,
    },
}

pub(super) const MAX_HOURS: i64 = MAX_LIFETIME_S.cast_signed() / 3_600;

/// The coordinators' default port.
pub(crate) const DEFAULT_PORT: u16 = 7700;

/// Parses a coordinator address; the scheme and port are optional.
pub(super) fn address(text: &str) -> Result<CoordinatorAddress, InvalidAddress> {
    let url = if text.contains("://") {
        text.to_owned()
    } else {
        format!("http://{text}")
    };
    url.parse()
        .or_else(|error| format!("{url}:{DEFAULT_PORT}").parse().map_err(|_| error))
}

pub(super) fn user_name(text: &str) -> Result<UserName, InvalidId> {
    UserName::try_from(text.to_owned())
}

pub(super) fn one_of<T>(values: &'static [&'static str]) -> impl TypedValueParser<Value = T>
where
    T: FromStr<Err: Error + Send + Sync + 'static> + Clone + Send + Sync + 'static,
{
    PossibleValuesParser::new(values).try_map(|value| value.parse())
}
