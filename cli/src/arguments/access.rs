//! What can be typed about ways into a cluster.

use std::error::Error;
use std::str::FromStr;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand};
use convoy_cli::arguments::ClusterFlags;
use convoy_client::{CoordinatorAddress, InvalidAddress};
use convoy_common::accounts::Role;
use convoy_common::ids::{InvalidId, UserName};
use convoy_common::limits::MAX_LIFETIME_S;

use super::OutputForm;
use crate::job_place::JobPlace;

#[derive(Debug, Args)]
pub(crate) struct DashboardArguments {
    /// Only print the address. If the cluster needs a token, the address signs in for twelve hours.
    #[arg(long)]
    pub(crate) print: bool,
    /// Allow read access only.
    #[arg(long)]
    pub(crate) read_only: bool,
    #[command(flatten)]
    pub(crate) place: JobPlace,
}

#[derive(Debug, Args)]
pub(crate) struct TokenArguments {
    /// Hours until it expires. It ends earlier with your own token, or when you are revoked; one made with a cluster key ends only with that key.
    #[arg(long, default_value_t = 24, value_parser = clap::value_parser!(u32).range(1..=MAX_HOURS))]
    pub(crate) hours: u32,
    /// Allow read access only.
    #[arg(long)]
    pub(crate) read_only: bool,
    /// For the metrics of agents. Coordinators refuse it, so a node gains nothing by it; a cluster with a key ignores this.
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
    /// Name for --cluster, at the first login; by default the cluster's own.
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
    /// Add a user, and print the line with which they log in.
    Add {
        /// Their name; a revoked one can be added again, and keeps its jobs.
        #[arg(value_parser = user_name)]
        name: UserName,
        /// A viewer reads, a member also manages their own jobs, an admin everything.
        #[arg(long, default_value = "member", value_parser = one_of::<Role>(&["viewer", "member", "admin"]))]
        role: Role,
        /// Days until their token expires; by default it never does.
        #[arg(long, value_parser = clap::value_parser!(u32).range(1..=MAX_HOURS / 24))]
        days: Option<u32>,
    },
    /// List the users.
    Ls {
        /// Output format.
        #[arg(short, long, value_enum, default_value_t = OutputForm::Table)]
        output: OutputForm,
    },
    /// End all tokens, sessions and the quota of a user, and list their open jobs.
    Revoke {
        /// Their name.
        #[arg(value_parser = user_name)]
        name: UserName,
    },
}

pub(super) const MAX_HOURS: i64 = MAX_LIFETIME_S.cast_signed() / 3_600;

/// Where coordinators listen unless they are told otherwise.
pub(crate) const DEFAULT_PORT: u16 = 7700;

/// The scheme and the port may be left out.
pub(super) fn address(text: &str) -> Result<CoordinatorAddress, InvalidAddress> {
    let full = if text.contains("://") {
        text.to_owned()
    } else {
        format!("http://{text}")
    };
    full.parse()
        .or_else(|error| format!("{full}:{DEFAULT_PORT}").parse().map_err(|_| error))
}

pub(super) fn user_name(text: &str) -> Result<UserName, InvalidId> {
    UserName::try_from(text.to_owned())
}

pub(super) fn one_of<T>(words: &'static [&'static str]) -> impl TypedValueParser<Value = T>
where
    T: FromStr<Err: Error + Send + Sync + 'static> + Clone + Send + Sync + 'static,
{
    PossibleValuesParser::new(words).try_map(|word| word.parse())
}
