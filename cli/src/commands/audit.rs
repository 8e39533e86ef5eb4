//! `convoy audit`.

use std::process::ExitCode;

use convoy_cli::audit::{audit_job, audit_ledger, verdict};
use convoy_cli::display::table;
use convoy_cli::failure::EXIT_FAILURE;
use convoy_cli::formatting::{count, grouped, printable, skipped_samples};
use convoy_client::JobsClient;
use convoy_common::ids::JobId;
use convoy_common::ledger::{Audit, Contribution, Ledger};
use convoy_common::spec::ForkSpec;
use convoy_output::print_line;
use serde::Serialize;

use super::block_on;
use crate::arguments::{AuditArguments, OutputForm};
use crate::job_place::FoundJob;

/// Contributions that are named one by one; of a long history, the newest.
const SHOWN_CONTRIBUTIONS: usize = 12;

/// Proves that each sample entered the job's history exactly once in each epoch, or says what speaks against it.
pub(crate) fn audit(arguments: &AuditArguments) -> anyhow::Result<ExitCode> {
    let ledger = async |found: &FoundJob| audit_ledger(found.jobs.ledger(&found.id).await?);
    let (ledger, audit) = block_on(arguments.place.with_job(&arguments.job, ledger))?;
    match arguments.output {
        OutputForm::Table => print_line(table(&rows(&arguments.job, &ledger, &audit))),
        OutputForm::Json => print_line(serde_json::to_string_pretty(&Shown {
            job: &arguments.job,
            clean: audit.is_clean(),
            verdict: verdict(&ledger, &audit),
            audit: &audit,
            ledger: &ledger,
        })?),
    }
    Ok(if audit.is_clean() {
        ExitCode::SUCCESS
    } else {
        ExitCode::from(EXIT_FAILURE)
    })
}

/// The verdict about a job that is over, in one sentence; none where the ledger can't be read any more.
pub(crate) async fn closing_verdict(jobs: &JobsClient, job: &JobId) -> Option<String> {
    audit_job(jobs, job).await.ok().map(|(_, verdict)| verdict)
}

#[derive(Serialize)]
struct Shown<'a> {
    job: &'a JobId,
    clean: bool,
    verdict: String,
    #[serde(flatten)]
    audit: &'a Audit,
    ledger: &'a Ledger,
}

fn rows(job: &JobId, ledger: &Ledger, audit: &Audit) -> Vec<(&'static str, String)> {
    let total = audit.steps_per_epoch * u64::from(ledger.epochs);
    let mut rows = vec![
        ("job", job.to_string()),
        ("verdict", verdict(ledger, audit)),
        (
            "epochs",
            format!("{} of {} proven", audit.proven_epochs, ledger.epochs),
        ),
        ("samples", grouped(audit.proven_samples)),
        (
            "steps",
            format!("{} of {}", grouped(ledger.reached.0), grouped(total)),
        ),
        ("history", history(ledger, &audit.history)),
        ("rework", rework(audit)),
        ("skipped", skipped(ledger)),
    ];
    let samples = ledger.skipped_samples.map(skipped_samples);
    rows.extend(samples.map(|line| ("skipped samples", line)));
    if !audit.findings.is_empty() {
        rows.push(("findings", audit.findings.join("\n")));
    }
    rows
}

fn history(ledger: &Ledger, parts: &[Contribution]) -> String {
    let left_out = parts.len().saturating_sub(SHOWN_CONTRIBUTIONS);
    let parent = |fork: &ForkSpec| {
        format!(
            "job {}: steps 0 to {}, audited when it was forked",
            printable(&fork.job),
            fork.step
        )
    };
    let mut lines = Vec::from_iter(ledger.fork.iter().map(parent));
    if left_out > 0 {
        lines.push(format!("{left_out} older ones, which `-o json` lists"));
    }
    lines.extend(parts[left_out..].iter().map(|part| {
        let Contribution {
            generation,
            start,
            end,
        } = part;
        format!("generation {generation}: steps {start} to {end}")
    }));
    lines.join("\n")
}

fn rework(audit: &Audit) -> String {
    if audit.restores == 0 {
        return "none but steps in flight when members changed".to_owned();
    }
    format!(
        "{} in {} to a checkpoint, besides steps in flight when members changed",
        count(audit.rework_steps, "step"),
        count(audit.restores, "return")
    )
}

fn skipped(ledger: &Ledger) -> String {
    if ledger.skipped == 0 {
        return "none".to_owned();
    }
    let first: Vec<String> = ledger
        .skipped_steps
        .iter()
        .take(5)
        .map(ToString::to_string)
        .collect();
    format!(
        "{} whose gradients were not finite: their samples count, their updates were left out; the first: {}",
        count(ledger.skipped, "step"),
        first.join(", ")
    )
}
