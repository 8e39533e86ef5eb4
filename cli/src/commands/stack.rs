//! `convoy stack`: prints the stack traces of a job's workers and their data loaders.

use std::process::ExitCode;

use anyhow::ensure;
use convoy_cli::failure::emit;
use convoy_cli::formatting::{count, one_line, printable_lines};
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::job_kind::JobKind;
use convoy_output::print_line;
use convoy_status::{JobState, JobViewKind};

use super::block_on;
use crate::arguments::{JobReportArguments, OutputFormat};
use crate::job_locator::LocatedJob;

pub(crate) fn stack(arguments: &JobReportArguments) -> anyhow::Result<ExitCode> {
    let job = &arguments.job;
    let read = async |located: &LocatedJob| {
        require_stacks(located)?;
        let no_workers = Diagnostic::error(
            Code::JOB_STATE,
            format!(
                "job {job} has no running worker: {}",
                one_line(&located.view.reason)
            ),
        )
        .hint(format!("run `convoy describe {job}` for details"));
        let is_over = JobState::from(located.view.state()).has_ended();
        ensure!(!is_over && !located.has_stopped(), no_workers);
        let stacks = located.jobs.stacks(job).await?;
        ensure!(!stacks.groups.is_empty(), no_workers);
        Ok(stacks)
    };
    let stacks = block_on(arguments.locator.with_job(job, read))?;
    match arguments.output {
        OutputFormat::Table => {
            for group in &stacks.groups {
                print_line(printable_lines(&group.to_string()));
            }
        }
        OutputFormat::Json => {
            let json = serde_json::json!({ "job": job, "groups": stacks.groups });
            print_line(serde_json::to_string_pretty(&json)?);
        }
    }
    if stacks.omitted_groups > 0 {
        let omitted = count(stacks.omitted_groups, "more stack trace");
        emit(&Diagnostic::note(format!("{omitted} omitted")));
    }
    Ok(ExitCode::SUCCESS)
}

fn require_stacks(job: &LocatedJob) -> Result<(), Diagnostic> {
    match job.view.kind() {
        JobKind::Training => Ok(()),
        JobKind::Command(command) if command.watched => Ok(()),
        JobKind::Command(_) => {
            let headline = format!("job {} is a plain command that is not watched", job.id);
            let error = Diagnostic::error(Code::WRONG_JOB_KIND, headline);
            Err(error.hint("start it with --watch to see its stacks"))
        }
    }
}
