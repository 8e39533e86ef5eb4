//! `convoy limit`: sets and lists the limits of users.

use std::collections::BTreeMap;
use std::process::ExitCode;

use convoy_cli::formatting::one_line;
use convoy_client::{JobsClient, parse_limits};
use convoy_common::user_limits::UserLimits;
use convoy_output::print_line;
use serde::Serialize;

use super::block_on;
use crate::arguments::{LimitArguments, LimitCommand, OutputFormat};

#[derive(Serialize)]
struct Limits {
    defaults: UserLimits,
    users: BTreeMap<String, UserLimits>,
}

pub(crate) fn limit(arguments: &LimitArguments) -> anyhow::Result<ExitCode> {
    let jobs = JobsClient::new(arguments.coordinators.caller()?);
    block_on(async {
        let (user, limits) = match &arguments.command {
            LimitCommand::Set {
                user,
                max_slots,
                max_jobs,
                max_stored_mb,
                max_priority,
                command_time_limit,
            } => {
                let limits = UserLimits {
                    max_slots: *max_slots,
                    max_priority: *max_priority,
                    command_time_limit_s: *command_time_limit,
                    max_jobs: *max_jobs,
                    max_stored_bytes: max_stored_mb.map(|mb| u64::from(mb) * 1_000_000),
                };
                (user, Some(limits))
            }
            LimitCommand::Reset { user } => (user, None),
            LimitCommand::Ls { output } => return print_limits(read_limits(&jobs).await?, *output),
        };
        jobs.set_limits(user.as_ref(), limits).await?;
        print_limits(read_limits(&jobs).await?, OutputFormat::Table)
    })
}

async fn read_limits(jobs: &JobsClient) -> anyhow::Result<Limits> {
    let reply = jobs.limits().await?;
    let defaults = parse_limits(reply.defaults.unwrap_or_default())?;
    let mut users = BTreeMap::new();
    for (user, limits) in reply.users {
        users.insert(user, parse_limits(limits)?);
    }
    Ok(Limits { defaults, users })
}

fn print_limits(all: Limits, output: OutputFormat) -> anyhow::Result<ExitCode> {
    match output {
        OutputFormat::Json => print_line(serde_json::to_string_pretty(&all)?),
        OutputFormat::Table => {
            print_line(format_args!("defaults: {}", all.defaults));
            for (user, limits) in all.users {
                print_line(format_args!("user {}: {limits}", one_line(&user)));
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}
