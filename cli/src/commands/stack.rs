//! `convoy stack`: prints the stack traces of a job's workers and their data loaders.

use std::process::ExitCode;

use anyhow::ensure;
use convoy_cli::failure::emit;
use convoy_cli::formatting::{count, one_line, printable_lines};
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_output::print_line;
use convoy_status::JobState;

use super::block_on;
use crate::arguments::{JobReportArguments, OutputFormat};
use crate::job_locator::{LocatedJob, needs_steps};

pub(crate) fn stack(arguments: &JobReportArguments) -> anyhow::Result<ExitCode> {
    let job = &arguments.job;
    let read = async |located: &LocatedJob| {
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
    let stacks = block_on(arguments.locator.with_job(job, needs_steps(read)))?;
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
