//! Reports the result of `convoy run`: writes the `--summary` file, prints the final table and
//! chooses the exit code.

use std::num::NonZeroU8;
use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;

use convoy_cli::Interrupt;
use convoy_cli::display::{summary_rows, table};
use convoy_cli::summary::{Outcome, RestOutcome, RunSummary};
use convoy_cli::{early_stop, failure, not_finite, result_file, summary};
use convoy_common::diagnostic::Severity;
use convoy_common::ids::JobId;
use convoy_common::spec::JobSpec;
use convoy_output::{eprint_line, print_line};
use convoy_proto::v1;

use super::ending::has_rest_of_script;
use super::options::RunOptions;
use super::preflight::working_directory;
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

    /// Writes and prints a job's result, showing paths relative to `folder`. `spec` is `None` if
    /// this build can't read it.
    pub(super) fn result(
        self,
        job: JobId,
        result: &RunResult,
        spec: Option<&JobSpec>,
        folder: &Path,
    ) -> anyhow::Result<ExitCode> {
        let warnings = not_finite::final_warnings(&job, &result.view, spec);
        let mut summary = self.summary(job, result, spec);
        let written = self.write(&summary);
        let has_failed = result.outcome == Outcome::Failed;
        if has_failed {
            // The error below the table has the hints.
            summary.reason = result.diagnostic.summary();
        }
        print_line(table(&self.rows(&summary, folder)));
        warnings.iter().for_each(failure::emit);
        if has_failed {
            failure::emit(&result.with_all_hints().with_severity(Severity::Error));
        }
        written.map(|()| exit_code(result, self.spot_exit_code).into())
    }

    /// Only writes the result, for a Slurm task that shares its output with the printing task.
    pub(super) fn silent_result(
        self,
        job: JobId,
        result: &RunResult,
        spec: &JobSpec,
    ) -> anyhow::Result<ExitCode> {
        self.write(&self.summary(job, result, Some(spec)))?;
        Ok(exit_code(result, self.spot_exit_code).into())
    }

    /// Reports the stored summary of a run that had already finished.
    pub(super) fn already_finished(self, finished: &RunSummary) -> anyhow::Result<ExitCode> {
        let folder = working_directory()?;
        let job = finished.job.as_ref().map_or("the job", JobId::as_str);
        let remark = match finished.rest_of_script {
            Some(_) => "nothing to train",
            None => "nothing to do",
        };
        eprint_line(format_args!("{job} has already finished: {remark}"));
        print_line(table(&self.rows(finished, &folder)));
        self.write(finished).map(|()| ExitCode::SUCCESS)
    }

    /// Writes the summary of a run that failed before its job was followed. Returns `error`, for
    /// the caller to print.
    pub(super) fn failure(self, job: Option<JobId>, error: anyhow::Error) -> anyhow::Error {
        let (message, view) = (failure::error_line(&error), v1::JobView::default());
        let elapsed = self.started.elapsed();
        let summary = RunSummary {
            diagnostic: Some(failure::diagnose(&error).into()),
            ..summary::summarise(job, Outcome::Failed, message, &view, elapsed)
        };
        if let Err(error) = self.write(&summary) {
            failure::emit(&failure::diagnose(&error));
        }
        error
    }

    pub(super) fn summary(
        self,
        job: JobId,
        result: &RunResult,
        spec: Option<&JobSpec>,
    ) -> RunSummary {
        let text = result.diagnostic.to_string();
        let message = text.lines().next().unwrap_or_default().to_owned();
        let elapsed = self.started.elapsed();
        let is_finished = result.outcome == Outcome::Finished;
        let has_rest = is_finished && spec.is_some_and(has_rest_of_script);
        RunSummary {
            early_stop: early_stop::reason(&result.view, spec),
            rest_of_script: has_rest.then_some(RestOutcome::Pending),
            diagnostic: (!is_finished).then(|| result.with_all_hints().into()),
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
        rows.extend(summary.early_stop.clone().map(|reason| ("note", reason)));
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
            outcome,
            interrupt,
            ..RunResult::before_start(Interrupt::Keyboard)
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
