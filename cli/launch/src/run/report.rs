//! Reports the result of `convoy run`: writes the `--summary` file, prints the final table and
//! chooses the exit code.

use std::env::current_dir;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use convoy_cli::Interrupt;
use convoy_cli::display::{summary_rows, table};
use convoy_cli::formatting::{self, grouped};
use convoy_cli::{failure, result_file, summary};
use convoy_common::ids::JobId;
use convoy_common::summary::{Outcome, RunSummary, SkippedSteps};
use convoy_output::{eprint_line, print_line};
use convoy_proto::v1;

use super::preflight::PreparedRun;
use super::run_result::RunResult;

/// Writes and prints the result. An error from before the job started is written to the summary
/// file and returned.
pub(crate) fn finish(
    prepared: &PreparedRun,
    result: anyhow::Result<RunResult>,
    summary_file: Option<&Path>,
    elapsed: Duration,
) -> anyhow::Result<ExitCode> {
    let job = prepared.job().clone();
    match result {
        Ok(result) => report_result(job, result, &prepared.setup.folder, summary_file, elapsed),
        Err(error) => {
            write_failure(Some(job), &error, summary_file, elapsed);
            Err(error)
        }
    }
}

/// Like [`finish`] without printing, for a Slurm task that shares its output with the printing
/// task.
pub(super) fn finish_silently(
    prepared: &PreparedRun,
    result: &RunResult,
    summary_file: Option<&Path>,
    elapsed: Duration,
) -> anyhow::Result<ExitCode> {
    let summary = build_summary(prepared.job().clone(), result, elapsed);
    summary_file.map_or(Ok(()), |file| result_file::write(file, &summary))?;
    Ok(ExitCode::from(exit_code(result)))
}

/// Writes and prints a job's result, showing paths relative to `folder`.
pub(crate) fn report_result(
    job: JobId,
    result: RunResult,
    folder: &Path,
    summary_file: Option<&Path>,
    elapsed: Duration,
) -> anyhow::Result<ExitCode> {
    let summary = build_summary(job, &result, elapsed);
    let write_result = summary_file.map_or(Ok(()), |file| result_file::write(file, &summary));
    print_line(table(&summary_rows(&summary, folder)));
    if let Some(warning) = skipped_warning(&summary) {
        eprint_line(format_args!("warning: {warning}"));
    }
    if result.outcome == Outcome::Failed {
        eprint_line(format_args!("error: {}", result.reason));
    }
    write_result?;
    Ok(ExitCode::from(exit_code(&result)))
}

/// Builds the machine-readable summary.
pub(super) fn build_summary(job: JobId, result: &RunResult, elapsed: Duration) -> RunSummary {
    let message = result.reason.lines().next().unwrap_or_default().to_owned();
    let summary = summary::summarise(Some(job), result.outcome, message, &result.view, elapsed);
    RunSummary {
        audit: result.audit.clone(),
        ..summary
    }
}

/// Reports the stored summary of a run that had already finished.
pub(crate) fn already_finished(
    finished: &RunSummary,
    summary_file: Option<&Path>,
) -> anyhow::Result<ExitCode> {
    let folder = current_dir().context("the working directory is gone")?;
    let job = finished.job.as_ref().map_or("the job", JobId::as_str);
    eprint_line(format_args!(
        "{job} finished before: there is nothing left to do"
    ));
    print_line(table(&summary_rows(finished, &folder)));
    summary_file.map_or(Ok(()), |file| result_file::write(file, finished))?;
    Ok(ExitCode::SUCCESS)
}

/// Writes the summary of a run that failed before it had a job. The caller returns the error.
pub(crate) fn write_startup_failure(
    error: &anyhow::Error,
    summary_file: Option<&Path>,
    elapsed: Duration,
) {
    write_failure(None, error, summary_file, elapsed);
}

fn write_failure(
    job: Option<JobId>,
    error: &anyhow::Error,
    summary_file: Option<&Path>,
    elapsed: Duration,
) {
    let Some(file) = summary_file else {
        return;
    };
    let empty_view = v1::JobView::default();
    let message = failure::error_line(error);
    let summary = summary::summarise(job, Outcome::Failed, message, &empty_view, elapsed);
    if let Err(error) = result_file::write(file, &summary) {
        eprint_line(format_args!("error: {}", failure::error_text(&error)));
    }
}

/// Warns of steps skipped for non-finite gradients: such a job succeeds but may have learned
/// nothing.
fn skipped_warning(summary: &RunSummary) -> Option<String> {
    let SkippedSteps { count, .. } = summary.skipped_steps;
    (count > 0).then(|| {
        format!(
            "{} of {} changed no weights, as gradients were not finite: the training may diverge; a lower \
             optimizer.learning_rate, a higher schedule.warmup_epochs or a set optimizer.clip_norm helps then",
            grouped(count),
            formatting::count(summary.steps, "step"),
        )
    })
}

fn exit_code(result: &RunResult) -> u8 {
    if result.outcome == Outcome::Finished {
        return 0;
    }
    result
        .interrupt
        .map_or(failure::EXIT_FAILURE, Interrupt::exit_code)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run_result(outcome: Outcome, interrupt: Option<Interrupt>) -> RunResult {
        RunResult {
            view: v1::JobView::default(),
            outcome,
            reason: String::new(),
            audit: None,
            interrupt,
            is_node_only: false,
        }
    }

    #[test]
    fn skipped_steps_cause_a_warning() {
        let view = v1::JobView {
            progress: Some(v1::Progress {
                position: Some(v1::Position {
                    step: 2_000,
                    ..Default::default()
                }),
                skipped: 1_900,
                skipped_steps: (100..200).collect(),
                ..Default::default()
            }),
            ..Default::default()
        };
        let summary = |view| {
            let reason = String::new();
            summary::summarise(None, Outcome::Finished, reason, view, Duration::ZERO)
        };
        let warning = skipped_warning(&summary(&view)).unwrap();
        assert!(
            warning.starts_with("1,900 of 2,000 steps changed no weights"),
            "{warning}"
        );
        assert!(
            warning.contains("may diverge"),
            "one step among many shows no more: {warning}"
        );
        assert_eq!(skipped_warning(&summary(&v1::JobView::default())), None);
    }

    #[test]
    fn only_a_finished_job_has_exit_code_0() {
        let code = |outcome, interrupt| exit_code(&run_result(outcome, interrupt));
        assert_eq!(code(Outcome::Finished, None), 0);
        assert_eq!(
            code(Outcome::Finished, Some(Interrupt::Keyboard)),
            0,
            "it came too late"
        );
        assert_eq!(code(Outcome::Failed, None), 1);
        assert_eq!(code(Outcome::Cancelled, Some(Interrupt::Keyboard)), 130);
        assert_eq!(code(Outcome::Interrupted, Some(Interrupt::HangUp)), 129);
        assert_eq!(code(Outcome::Failed, Some(Interrupt::Terminate)), 143);
        assert_eq!(code(Outcome::Cancelled, None), 1);
    }
}
