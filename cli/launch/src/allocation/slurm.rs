//! Reads the Slurm job step from `srun`'s environment variables, and manages the key and endpoint
//! files through which its tasks find each other.

use std::env;
use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};

use convoy_access::Nonce;

/// Step ids from this value up denote batch scripts and `salloc` shells.
const FIRST_SPECIAL_STEP: u64 = 0xffff_fff0;

/// Ample for two `HOST:PORT` lines.
const MAX_ENDPOINTS_BYTES: u64 = 4_096;

/// The job step that this process is a task of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlurmStep {
    pub(crate) job: u64,
    number: u64,
    /// How often the job was requeued.
    pub(crate) restarts: u64,
    /// This task's index, from 0.
    pub(crate) task: u32,
    pub(crate) tasks: u32,
    pub(super) hosts: u32,
    /// Tasks that don't run this command, because it was typed into an `srun --pty` shell.
    pub(super) absent_tasks: u32,
}

impl SlurmStep {
    /// `None` outside `srun`, including directly in a batch script.
    pub fn from_env() -> Option<Self> {
        let mut step = Self::from_variables(|name| env::var(name).ok())?;
        // A command typed into an `srun --pty` shell runs only in task 0, so treat it as the only
        // task.
        if step.task == 0 && env::var_os("SLURM_PTY_PORT").is_some() && is_shell_job() {
            (step.absent_tasks, step.tasks, step.hosts) = (step.tasks - 1, 1, 1);
        }
        Some(step)
    }

    fn from_variables(variable: impl Fn(&str) -> Option<String>) -> Option<Self> {
        let number = |name| variable(name)?.parse::<u64>().ok();
        let count = |name| u32::try_from(number(name)?).ok();
        Some(Self {
            job: number("SLURM_JOB_ID")?,
            number: number("SLURM_STEP_ID").filter(|step| *step < FIRST_SPECIAL_STEP)?,
            restarts: number("SLURM_RESTART_COUNT").unwrap_or(0),
            task: count("SLURM_PROCID")?,
            tasks: count("SLURM_STEP_NUM_TASKS").filter(|tasks| *tasks > 0)?,
            hosts: count("SLURM_STEP_NUM_NODES")?,
            absent_tasks: 0,
        })
    }

    pub(super) fn files(&self, work_dir: &Path) -> StepFiles {
        let stem = format!(".slurm-{}-{}-{}", self.job, self.number, self.restarts);
        StepFiles {
            key: work_dir.join(format!("{stem}.key")),
            endpoints: work_dir.join(format!("{stem}.endpoints")),
        }
    }
}

/// Whether an interactive shell started this command: it has a terminal and its own process group.
/// Scripts create no such group, and tasks of a nested `srun` inherit `SLURM_PTY_PORT` but no
/// terminal.
fn is_shell_job() -> bool {
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // The fields after the program's name; see proc_pid_stat(5).
    let fields = stat.rsplit(") ").next().unwrap_or_default().split(' ');
    match Vec::from_iter(fields)[..] {
        [_state, _parent, group, session, tty, ..] => tty != "0" && group != session,
        _ => false,
    }
}

/// Files that task 0 writes to the shared work folder, readable only by their owner.
#[derive(Clone, Debug)]
pub(super) struct StepFiles {
    pub(super) key: PathBuf,
    /// `HOST:PORT` of the rendezvous, a line for each way to reach it.
    pub(super) endpoints: PathBuf,
}

impl StepFiles {
    pub(super) fn write_key(&self) -> anyhow::Result<()> {
        convoy_files::ensure_folder(&self.key.with_file_name(""))?;
        let Nonce(secret) = Nonce::fresh()?;
        Ok(convoy_files::replace_private(&self.key, |file| {
            file.write_all(&secret)
        })?)
    }

    pub(super) fn write_endpoints(&self, endpoints: &[String]) -> anyhow::Result<()> {
        let lines = endpoints.join("\n");
        Ok(convoy_files::replace_private(&self.endpoints, |file| {
            writeln!(file, "{lines}")
        })?)
    }

    /// Empty until task 0 has written them.
    pub(super) fn read_endpoints(&self) -> Vec<String> {
        // NFS clients cache a failed lookup for a minute; opening the folder refreshes the cache.
        drop(self.endpoints.parent().map(fs::read_dir));
        let mut text = String::new();
        let read = |file: File| file.take(MAX_ENDPOINTS_BYTES).read_to_string(&mut text);
        match File::open(&self.endpoints).and_then(read) {
            Ok(_) => text.lines().map(str::to_owned).collect(),
            Err(_) => Vec::new(),
        }
    }

    pub(super) fn remove(&self) {
        for file in [&self.endpoints, &self.key] {
            // It may not have been written.
            let _ = fs::remove_file(file);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(step_id: Option<&str>) -> Option<SlurmStep> {
        SlurmStep::from_variables(|name| match name {
            "SLURM_STEP_ID" => step_id.map(str::to_owned),
            "SLURM_RESTART_COUNT" => None,
            _ => Some("3".to_owned()),
        })
    }

    #[test]
    fn only_a_task_of_srun_is_in_a_step() {
        assert_eq!(step(Some("0")).map(|step| step.tasks), Some(3));
        assert_eq!(step(None), None, "a batch script");
        assert_eq!(step(Some("4294967290")), None, "the shell of salloc");
    }
}
