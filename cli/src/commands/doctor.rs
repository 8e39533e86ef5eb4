//! `convoy doctor`: what a machine and its cluster have and lack.

mod cluster;
mod gpus;
mod host;
mod libraries;

use std::cell::RefCell;
use std::process::ExitCode;

use convoy_cli::words::{count, one_line};
use convoy_output::answer;

use crate::arguments::DoctorArguments;

/// Prints findings as they come. Nothing can be reported as wrong without its cure.
#[derive(Default)]
struct Report {
    problems: u64,
    /// All that was printed.
    lines: RefCell<String>,
}

impl Report {
    fn fine(&self, subject: &str, found: &str) {
        self.print("ok", subject, found);
    }

    /// Training works, but not all of it or not at its best.
    fn note(&self, subject: &str, found: &str, cure: &str) {
        self.print("note", subject, found);
        self.print("", "", &format!("-> {cure}"));
    }

    fn problem(&mut self, subject: &str, found: &str, cure: &str) {
        self.problems += 1;
        self.print("PROBLEM", subject, found);
        self.print("", "", &format!("-> {cure}"));
    }

    /// Counts the problems; the exit code is 1 if there is one.
    fn finish(&self) -> ExitCode {
        answer(count(self.problems, "problem"));
        ExitCode::from(u8::from(self.problems > 0))
    }

    fn print(&self, verdict: &str, subject: &str, text: &str) {
        let line = format!("{verdict:<8}{subject:<10}{}", one_line(text));
        answer(&line);
        self.lines.borrow_mut().extend([&line, "\n"]);
    }
}

/// Ends with 1 if there is a problem.
pub(crate) fn doctor(arguments: &DoctorArguments) -> anyhow::Result<ExitCode> {
    if arguments.gpus {
        return gpus::check(&arguments.report);
    }
    let endpoints = arguments.coordinators.endpoints()?;
    for folder in arguments.config_dir.iter().chain(&arguments.data_dir) {
        anyhow::ensure!(folder.is_dir(), "there is no folder {}", folder.display());
    }
    let mut report = Report::default();
    libraries::check(&mut report, None);
    host::check(&mut report, arguments);
    super::block_on(async {
        cluster::check(&mut report, endpoints).await;
        Ok(())
    })?;
    Ok(report.finish())
}
