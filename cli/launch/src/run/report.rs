//! Reports the result of `convoy run`: writes the `--summary` file, prints the final table and
//! chooses the exit code.

use std::env::current_dir;
use std::num::NonZeroU8;
use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;

use anyhow::Context;
use convoy_cli::Interrupt;
use convoy_cli::display::{summary_rows, table};
use convoy_cli::summary::{Outcome, RunSummary};
use convoy_cli::{early_stop, failure, not_finite, result_file, summary};
use convoy_common::ids::JobId;
use convoy_output::{eprint_line, print_line};
use convoy_proto::v1;

use super::options::RunOptions;
use super::run_result::RunResult;

#[derive(Clone, Copy)]
pub(super) struct Reporter<'a> {
    pub(super) summary_file: Option<&'a Path>,
    pub(super) spot_exit_code: Option<NonZeroU8>,
    pub(super) is_verbose: bool,
    /// The command's start time.
    pub(super) started: Instant,
}

impl<'a> Reporter<'a> {
    /// A reporter for a run that starts now.
    pub(super) fn new(options: &'a RunOptions) -> Self {
        Self {
            summary_file: options.summary.as_deref(),
            spot_exit_code: options.spot_exit_code,
            is_verbose: options.verbose,
            started: Instant::now(),
        }
    }

    pub(super) fn with_summary_file_if(mut self, writes_file: bool) -> Self {
        self.summary_file = self.summary_file.filter(|_| writes_file);
        self
    }

    /// Writes and prints a job's result, showing paths relative to `folder`.
    pub(super) fn result(
        self,
        job: JobId,
        result: &RunResult,
        folder: &Path,
    ) -> anyhow::Result<ExitCode> {
        let summary = self.summary(job, result);
        let written = self.write(&summary);
        let mut rows = self.rows(&summary, folder);
        rows.extend(early_stop::reason(&result.view).map(|reason| ("note", reason)));
        print_line(table(&rows));
        let warnings = not_finite::final_warnings(&result.view);
        warnings.iter().for_each(eprint_line);
        if result.outcome == Outcome::Failed {
            eprint_line(format_args!("error: {}", result.reason));
        }
        written.map(|()| exit_code(result, self.spot_exit_code).into())
    }

    /// Only writes the result, for a Slurm task that shares its output with the printing task.
    pub(super) fn silent_result(self, job: JobId, result: &RunResult) -> anyhow::Result<ExitCode> {
        self.write(&self.summary(job, result))?;
        Ok(exit_code(result, self.spot_exit_code).into())
    }

    /// Reports the stored summary of a run that had already finished.
    pub(super) fn already_finished(self, finished: &RunSummary) -> anyhow::Result<ExitCode> {
        let folder = current_dir().context("your shell's working directory no longer exists; `cd` to an existing directory and try again")?;
        let job = finished.job.as_ref().map_or("the job", JobId::as_str);
        eprint_line(format_args!("{job} has already finished: nothing to do"));
        print_line(table(&self.rows(finished, &folder)));
        self.write(finished).map(|()| ExitCode::SUCCESS)
    }

    /// Writes the summary of a run that failed before its job was followed. Returns `error`, for
    /// the caller to print.
    pub(super) fn failure(self, job: Option<JobId>, error: anyhow::Error) -> anyhow::Error {
        let (message, view) = (failure::error_line(&error), v1::JobView::default());
        let elapsed = self.started.elapsed();
        let summary = summary::summarise(job, Outcome::Failed, message, &view, elapsed);
        if let Err(error) = self.write(&summary) {
            eprint_line(format_args!("error: {}", failure::error_text(&error)));
        }
        error
    }

    pub(super) fn summary(self, job: JobId, result: &RunResult) -> RunSummary {
        let message = result.reason.lines().next().unwrap_or_default().to_owned();
        let elapsed = self.started.elapsed();
        RunSummary {
            audit: result.audit.clone(),
            spot_notice: result.is_spot_notice,
            ..summary::summarise(Some(job), result.outcome, message, &result.view, elapsed)
        }
    }

    /// The rows of the final table. It lists the logs only after a failure or in verbose output.
    fn rows(self, summary: &RunSummary, folder: &Path) -> Vec<(&'static str, String)> {
        let mut rows = summary_rows(summary, folder);
        if !self.is_verbose && summary.outcome != Outcome::Failed {
            rows.retain(|(name, _)| *name != "logs");
        }
        rows
    }

    fn write(self, summary: &RunSummary) -> anyhow::Result<()> {
        self.summary_file
            .map_or(Ok(()), |file| result_file::write(file, summary))
    }
}

fn exit_code(result: &RunResult, spot_exit_code: Option<NonZeroU8>) -> u8 {
    if result.outcome == Outcome::Finished {
        return 0;
    }
    if let Some(code) = spot_exit_code.filter(|_| result.is_spot_notice) {
        return code.get();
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
            is_spot_notice: false,
            is_node_only: false,
        }
    }

    #[test]
    fn only_a_finished_job_has_exit_code_0() {
        let code = |outcome, interrupt| exit_code(&run_result(outcome, interrupt), None);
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
