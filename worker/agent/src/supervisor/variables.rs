//! Builds the command line and environment of a *rank*, which is one process of a job that runs a
//! user's command.
//!
//! In torchrun mode, ranks get the same variables as under torchrun, which defines them in
//! `torch/distributed/run.py` and `local_elastic_agent.py`.

use std::env;
use std::process::Command;

use convoy_common::spec::CommandSpec;
use convoy_process::Environment;

use super::Plan;

pub(super) struct Rank<'a> {
    pub(super) plan: &'a Plan,
    pub(super) command: &'a CommandSpec,
    /// The variables that select the GPUs of the worker's slots.
    pub(super) gpus: &'a Environment,
    pub(super) local_rank: u32,
}

impl Rank<'_> {
    /// The name of this process in error messages.
    pub(super) fn name(&self) -> String {
        if self.command.torchrun {
            return format!("rank {}", self.global_rank());
        }
        "the command".to_owned()
    }

    /// The program and its arguments.
    pub(super) fn arguments(&self) -> Vec<String> {
        let mut words = self.command.arguments.clone();
        if self.plan.rendezvous.is_continued {
            words.extend_from_slice(&self.command.restart_arguments);
        }
        if let Some(python) = &self.plan.python
            && let Some(program) = words.first_mut()
            && matches!(program.as_str(), "python" | "python3")
        {
            *program = python.to_string_lossy().into_owned();
        }
        if self.command.torchrun {
            for word in &mut words {
                *word = word.replace("${local_rank}", &self.local_rank.to_string());
            }
        }
        words
    }

    /// Sets the rank's environment. Later settings override earlier ones, so `job_variables` can
    /// override the defaults but not the GPUs or the rank variables.
    pub(super) fn set_variables(&self, process: &mut Command, job_variables: &Environment) {
        // If the agent runs under Slurm, many scripts would read their rank from Slurm's variables
        // and get the wrong one.
        for (name, _) in env::vars_os() {
            if name.as_encoded_bytes().starts_with(b"SLURM_") {
                process.env_remove(name);
            }
        }
        if let Some(folder) = self.plan.python.as_ref().and_then(|python| python.parent()) {
            let mut path = folder.as_os_str().to_owned();
            path.push(":");
            path.push(env::var_os("PATH").unwrap_or_else(|| "/usr/bin:/bin".into()));
            process.env("PATH", path);
        }
        let defaults = self.defaults().into_iter();
        process.envs(defaults.filter(|(name, _)| env::var_os(name).is_none()));
        process.envs(job_variables);
        process.envs(self.gpus);
        process.env("PWD", self.plan.working_folder());
        process.envs(self.convoy_variables());
        if self.command.torchrun {
            process.envs(self.torchrun_variables());
        }
    }

    fn global_rank(&self) -> u32 {
        self.plan.worker.worker.0 * self.command.processes() + self.local_rank
    }

    /// The variables that the node or the job may override.
    fn defaults(&self) -> Vec<(&'static str, &'static str)> {
        if !self.command.torchrun {
            // Python would otherwise buffer its output, because that goes to a pipe.
            return vec![("PYTHONUNBUFFERED", "1")];
        }
        let mut defaults = vec![("TORCH_NCCL_ASYNC_ERROR_HANDLING", "1")];
        if self.command.processes() > 1 {
            defaults.push(("OMP_NUM_THREADS", "1"));
        }
        defaults
    }

    fn convoy_variables(&self) -> [(&'static str, String); 6] {
        let Plan {
            worker, rendezvous, ..
        } = self.plan;
        [
            ("CONVOY_JOB", worker.job.to_string()),
            ("CONVOY_WORKER", worker.worker.to_string()),
            ("CONVOY_WORKERS", rendezvous.workers.to_string()),
            ("CONVOY_RESTART_COUNT", rendezvous.restarts.to_string()),
            ("CONVOY_MASTER_ADDR", rendezvous.master_host.clone()),
            ("CONVOY_MASTER_PORT", self.master_port()),
        ]
    }

    fn torchrun_variables(&self) -> [(&'static str, String); 17] {
        let Plan {
            worker,
            rendezvous,
            job_folder,
            ..
        } = self.plan;
        let rank = self.global_rank();
        let world_size = rendezvous.workers * self.command.processes();
        let error_file = job_folder.join(self.plan.temporary_name(&format!("error-{rank}")));
        [
            ("RANK", rank.to_string()),
            ("LOCAL_RANK", self.local_rank.to_string()),
            ("GROUP_RANK", worker.worker.to_string()),
            ("ROLE_RANK", rank.to_string()),
            ("ROLE_NAME", self.command.role.clone()),
            ("WORLD_SIZE", world_size.to_string()),
            ("LOCAL_WORLD_SIZE", self.command.processes().to_string()),
            ("GROUP_WORLD_SIZE", rendezvous.workers.to_string()),
            ("ROLE_WORLD_SIZE", world_size.to_string()),
            ("MASTER_ADDR", rendezvous.master_host.clone()),
            ("MASTER_PORT", self.master_port()),
            (
                "TORCHELASTIC_RESTART_COUNT",
                rendezvous.restarts.to_string(),
            ),
            (
                "TORCHELASTIC_MAX_RESTARTS",
                self.command.max_restarts.to_string(),
            ),
            ("TORCHELASTIC_RUN_ID", worker.job.to_string()),
            ("TORCHELASTIC_ERROR_FILE", error_file.display().to_string()),
            (
                "TORCHELASTIC_SIGNALS_TO_HANDLE",
                "SIGTERM,SIGINT,SIGHUP,SIGQUIT".to_owned(),
            ),
            // There is no torchrun agent to host the `TCPStore`, so rank 0 must host it.
            ("TORCHELASTIC_USE_AGENT_STORE", "False".to_owned()),
        ]
    }

    fn master_port(&self) -> String {
        self.plan.rendezvous.master_port.unwrap_or(0).to_string()
    }
}
