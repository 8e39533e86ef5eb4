//! `convoy audit`: checks a job's *ledger*, the record of which steps each *generation* (a fixed
//! set of workers that train together) contributed to the weights.

use std::process::ExitCode;

use convoy_cli::audit::{audit_ledger, verdict};
use convoy_cli::display::table;
use convoy_cli::failure::EXIT_FAILURE;
use convoy_cli::formatting::{count, grouped, printable, skipped_samples};
use convoy_cli::not_finite;
use convoy_common::ids::JobId;
use convoy_common::ledger::{Audit, Contribution, Ledger};
use convoy_common::spec::ForkSpec;
use convoy_output::print_line;
use serde::Serialize;

use super::block_on;
use crate::arguments::{JobReportArguments, OutputFormat};
use crate::job_code;
use crate::job_locator::{LocatedJob, needs_steps};

/// The table lists only the newest contributions of a long history.
const MAX_LISTED_CONTRIBUTIONS: usize = 12;
const MAX_LISTED_SKIPPED_STEPS: usize = 5;

/// Verifies that each sample was trained on exactly once per epoch, and reports any violations.
pub(crate) fn audit(arguments: &JobReportArguments) -> anyhow::Result<ExitCode> {
    let read = async |job: &LocatedJob| Ok((job.jobs.ledger(&job.id).await?, job.view.clone()));
    let (mut reply, view) = block_on(
        arguments
            .locator
            .with_job(&arguments.job, needs_steps(read)),
    )?;
    let not_finite = std::mem::take(&mut reply.not_finite_steps);
    let (ledger, audit) = audit_ledger(reply)?;
    match arguments.output {
        OutputFormat::Table => {
            let mut rows = rows(&arguments.job, &ledger, &audit);
            let code = job_code::history_lines(&view, ledger.fork.as_ref());
            rows.extend((!code.is_empty()).then(|| ("code", code.join("\n"))));
            print_line(table(&rows));
            for warning in not_finite::diagnostics(&arguments.job, &not_finite) {
                print_line(warning.render());
            }
        }
        OutputFormat::Json => print_line(serde_json::to_string_pretty(&AuditJson {
            job: &arguments.job,
            clean: audit.is_clean(),
            verdict: verdict(&ledger, &audit),
            audit: &audit,
            ledger: &ledger,
            not_finite_steps: not_finite.into_iter().map(Into::into).collect(),
        })?),
    }
    Ok(if audit.is_clean() {
        ExitCode::SUCCESS
    } else {
        ExitCode::from(EXIT_FAILURE)
    })
}

#[derive(Serialize)]
struct AuditJson<'a> {
    job: &'a JobId,
    clean: bool,
    verdict: String,
    #[serde(flatten)]
    audit: &'a Audit,
    ledger: &'a Ledger,
    not_finite_steps: Vec<convoy_status::NotFiniteStep>,
}

fn rows(job: &JobId, ledger: &Ledger, audit: &Audit) -> Vec<(&'static str, String)> {
    let total = audit.total_steps;
    let mut proven_samples = grouped(audit.proven_samples);
    if ledger.has_uncounted_draws() {
        proven_samples += " since the batches changed";
    }
    let mut rows = vec![
        ("job", job.to_string()),
        ("verdict", verdict(ledger, audit)),
        (
            "epochs",
            format!("{} of {} proven", audit.proven_epochs, ledger.epochs),
        ),
        ("samples", proven_samples),
        (
            "steps",
            format!("{} of {}", grouped(ledger.reached.0), grouped(total)),
        ),
        ("history", format_history(ledger, &audit.history)),
        ("rework", format_rework(audit)),
        ("skipped", format_skipped(ledger)),
    ];
    let samples = ledger.skipped_samples.map(skipped_samples);
    rows.extend(samples.map(|line| ("skipped samples", line)));
    if !audit.findings.is_empty() {
        rows.push(("findings", audit.findings.join("\n")));
    }
    rows
}

fn format_history(ledger: &Ledger, contributions: &[Contribution]) -> String {
    let omitted = contributions.len().saturating_sub(MAX_LISTED_CONTRIBUTIONS);
    let parent = |fork: &ForkSpec| {
        format!(
            "job {}: steps 0 to {}, audited when it was forked",
            printable(&fork.job),
            fork.parent_step()
        )
    };
    let mut lines = Vec::from_iter(ledger.fork.iter().map(parent));
    if omitted > 0 {
        lines.push(format!(
            "{omitted} older entries not shown; use `-o json` to list all"
        ));
    }
    lines.extend(contributions[omitted..].iter().map(|contribution| {
        let Contribution {
            generation,
            start,
            end,
        } = contribution;
        format!("generation {generation}: steps {start} to {end}")
    }));
    lines.join("\n")
}

fn format_rework(audit: &Audit) -> String {
    if audit.restores == 0 {
        return "only steps in flight when workers joined or left".to_owned();
    }
    format!(
        "{} repeated after {} to a checkpoint, plus steps in flight when workers joined or left",
        count(audit.rework_steps, "step"),
        count(audit.restores, "rollback")
    )
}

fn format_skipped(ledger: &Ledger) -> String {
    if ledger.skipped == 0 {
        return "none".to_owned();
    }
    let first: Vec<String> = ledger
        .skipped_steps
        .iter()
        .take(MAX_LISTED_SKIPPED_STEPS)
        .map(|index| index.0.saturating_add(1).to_string())
        .collect();
    format!(
        "{} whose gradients were not finite. The weight updates were skipped, but the samples \
         still count as seen; first affected steps: {}",
        count(ledger.skipped, "step"),
        first.join(", ")
    )
}
