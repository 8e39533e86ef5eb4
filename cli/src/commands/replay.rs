//! `convoy replay`: recomputes one step of a job on this machine, starting from the nearest earlier
//! checkpoint, and compares the result with what the job recorded.

mod profile;
pub(super) mod recorded;
mod report;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, ensure};
use convoy_cli::failure::{EXIT_FAILURE, UsageError, emit, error_line};
use convoy_cli::formatting::{grouped, one_line};
use convoy_cli::result_file;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::spec::JobSpec;
use convoy_output::{eprint_line, print_line};
use convoy_replay::protocol::StateComparison;
use convoy_status::job_diagnostic;
use serde::Serialize;

use super::block_on;
use crate::arguments::{OutputFormat, ReplayArguments};
use crate::checkpoints::{Checkpoint, CheckpointChoice, from_job};
use crate::job_history::JobHistory;
use crate::job_locator::{LocatedJob, needs_steps};
use crate::replay_worker::ReplayWorker;
use profile::Profile;
use recorded::{RecordedLoss, RecordedLosses};
use report::StepReport;

/// How the replayed step compares with the original run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Outcome {
    Equal,
    /// The results differ, but an exact match was not expected, for example on other hardware.
    Close,
    Different,
    /// Both the recorded and the replayed loss are NaN or infinite, so they can't be compared.
    NotFiniteAgain,
    NotRecorded,
}

/// A worker that is about to compute the chosen step.
struct ReadyStep {
    history: JobHistory,
    losses: RecordedLosses,
    worker: ReplayWorker,
    step: u64,
    /// The number of steps that were already complete in the state that the worker started from.
    from_step: u64,
    /// Why this step was chosen. `None` if the user named the step.
    choice: Option<String>,
}

pub(crate) fn replay(arguments: &ReplayArguments) -> anyhow::Result<ExitCode> {
    if arguments.pdb {
        let debug = async |job: &LocatedJob| debug_step(job, arguments).await;
        return block_on(
            arguments
                .locator
                .with_job(&arguments.job, needs_steps(debug)),
        );
    }
    if let Some(file) = &arguments.report {
        result_file::check("--report", file)?;
    }
    // `Some(None)` is `--profile` without a file name.
    if let Some(Some(file)) = &arguments.profile {
        result_file::check("--profile", file)?;
    }
    let replay = async |job: &LocatedJob| replay_step(job, arguments).await;
    let (report, profile) = block_on(
        arguments
            .locator
            .with_job(&arguments.job, needs_steps(replay)),
    )?;
    if let Some(file) = &arguments.report {
        result_file::write_text(file, &report.html())?;
        eprint_line(format_args!("report: {}", file.display()));
    }
    print_line(match (arguments.output, profile) {
        (OutputFormat::Table, None) => report.text(),
        (OutputFormat::Table, Some(profile)) => format!("{}\n\n{}", report.text(), profile.text()),
        (OutputFormat::Json, profile) => {
            let mut json = report.json();
            if let Some(profile) = profile {
                json["profile"] = serde_json::to_value(profile)?;
            }
            serde_json::to_string_pretty(&json)?
        }
    });
    let has_failed = report.outcome == Outcome::Different;
    Ok(ExitCode::from(if has_failed { EXIT_FAILURE } else { 0 }))
}

/// Returns the job's spec. Fails if the job has no Python script, which `flag` requires.
async fn script_spec(job: &LocatedJob, flag: &str) -> anyhow::Result<JobSpec> {
    let spec = JobSpec::from_masked_json(&job.jobs.spec(&job.id).await?.spec_json)?;
    ensure!(
        spec.python.is_some(),
        UsageError::new(format!("{flag} requires a job with a Python script"))
    );
    Ok(spec)
}

/// Runs one data shard of a step under the Python debugger. The step and shard default to those at
/// which the job failed.
async fn debug_step(job: &LocatedJob, arguments: &ReplayArguments) -> anyhow::Result<ExitCode> {
    let shards = script_spec(job, "--pdb").await?.data_shards();
    let failed = job_diagnostic(&job.view).failed_step();
    // Use the job's failure only if the user named no step, or the step that failed.
    let failed = failed.filter(|failed| arguments.step.is_none_or(|step| step == failed.step.0));
    let failed_shard = failed.and_then(|failed| Some(failed.shard?.0));
    let shard = arguments.shard.or(failed_shard).unwrap_or(0);
    ensure!(
        shard < shards,
        UsageError::new(format!(
            "--shard {shard}: job {} only has data shards 0 to {}",
            job.id,
            shards - 1
        ))
    );
    let step = failed.map(|failed| failed.step.0).or(arguments.step);
    let mut ready = reach_step(job, arguments, step).await?;
    eprint_line(format_args!(
        "step {}, data shard {shard}: in the debugger, enter `c` to continue (stops at any \
         exception), or `q` to quit",
        grouped(ready.step)
    ));
    ready.worker.debug(shard)?;
    Ok(ExitCode::SUCCESS)
}

/// Starts a worker and trains it until it is about to compute `step`. Without a `step`, chooses the
/// one whose recorded loss looks most suspicious.
async fn reach_step(
    job: &LocatedJob,
    arguments: &ReplayArguments,
    step: Option<u64>,
) -> anyhow::Result<ReadyStep> {
    let history = JobHistory::read(job).await?;
    let losses = RecordedLosses::read(job, &history).await?;
    let (step, choice) = match step {
        Some(step) => (step, None),
        None => {
            let hint = || {
                format!(
                    "job {} has no recorded loss; choose a step with --step",
                    job.id
                )
            };
            let (step, choice) = losses.most_suspect_step().with_context(hint)?;
            (step, Some(choice))
        }
    };
    check_step(job, &history, &losses, step)?;
    // Find the newest readable checkpoint before `step`. Without one, start where the job began.
    let mut checkpoint = None;
    for earlier in history.checkpoints.range(..step).rev() {
        checkpoint = read_checkpoint(job, *earlier).await;
        if checkpoint.is_some() {
            break;
        }
    }
    let mut worker = ReplayWorker::start(job, &arguments.worker).await?;
    let mut from_step = history.start;
    if let Some(checkpoint) = checkpoint {
        worker.restore(&checkpoint)?;
        from_step = checkpoint.manifest.step.0;
    }
    let steps = (grouped(from_step + 1), grouped(step));
    eprint_line(format_args!("replaying steps {} to {}", steps.0, steps.1));
    worker.train(from_step, step - 1)?;
    Ok(ReadyStep {
        history,
        losses,
        worker,
        step,
        from_step,
        choice,
    })
}

async fn replay_step(
    job: &LocatedJob,
    arguments: &ReplayArguments,
) -> anyhow::Result<(StepReport, Option<Profile>)> {
    if arguments.profile.is_some() {
        // Only a check: profiling needs a script.
        script_spec(job, "--profile").await?;
    }
    let ReadyStep {
        history,
        losses,
        mut worker,
        step,
        from_step,
        choice,
    } = reach_step(job, arguments, arguments.step).await?;
    // Inspecting the step also warms up the worker, in case the step is then profiled.
    let inspection = worker.inspect(arguments.report.is_some())?;
    let default_trace = || PathBuf::from(format!("{}-step-{step}.trace.json", job.id));
    let trace = arguments.profile.clone();
    let trace = trace.map(|file| file.unwrap_or_else(default_trace));
    if trace.is_some() {
        worker.start_profile()?;
    }
    let (loss, is_skipped) = worker.train(step - 1, step)?;
    let mut profile = None;
    if let Some(trace) = trace {
        let operators = worker.finish_profile(&trace)?;
        profile = Some(Profile::new(trace, operators));
    }
    let mut state = None;
    if history.checkpoints.contains(&step)
        && let Some(checkpoint) = read_checkpoint(job, step).await
    {
        state = Some(worker.compare(&checkpoint)?);
    }
    let recorded = losses.get(step);
    let (outcome, details) = compare_skipping(losses.was_skipped(step), is_skipped)
        .unwrap_or_else(|| compare(loss, recorded, state, worker.inexact_reason.is_some()));
    let explanation = explain(outcome, &details, &worker, &history.nodes(from_step, step));
    let report = StepReport {
        job: job.id.clone(),
        step,
        from_step,
        choice,
        loss,
        recorded_loss: recorded.map(|recorded| recorded.loss),
        outcome,
        explanation,
        inspection: report::highest_loss_first(inspection),
        loaded: worker.loaded,
    };
    Ok((report, profile))
}

fn check_step(
    job: &LocatedJob,
    history: &JobHistory,
    losses: &RecordedLosses,
    step: u64,
) -> anyhow::Result<()> {
    let ledger = &history.ledger;
    // A failed job may not have recorded its last steps, so also use the step at which it failed.
    let failed = job_diagnostic(&job.view).failed_step();
    let before_failure = failed.map_or(0, |failed| failed.step.0.saturating_sub(1));
    let reached = ledger.reached.0.max(losses.last_step()).max(before_failure);
    let planned = history.audit.total_steps;
    // An unfinished job may have failed in the step after `reached`, so allow that step too.
    let last = planned.min(reached + u64::from(!ledger.is_finished));
    let (id, first) = (&job.id, history.start + 1);
    ensure!(
        (first..=last).contains(&step),
        UsageError::new(format!(
            "--step {step}: only steps {first} to {last} of job {id} can be replayed"
        ))
    );
    Ok(())
}

/// Reads the checkpoint after `step`. A failure is only a warning, since the replay can go on
/// without that checkpoint.
async fn read_checkpoint(job: &LocatedJob, step: u64) -> Option<Checkpoint> {
    let read = from_job::read(job, CheckpointChoice::at(step), |_| Ok(())).await;
    let warn = |error| {
        let headline = format!("ignoring the checkpoint after step {}", grouped(step));
        let reason = one_line(&error_line(&error));
        emit(&Diagnostic::warning(Code::INVALID_CHECKPOINT, headline).cause(reason));
    };
    read.map_err(warn).ok()
}

/// Reports a difference if only one of the job and the replay skipped the step for non-finite
/// values. Comparing losses would miss this: a gradient can be non-finite while the loss matches.
fn compare_skipping(was_skipped: Option<bool>, is_skipped: bool) -> Option<(Outcome, String)> {
    let details = match (was_skipped?, is_skipped) {
        (true, false) => "the step had NaN or infinite values in the job, but not in this replay",
        (false, true) => {
            "the step has NaN or infinite values in this replay, but had none in the job"
        }
        (true, true) | (false, false) => return None,
    };
    Some((Outcome::Different, details.to_owned()))
}

/// Compares the replayed loss with the recorded one. If a checkpoint exists for this step, `state`
/// holds whether the replayed state equals it, and the details. Returns the outcome and a
/// description of the findings.
fn compare(
    loss: f64,
    recorded: Option<RecordedLoss>,
    state: Option<(bool, StateComparison)>,
    is_inexact: bool,
) -> (Outcome, String) {
    // Each finding is (whether it matches, its description). Two losses that are both NaN or
    // infinite can't be compared, and give no finding.
    let mut findings = Vec::new();
    let comparable = recorded.filter(|recorded| recorded.loss.is_finite() || loss.is_finite());
    findings.extend(comparable.map(|recorded| recorded.compare(loss)));
    findings.extend(state.map(|(is_equal, comparison)| match is_equal {
        true => (true, "the state is bit-identical to the checkpoint".to_owned()),
        false => {
            let distance = comparison.distance.unwrap_or(f64::NAN);
            let text =
                format!("the training state differs from the checkpoint (relative difference of the weights: {distance:.1e})");
            (false, text)
        }
    }));
    let outcome = match findings.iter().all(|(is_equal, _)| *is_equal) {
        true if !findings.is_empty() => Outcome::Equal,
        // There is a recorded loss but no finding, so neither loss is finite.
        true if recorded.is_some() => Outcome::NotFiniteAgain,
        true => Outcome::NotRecorded,
        false if is_inexact => Outcome::Close,
        false => Outcome::Different,
    };
    let details = Vec::from_iter(findings.into_iter().map(|(_, text)| text));
    (outcome, details.join(", and "))
}

fn explain(outcome: Outcome, details: &str, worker: &ReplayWorker, nodes: &[String]) -> String {
    match (outcome, &worker.inexact_reason) {
        (Outcome::Equal, _) => format!("matches the original run: {details}"),
        (Outcome::Close | Outcome::Different, Some(reason)) => {
            format!(
                "differs from the original run: {details}. An exact match is not expected, because {reason}"
            )
        }
        (Outcome::Close | Outcome::Different, None) => {
            let causes = worker.explain_mismatch(nodes);
            format!("differs from the original run: {details}. {causes}")
        }
        (Outcome::NotFiniteAgain, _) => {
            "the loss is NaN or infinite, as in the original run".to_owned()
        }
        (Outcome::NotRecorded, _) => "this step has no recorded result to compare with".to_owned(),
    }
}
