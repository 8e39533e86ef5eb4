//! `convoy usage`: prints the used and lost slot-hours and the GPU utilization of users or jobs, or
//! the lost slot-hours by cause.

use std::collections::BTreeMap;
use std::process::ExitCode;

use comfy_table::Cell;
use convoy_cli::display::list::{Column, list, or_dash};
use convoy_cli::formatting::{one_line, percent_roughly, whole_percent};
use convoy_cli::lost_time::label;
use convoy_cli::timestamps::{now_unix_ms, utc};
use convoy_client::JobsClient;
use convoy_output::print_line;
use convoy_status::{UsageEntry, UsageHistory};

use super::block_on;
use super::predict::csv_table::CsvTable;
use crate::arguments::{ResultFormat, UsageArguments, UsageGrouping};

/// The slot-hours that some entries have lost to one cause.
#[derive(Debug, PartialEq)]
struct Loss {
    cause: String,
    slot_hours: f64,
    /// The fraction of all slot-hours of these entries.
    share: f64,
}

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
const LOST: Column<UsageEntry> = Column::always("LOST", |entry| {
    or_dash(lost_slot_hours(entry).map(|hours| format!("{hours:.2}")))
});
const LARGEST_LOSS: Column<UsageEntry> = Column::always("LARGEST LOSS", |entry| {
    let losses = losses(std::slice::from_ref(entry));
    or_dash(losses.first().map(|loss| label(&loss.cause)))
});

const LOSS_COLUMNS: [Column<Loss>; 3] = [
    Column::always("CAUSE", |loss| Cell::new(label(&loss.cause))),
    Column::always("LOST SLOT-HOURS", |loss| {
        Cell::new(format!("{:.2}", loss.slot_hours))
    }),
    Column::always("SHARE", |loss| Cell::new(percent_roughly(loss.share))),
];

pub(crate) fn usage(arguments: &UsageArguments) -> anyhow::Result<ExitCode> {
    let jobs = JobsClient::new(arguments.coordinators.caller()?);
    let since_unix_ms = now_unix_ms().saturating_sub(arguments.since.saturating_mul(1_000));
    let reply = block_on(async { Ok(jobs.usage_history(since_unix_ms).await?) })?;
    let history = UsageHistory::from(reply);
    match (arguments.output, arguments.by) {
        (ResultFormat::Json, _) => print_line(serde_json::to_string_pretty(&history)?),
        (ResultFormat::Csv, UsageGrouping::User) => print_csv(&history.users)?,
        (ResultFormat::Csv, UsageGrouping::Job) => print_csv(&history.jobs)?,
        (ResultFormat::Csv, UsageGrouping::Cause) => print_losses_csv(&losses(&history.users))?,
        (ResultFormat::Table, grouping) => print_table(&history, grouping),
    }
    Ok(ExitCode::SUCCESS)
}

fn print_table(history: &UsageHistory, grouping: UsageGrouping) {
    let columns = [JOB, USER, HOURS, UTILIZATION, LOST, LARGEST_LOSS];
    let losses = losses(&history.users);
    print_line(match grouping {
        UsageGrouping::User => list(&columns[1..], false, &history.users),
        UsageGrouping::Job => list(&columns, false, &history.jobs),
        UsageGrouping::Cause => list(&LOSS_COLUMNS, false, &losses),
    });
    let total = slot_hours(&history.users);
    let since = utc(history.since_unix_ms);
    let lost = match losses.is_empty() {
        true => String::new(),
        false => {
            let hours: f64 = losses.iter().map(|loss| loss.slot_hours).sum();
            format!(", of which {hours:.2} were lost")
        }
    };
    print_line(format_args!("{total:.2} slot-hours since {since}{lost}"));
}

fn print_csv(entries: &[UsageEntry]) -> anyhow::Result<()> {
    let columns = [
        "user",
        "job",
        "slot_hours",
        "gpu_utilization",
        "lost_slot_hours",
    ];
    let mut table = CsvTable::new(columns)?;
    for entry in entries {
        let names = [&entry.user, &entry.job].map(|name| name.clone().unwrap_or_default());
        let lost = lost_slot_hours(entry);
        table.add_row(
            names,
            &[Some(entry.slot_hours), entry.gpu_utilization, lost],
        )?;
    }
    table.print()
}

fn print_losses_csv(losses: &[Loss]) -> anyhow::Result<()> {
    let mut table = CsvTable::new(["cause", "lost_slot_hours", "share"])?;
    for loss in losses {
        let numbers = [Some(loss.slot_hours), Some(loss.share)];
        table.add_row([loss.cause.clone()], &numbers)?;
    }
    table.print()
}

fn slot_hours(entries: &[UsageEntry]) -> f64 {
    let hours = entries.iter().map(|entry| entry.slot_hours);
    hours.fold(0.0, |sum, hours| sum + hours)
}

/// `None` if no loss was measured, as for commands.
fn lost_slot_hours(entry: &UsageEntry) -> Option<f64> {
    let hours: f64 = entry.lost_slot_hours.values().sum();
    (hours > 0.0).then_some(hours)
}

/// The causes that took any time, the largest first.
fn losses(entries: &[UsageEntry]) -> Vec<Loss> {
    let mut by_cause = BTreeMap::<&String, f64>::new();
    for (cause, hours) in entries.iter().flat_map(|entry| &entry.lost_slot_hours) {
        *by_cause.entry(cause).or_default() += hours;
    }
    by_cause.retain(|_, hours| *hours > 0.0);
    let total = slot_hours(entries);
    let mut losses = Vec::from_iter(by_cause.into_iter().map(|(cause, hours)| Loss {
        cause: cause.clone(),
        slot_hours: hours,
        share: hours / total.max(hours),
    }));
    losses.sort_by(|a, b| b.slot_hours.total_cmp(&a.slot_hours));
    losses
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn losses_of_all_users_are_summed_by_cause_with_the_largest_first() {
        let entry = |data_wait, startup| UsageEntry {
            user: None,
            job: None,
            slot_hours: 8.0,
            lost_slot_hours: BTreeMap::from([
                ("data_wait".to_owned(), data_wait),
                ("rework".to_owned(), 0.0),
                ("startup".to_owned(), startup),
            ]),
            gpu_utilization: None,
        };
        let loss = |cause: &str, slot_hours, share| Loss {
            cause: cause.to_owned(),
            slot_hours,
            share,
        };
        let expected = [loss("startup", 4.0, 0.25), loss("data_wait", 2.0, 0.125)];
        assert_eq!(losses(&[entry(2.0, 1.0), entry(0.0, 3.0)]), expected);
        assert_eq!(lost_slot_hours(&entry(0.0, 0.0)), None);
    }
}
