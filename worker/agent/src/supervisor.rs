//! The *supervisor*: the worker process of a job that runs an arbitrary command, as torchrun would.
//! It is the agent's own executable, started with a special argument. It copies the job's code,
//! starts the command's processes on this node (the *ranks*), and stops all of them when one fails.
//! It never talks to the coordinators.
//!
//! **Invariant:** the supervisor exits only after all its descendants have exited. Its exit code is
//! 0 only if all ranks succeeded without being asked to stop.

mod gpu_indexes;
mod output;
mod ranks;
mod success_markers;
mod variables;
mod watch;
mod working_folder;

use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::sync::mpsc;
use std::{env, fs};

use anyhow::Context;
use convoy_cleanup::names::INCOMPLETE_COPY_FILE;
use convoy_common::command::{RankFailure, Rendezvous, WORKING_FOLDER};
use convoy_common::diagnostic::Diagnostic;
use convoy_common::ids::WorkerRef;
use convoy_common::spec::JobSpec;
use convoy_output::eprint_line;
use convoy_process::{PARENT_PID_FLAG, Signal, die_with_parent, listen_for_shutdown};
use serde::{Deserialize, Serialize};

use ranks::{Outcome, Ranks};
pub(crate) use success_markers::has_worker_succeeded;
use watch::Watch;
pub(crate) use watch::WatchFiles;
pub(crate) use working_folder::fill as fill_working_folder;

use crate::tied_process;

/// The first argument of a supervisor. The second is its [`Plan`] as JSON.
pub(crate) const SUPERVISOR_ARGUMENT: &str = "supervise";

/// The settings that the agent passes to a supervisor. They must contain no secret, because they
/// are on the command line, which any user can read with `ps`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Plan {
    pub(crate) worker: WorkerRef,
    pub(crate) rendezvous: Rendezvous,
    pub(crate) spec_file: PathBuf,
    pub(crate) job_folder: PathBuf,
    /// The node's copy of the job's code, and the file that lists the code's files and hashes.
    pub(crate) code_folder: PathBuf,
    pub(crate) code_list: PathBuf,
    /// The interpreter that replaces `python` or `python3` in the command, if the node has one.
    pub(crate) python: Option<PathBuf>,
}

/// Why a supervisor failed. It writes this to the file [`Plan::report_name`] for the agent to read.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct FailureReport {
    pub(crate) description: String,
    pub(crate) rank_failure: Option<RankFailure>,
    /// The last lines of the failed rank's output.
    pub(crate) last_lines: Vec<String>,
}

impl Plan {
    /// The name of the failure report's file, relative to the job's folder.
    pub(crate) fn report_name(&self) -> PathBuf {
        self.temporary_name("failure")
    }

    /// A name that is unique to this start of the worker. Files with such names don't count as
    /// outputs of the job.
    fn temporary_name(&self, purpose: &str) -> PathBuf {
        format!(".{purpose}-{}.convoy.tmp", self.worker.incarnation).into()
    }

    fn working_folder(&self) -> PathBuf {
        self.job_folder.join(WORKING_FOLDER)
    }
}

/// Runs as a supervisor or as a `tied_process` wrapper if the command line asks for that. Returns
/// `None` otherwise, and the program continues as an agent.
pub(crate) fn run_if_requested() -> Option<ExitCode> {
    let words = env::args_os().skip(1);
    let words = Vec::from_iter(words.map(|word| word.to_string_lossy().into_owned()));
    // Both command lines end with `--parent-pid PID`.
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
        eprint_line(Diagnostic::from_error(error.as_ref()).render());
        ExitCode::FAILURE
    }))
}

fn supervise(plan: &str, parent: u32) -> anyhow::Result<ExitCode> {
    // Ask for SIGTERM if the agent dies. Unlike SIGKILL, it leaves time to end the ranks.
    die_with_parent(parent, Signal::TERM)?;
    let plan: Plan = serde_json::from_str(plan).map_err(|error| {
        Diagnostic::bug("cannot parse the command's launch settings").cause(error)
    })?;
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
        .ok_or_else(|| Diagnostic::bug("the job spec has no command to run"))?;
    if success_markers::has_job_succeeded(plan) {
        eprint_line("convoy: the command has already succeeded, so it does not run again");
        return Ok(Outcome::Succeeded);
    }
    report_missing_files(plan);
    working_folder::fill(plan)?;

    let (sender, stop_requests) = mpsc::channel();
    // Slurm and systemd signal the ranks as well as the supervisor. The signal is passed to
    // `Ranks::supervise`, so that it does not report those ranks as failed.
    listen_for_shutdown(move |_| {
        let _ = sender.send(());
    })?;
    let gpus = gpu_indexes::variables();
    let watch = command.is_watched().then(|| start_watch(plan)).flatten();
    let mut ranks = Ranks::new(parent)?;
    for local_rank in 0..command.processes() {
        let rank = variables::Rank {
            plan,
            command,
            gpus: &gpus,
            local_rank,
        };
        let words = rank.arguments();
        let (program, arguments) = words.split_first().context("the command is empty")?;
        // The wrapper makes the rank die with this process.
        let mut process = tied_process::command(Command::new(program).args(arguments));
        process
            .args([PARENT_PID_FLAG, &std::process::id().to_string()])
            .current_dir(plan.working_folder());
        rank.set_variables(&mut process, &spec.env);
        if let Some(watch) = &watch {
            watch.observe(&mut process);
        }
        ranks
            .start(rank.name(), process)
            .context("cannot start a process")?;
    }
    // On a full disk, the exit code still reports the success.
    let on_success = || drop(success_markers::write(plan));
    Ok(ranks.supervise(&stop_requests, on_success))
}

fn report_missing_files(plan: &Plan) {
    if plan.rendezvous.is_continued && !plan.working_folder().is_dir() {
        eprint_line("convoy: this node has no files of the command's earlier runs");
    }
    if plan.working_folder().join(INCOMPLETE_COPY_FILE).exists() {
        eprint_line(format_args!(
            "convoy: some files of the command's earlier runs are missing; see {INCOMPLETE_COPY_FILE}"
        ));
    }
}

fn start_watch(plan: &Plan) -> Option<Watch> {
    let report = |error| eprint_line(format_args!("convoy: the command is not watched: {error}"));
    Watch::start(plan).map_err(report).ok()
}
