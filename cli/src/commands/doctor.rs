//! `convoy doctor`: what a machine and its cluster have and lack.

mod cluster;
mod host;
mod libraries;

use std::process::ExitCode;

use convoy_cli::words::{count, one_line};
use convoy_output::answer;

use crate::arguments::DoctorArguments;

/// Prints findings as they come. Nothing can be reported as wrong without its cure.
#[derive(Default)]
struct Report {
    problems: u64,
}

impl Report {
    fn fine(&self, subject: &str, found: &str) {
        print("ok", subject, found);
    }

    /// Training works, but not all of it or not at its best.
    fn note(&self, subject: &str, found: &str, cure: &str) {
        print("note", subject, found);
        print("", "", &format!("-> {cure}"));
    }

    fn problem(&mut self, subject: &str, found: &str, cure: &str) {
        self.problems += 1;
        print("PROBLEM", subject, found);
        print("", "", &format!("-> {cure}"));
    }
}

fn print(verdict: &str, subject: &str, text: &str) {
    answer(format_args!("{verdict:<8}{subject:<10}{}", one_line(text)));
}

/// Ends with 1 if there is a problem.
pub(crate) fn doctor(arguments: &DoctorArguments) -> anyhow::Result<ExitCode> {
    let (endpoints, _) = arguments.coordinators.endpoints()?;
    for folder in arguments.config_dir.iter().chain(&arguments.data_dir) {
        anyhow::ensure!(folder.is_dir(), "there is no folder {}", folder.display());
    }
    let mut report = Report::default();
    libraries::check(&mut report);
    host::check(&mut report, arguments);
    super::block_on(async {
        cluster::check(&mut report, endpoints).await;
        Ok(())
    })?;
    answer(count(report.problems, "problem"));
    Ok(ExitCode::from(u8::from(report.problems > 0)))
}
