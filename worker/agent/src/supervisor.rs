//! The worker of a command: this program, started again. It copies the code, starts the local
//! ranks, and ends all of them when one fails. It has no session with the coordinators.
//!
//! **Invariant:** it exits only when none of its descendants is left, and with 0 only if all ranks
//! have succeeded without being asked to stop.

mod output;
mod ranks;
mod variables;
mod working_folder;

use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::sync::mpsc;
use std::{env, fs};

use anyhow::Context;
use convoy_common::command::{RankFailure, Rendezvous, WORKING_FOLDER};
use convoy_common::ids::WorkerRef;
use convoy_common::spec::JobSpec;
use convoy_output::eprint_line;
use convoy_process::{PARENT_PID_FLAG, Signal, die_with_parent, listen_for_shutdown};
use serde::{Deserialize, Serialize};

use ranks::{Outcome, Ranks};

use crate::tied_process;

/// The first argument of a supervisor. The second is its [`Plan`] as JSON.
pub(crate) const SUPERVISOR_ARGUMENT: &str = "supervise";

/// What a supervisor gets from its agent. It has no secret, since any user can read it with `ps`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Plan {
    pub(crate) worker: WorkerRef,
    pub(crate) rendezvous: Rendezvous,
    pub(crate) spec_file: PathBuf,
    pub(crate) job_folder: PathBuf,
    /// The staged code, and the list of its pinned files.
    pub(crate) code_folder: PathBuf,
    pub(crate) code_list: PathBuf,
    /// What `python` and `python3` stand for, if the node has a Python.
    pub(crate) python: Option<PathBuf>,
}

/// Why a supervisor failed. It leaves this in [`Plan::report_name`] for its agent.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct FailureReport {
    pub(crate) description: String,
    pub(crate) rank_failure: Option<RankFailure>,
    /// The end of that rank's output.
    pub(crate) last_lines: Vec<String>,
}

impl Plan {
    /// Relative to the job's folder.
    pub(crate) fn report_name(&self) -> PathBuf {
        self.temporary_name("failure")
    }

    /// No file with such a name counts as an output of the job.
    fn temporary_name(&self, purpose: &str) -> PathBuf {
        format!(".{purpose}-{}.convoy.tmp", self.worker.incarnation).into()
    }

    fn working_folder(&self) -> PathBuf {
        self.job_folder.join(WORKING_FOLDER)
    }
}

/// Runs a supervisor or a tied process if this process was started as one.
pub(crate) fn run_if_requested() -> Option<ExitCode> {
    let words = env::args_os().skip(1);
    let words = Vec::from_iter(words.map(|word| word.to_string_lossy().into_owned()));
    let result = match words.as_slice() {
        [role, plan, _, parent] if role == SUPERVISOR_ARGUMENT => {
            supervise(plan, parent.parse().ok()?)
        }
        [role, program, arguments @ .., _, parent] if role == tied_process::ARGUMENT => {
            tied_process::exec(parent.parse().ok()?, program, arguments)
        }
        _ => return None,
    };
    Some(result.unwrap_or_else(|error| {
        eprint_line(format_args!("error: {error:#}"));
        ExitCode::FAILURE
    }))
}

fn supervise(plan: &str, parent: u32) -> anyhow::Result<ExitCode> {
    die_with_parent(parent, Signal::TERM)?;
    let plan: Plan = serde_json::from_str(plan)
        .context("internal error: cannot parse the command's launch settings")?;
    let report = match run_ranks(&plan, parent)? {
        Outcome::Succeeded => return Ok(ExitCode::SUCCESS),
        Outcome::Failed(report) => report,
        Outcome::Stopped => FailureReport {
            description: "it was stopped by a signal".to_owned(),
            rank_failure: None,
            last_lines: Vec::new(),
        },
    };
    let file = plan.job_folder.join(plan.report_name());
    fs::write(&file, serde_json::to_vec(&report)?)
        .with_context(|| format!("{}; cannot write {}", report.description, file.display()))?;
    Ok(ExitCode::FAILURE)
}

fn run_ranks(plan: &Plan, parent: u32) -> anyhow::Result<Outcome> {
    let json = fs::read_to_string(&plan.spec_file).context("cannot read the job's spec")?;
    let spec = JobSpec::from_json(&json)?;
    let command = spec
        .command
        .as_ref()
        .context("internal error: the job spec has no command to run")?;
    working_folder::fill(plan)?;

    let (sender, stop_requests) = mpsc::channel();
    // Whoever sent the signal may have signalled the ranks too, as Slurm and systemd do.
    listen_for_shutdown(move |_| {
        let _ = sender.send(());
    })?;
    let mut ranks = Ranks::new(parent)?;
    for local_rank in 0..command.processes() {
        let rank = variables::Rank {
            plan,
            command,
            local_rank,
        };
        let mut process = Command::new("/proc/self/exe");
        process
            .arg(tied_process::ARGUMENT)
            .args(rank.arguments())
            .args([PARENT_PID_FLAG, &std::process::id().to_string()])
            .current_dir(plan.working_folder());
        rank.set_variables(&mut process, &spec.env);
        ranks
            .start(rank.name(), process)
            .context("cannot start a process")?;
    }
    Ok(ranks.supervise(&stop_requests))
}
