//! `convoy doctor`: checks this machine and its cluster, and suggests a fix for each problem.

mod allocation;
mod cluster;
mod gpus;
mod host;
mod libraries;

use std::cell::RefCell;
use std::process::ExitCode;

use convoy_cli::formatting::{count, one_line};
use convoy_common::diagnostic::{Code, Severity};
use convoy_launch::allocation::{LaunchConfig, LaunchFlags};
use convoy_launch::checks::Finding;
use convoy_output::print_line;

use crate::arguments::DoctorArguments;

/// Prints findings as they arrive. Every note and problem requires a hint.
#[derive(Default)]
struct DoctorReport {
    problems: u64,
    /// Everything printed so far.
    transcript: RefCell<String>,
    /// If set, findings go here instead of being printed.
    collected: Option<RefCell<Vec<Finding>>>,
}

impl DoctorReport {
    fn collecting() -> Self {
        Self {
            collected: Some(RefCell::default()),
            ..Self::default()
        }
    }

    fn ok(&self, subject: &str, message: &str) {
        self.emit(Finding::new(subject, message));
    }

    fn note(&self, subject: &str, message: &str, hint: &str) {
        self.emit(Finding::new(subject, message).warning(Code::OTHER, hint));
    }

    fn problem(&mut self, subject: &str, message: &str, hint: &str) {
        self.extend([Finding::new(subject, message).problem(Code::OTHER, hint)]);
    }

    fn extend(&mut self, findings: impl IntoIterator<Item = Finding>) {
        for finding in findings {
            self.problems += u64::from(finding.is_problem());
            self.emit(finding);
        }
    }

    fn emit(&self, finding: Finding) {
        if let Some(collected) = &self.collected {
            return collected.borrow_mut().push(finding);
        }
        let verdict = match finding.diagnostic.severity {
            Severity::Note => "ok",
            Severity::Warning => "note",
            Severity::Error | Severity::Bug => "PROBLEM",
        };
        self.print(verdict, &finding.subject, &finding.diagnostic.summary());
        for hint in &finding.diagnostic.hints {
            self.print("", "", &format!("-> {hint}"));
        }
    }

    /// Prints the number of problems; the exit code is 1 if there are any.
    fn finish(&self) -> ExitCode {
        print_line(count(self.problems, "problem"));
        ExitCode::from(u8::from(self.problems > 0))
    }

    fn print(&self, verdict: &str, subject: &str, text: &str) {
        let line = format!("{verdict:<8}{subject:<10}{}", one_line(text));
        print_line(&line);
        self.transcript.borrow_mut().extend([&line, "\n"]);
    }
}

/// Exits with 1 if a problem is found.
pub(crate) fn doctor(arguments: &DoctorArguments) -> anyhow::Result<ExitCode> {
    if arguments.gpus || arguments.train {
        return gpus::check(&arguments.report, arguments.gpus);
    }
    let endpoints = arguments.coordinators.endpoints()?;
    for folder in arguments.config_dir.iter().chain(&arguments.data_dir) {
        anyhow::ensure!(folder.is_dir(), "there is no folder {}", folder.display());
    }
    let mut report = DoctorReport::default();
    let launch = LaunchConfig::detect(&LaunchFlags {
        rendezvous: &arguments.rendezvous,
        gpus: false,
        cluster_key: arguments.coordinators.key_file(),
        insecure: false,
        port: 0,
        work_dir: &arguments.work_dir,
    })?;
    let has_host_flags = arguments.config_dir.is_some() || arguments.data_dir.is_some();
    // Under srun or with --nnodes, check all nodes, unless a flag selects this host or a cluster.
    let has_other_target = has_host_flags || arguments.coordinators.is_named();
    if !has_other_target && let Some(launch) = launch {
        let Some(findings) = allocation::check(launch, &arguments.work_dir)? else {
            return Ok(ExitCode::SUCCESS);
        };
        report.extend(findings);
        if convoy_cli::clusters::is_default(&endpoints) {
            return Ok(report.finish());
        }
    } else {
        libraries::check(&mut report, None);
        host::check(&mut report, arguments);
    }
    super::block_on(async {
        cluster::check(&mut report, endpoints).await;
        Ok(())
    })?;
    Ok(report.finish())
}
