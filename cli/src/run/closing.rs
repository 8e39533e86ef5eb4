//! The last words of a run: summary file, table, reason, exit code.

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

use super::ending::Ending;
use super::preflight::Checked;

/// Writes and prints the outcome; an error that came before the job could start is passed on after that.
pub(crate) fn close(
    checked: &Checked,
    ending: anyhow::Result<Ending>,
    summary_file: Option<&Path>,
    wall: Duration,
) -> anyhow::Result<ExitCode> {
    let job = checked.job().clone();
    match ending {
        Ok(ending) => conclude(job, ending, &checked.setup.folder, summary_file, wall),
        Err(error) => {
            write_failure(Some(job), &error, summary_file, wall);
            Err(error)
        }
    }
}

/// The same for a task whose output is mixed with that of the one that prints.
pub(super) fn close_silently(
    checked: &Checked,
    ending: &Ending,
    summary_file: Option<&Path>,
    wall: Duration,
) -> anyhow::Result<ExitCode> {
    let summary = summary_of(checked.job().clone(), ending, wall);
    summary_file.map_or(Ok(()), |file| result_file::write(file, &summary))?;
    Ok(ExitCode::from(exit_code(ending)))
}

/// Writes and prints how a job ended, to a reader who is in `folder`.
pub(crate) fn conclude(
    job: JobId,
    ending: Ending,
    folder: &Path,
    summary_file: Option<&Path>,
    wall: Duration,
) -> anyhow::Result<ExitCode> {
    let summary = summary_of(job, &ending, wall);
    let written = summary_file.map_or(Ok(()), |file| result_file::write(file, &summary));
    print_line(table(&summary_rows(&summary, folder)));
    if let Some(warning) = skipped_warning(&summary) {
        eprint_line(format_args!("warning: {warning}"));
    }
    if ending.outcome == Outcome::Failed {
        eprint_line(format_args!("error: {}", ending.reason));
    }
    written?;
    Ok(ExitCode::from(exit_code(&ending)))
}

/// The outcome for scripts.
pub(super) fn summary_of(job: JobId, ending: &Ending, wall: Duration) -> RunSummary {
    let sentence = ending.reason.lines().next().unwrap_or_default().to_owned();
    let summary = summary::summarise(Some(job), ending.outcome, sentence, &ending.view, wall);
    RunSummary {
        audit: ending.audit.clone(),
        ..summary
    }
}

/// Says how a run ended that finished before, for a command that has nothing left to do.
pub(crate) fn repeat(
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

/// Writes the outcome of a run that was refused before it had a job. The error itself is passed on by the caller.
pub(crate) fn refuse(error: &anyhow::Error, summary_file: Option<&Path>, wall: Duration) {
    write_failure(None, error, summary_file, wall);
}

fn write_failure(
    job: Option<JobId>,
    error: &anyhow::Error,
    summary_file: Option<&Path>,
    wall: Duration,
) {
    let Some(file) = summary_file else {
        return;
    };
    let nothing = v1::JobView::default();
    let sentence = failure::error_line(error);
    let summary = summary::summarise(job, Outcome::Failed, sentence, &nothing, wall);
    if let Err(error) = result_file::write(file, &summary) {
        eprint_line(format_args!("error: {}", failure::error_text(&error)));
    }
}

/// What a reader must know of a job that may have learnt nothing: it ends well all the same.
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

fn exit_code(ending: &Ending) -> u8 {
    if ending.outcome == Outcome::Finished {
        return 0;
    }
    ending
        .interrupt
        .map_or(failure::EXIT_FAILURE, Interrupt::exit_code)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ending(outcome: Outcome, interrupt: Option<Interrupt>) -> Ending {
        Ending {
            view: v1::JobView::default(),
            outcome,
            reason: String::new(),
            audit: None,
            interrupt,
            is_local: false,
        }
    }

    #[test]
    fn steps_that_were_skipped_are_a_warning() {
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
        let code = |outcome, interrupt| exit_code(&ending(outcome, interrupt));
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
