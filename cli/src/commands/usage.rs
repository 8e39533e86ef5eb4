//! `convoy usage`: prints the slot-hours and GPU utilization of users or jobs.

use std::process::ExitCode;

use comfy_table::Cell;
use convoy_cli::display::list::{Column, list, or_dash};
use convoy_cli::formatting::{one_line, whole_percent};
use convoy_cli::timestamps::{now_unix_ms, utc};
use convoy_client::JobsClient;
use convoy_output::print_line;
use convoy_status::{UsageEntry, UsageHistory};

use super::block_on;
use super::predict::csv_table::CsvTable;
use crate::arguments::{ResultFormat, UsageArguments, UsageGrouping};

const JOB: Column<UsageEntry> = Column::always("JOB", |entry| {
    Cell::new(one_line(entry.job.as_deref().unwrap_or("(smaller jobs)")))
});
const USER: Column<UsageEntry> =
    Column::always("USER", |entry| or_dash(entry.user.as_deref().map(one_line)));
const HOURS: Column<UsageEntry> = Column::always("SLOT-HOURS", |entry| {
    Cell::new(format!("{:.2}", entry.slot_hours))
});
const UTILIZATION: Column<UsageEntry> = Column::always("GPU UTILIZATION", |entry| {
    or_dash(entry.gpu_utilization.map(whole_percent))
});

pub(crate) fn usage(arguments: &UsageArguments) -> anyhow::Result<ExitCode> {
    let jobs = JobsClient::new(arguments.coordinators.caller()?);
    let since_unix_ms = now_unix_ms().saturating_sub(arguments.since.saturating_mul(1_000));
    let reply = block_on(async { Ok(jobs.usage_history(since_unix_ms).await?) })?;
    let history = UsageHistory::from(reply);
    let (columns, entries): (&[_], _) = match arguments.by {
        UsageGrouping::User => (&[USER, HOURS, UTILIZATION], &history.users),
        UsageGrouping::Job => (&[JOB, USER, HOURS, UTILIZATION], &history.jobs),
    };
    match arguments.output {
        ResultFormat::Json => print_line(serde_json::to_string_pretty(&history)?),
        ResultFormat::Csv => print_csv(entries)?,
        ResultFormat::Table => {
            let total = entries
                .iter()
                .fold(0.0, |sum, entry| sum + entry.slot_hours);
            print_line(list(columns, false, entries));
            print_line(format_args!(
                "{total:.2} slot-hours since {}",
                utc(history.since_unix_ms)
            ));
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn print_csv(entries: &[UsageEntry]) -> anyhow::Result<()> {
    let mut table = CsvTable::new(["user", "job", "slot_hours", "gpu_utilization"])?;
    for entry in entries {
        let names = [&entry.user, &entry.job].map(|name| name.clone().unwrap_or_default());
        table.add_row(names, &[Some(entry.slot_hours), entry.gpu_utilization])?;
    }
    table.print()
}
