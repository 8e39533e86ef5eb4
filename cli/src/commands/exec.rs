//! `convoy exec`: submits a command as a job, follows its output and returns its exit code.

mod hints;

use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, ensure};
use convoy_cli::Interrupts;
use convoy_cli::arguments::job_id;
use convoy_cli::failure::{EXIT_FAILURE, UsageError, diagnose, emit};
use convoy_cli::inputs::InputUploader;
use convoy_client::JobsClient;
use convoy_common::diagnostic::{Code, Diagnostic, Severity};
use convoy_common::ids::JobId;
use convoy_common::scheduling::{JobRequest, WorkerRange};
use convoy_common::spec::{CommandSpec, JobSpec, PackagesSpec};
use convoy_output::{eprint_line, print_line};
use convoy_proto::v1;
use convoy_status::job_diagnostic;

use self::hints::LocalCommand;
use super::submission::{about_job, check_size, warn_if_too_large};
use super::{block_on, logs};
use crate::arguments::{CommandFlags, ExecArguments};
use crate::job_locator::LocatedJob;

/// The length limit of a job name that is derived from the command, to keep job lists readable.
const MAX_NAME_BYTES: usize = 40;

pub(super) struct CommandSubmission<'a> {
    pub(super) spec: JobSpec,
    /// The folder against which the spec's relative paths are resolved.
    pub(super) folder: &'a Path,
    pub(super) workers: WorkerRange,
    pub(super) request: JobRequest,
    pub(super) is_detached: bool,
    /// The subcommand whose flags describe the job, or `None` if a spec file does.
    pub(super) subcommand: Option<&'static str>,
}

pub(crate) fn exec(arguments: &ExecArguments) -> anyhow::Result<ExitCode> {
    let command = CommandSpec {
        slots: arguments.slots,
        ..CommandSpec::new(arguments.command.clone())
    };
    let jobs = JobsClient::new(arguments.flags.coordinators.caller()?);
    block_on(run_command(
        jobs,
        command,
        arguments.workers,
        &arguments.flags,
    ))
}

/// Submits `command` from the current folder.
pub(super) async fn run_command(
    jobs: JobsClient,
    mut command: CommandSpec,
    workers: u32,
    flags: &CommandFlags,
) -> anyhow::Result<ExitCode> {
    command.max_restarts = flags.max_restarts;
    command.resumable = flags.resumable;
    command.watch = flags.watch;
    command.fail_on_hang = flags.fail_on_hang;
    command.step_timeout_s = flags.step_timeout;
    command.restart_arguments.clone_from(&flags.restart_arg);
    let subcommand = if command.torchrun { "torchrun" } else { "exec" };
    let name = flags
        .name
        .as_deref()
        .unwrap_or_else(|| default_name(&command.arguments));
    // Deserializing gives all other keys of the spec their defaults.
    let json = serde_json::json!({"name": name, "command": command});
    let mut spec: JobSpec = serde_json::from_value(json)?;
    spec.env.extend(flags.env.iter().cloned());
    if let Some(file) = &flags.packages {
        hints::check_packages_file(file)?;
    }
    let packages = PackagesSpec {
        file: flags.packages.clone(),
        python_version: flags.python_version.clone(),
        platform: flags.platform.clone(),
        workspace_member: flags.workspace_member.clone(),
        extras: flags.extra.clone(),
        environment: flags.environment.clone(),
    };
    spec.packages = (packages != PackagesSpec::default()).then_some(packages);
    if let Some(folder) = &flags.files_in {
        ensure!(
            folder.is_absolute(),
            UsageError::new("--files-in needs an absolute path that is valid on the nodes")
        );
        spec.checkpoints.folder.clone_from(folder);
    }
    spec.check_from("the command line")?;
    let submission = CommandSubmission {
        spec,
        folder: &std::env::current_dir().context("cannot find the current folder")?,
        workers: WorkerRange::exactly(workers),
        request: flags.scheduling.request()?,
        is_detached: flags.detach,
        subcommand: Some(subcommand),
    };
    submission.submit(jobs).await
}

/// The name of the script or module if an interpreter runs one, or else that of the program.
fn default_name(words: &[String]) -> &str {
    let is_interpreter = |name: &str| name.starts_with("python") || ["sh", "bash"].contains(&name);
    let operands = words
        .iter()
        .take_while(|word| *word != "-c")
        .filter(|word| !word.starts_with('-'));
    let mut names = operands.filter_map(|word| Path::new(word).file_stem()?.to_str());
    let name = names.find(|name| !is_interpreter(name));
    name.filter(|name| job_id(name).is_ok() && name.len() <= MAX_NAME_BYTES)
        .unwrap_or("command")
}

impl CommandSubmission<'_> {
    pub(super) async fn submit(mut self, jobs: JobsClient) -> anyhow::Result<ExitCode> {
        // The upload replaces the local folder in the spec.
        let local = LocalCommand::new(self.spec.clone(), self.folder, self.subcommand);
        let uploader = InputUploader {
            caller: jobs.caller(),
            folder: self.folder,
            always_uploads: false,
            prefers_nodes: true,
            plain: false,
            print_line: &|line| eprint_line(line),
        };
        uploader.prepare_inputs(&mut self.spec).await?;
        let json = self.spec.to_json()?;
        check_size(&json, self.workers)?;
        self.request.min_workers = self.workers.min;
        // Handle signals before submitting, so that Ctrl-C can cancel the job.
        let interrupts = (!self.is_detached).then(Interrupts::listen).transpose()?;
        let id = jobs
            .submit_with(json, self.workers.max, &self.request)
            .await?;
        let Some(interrupts) = interrupts else {
            print_line(&id);
            warn_if_too_large(&jobs, &id).await;
            return Ok(ExitCode::SUCCESS);
        };
        eprint_line(format_args!("submitted job {id}; Ctrl-C cancels it"));
        let attach = async {
            let view = jobs.describe(&id).await?;
            follow(
                &LocatedJob {
                    id: id.clone(),
                    jobs,
                    view,
                    work_dir: None,
                    bucket_address: None,
                },
                interrupts,
                &local,
            )
            .await
        };
        attach
            .await
            .map_err(|error| stopped_following(&id, &error).into())
    }
}

fn stopped_following(id: &JobId, error: &anyhow::Error) -> Diagnostic {
    diagnose(error)
        .context(format!(
            "stopped following job {id}, which may still be running"
        ))
        .hint(format!(
            "follow it with `convoy logs -f {id}`, or cancel it with `convoy cancel {id}`"
        ))
}

async fn follow(
    job: &LocatedJob,
    mut interrupts: Interrupts,
    local: &LocalCommand,
) -> anyhow::Result<ExitCode> {
    let mut output = std::pin::pin!(logs::follow_command(job));
    let interrupt = tokio::select! {
        view = &mut output => return Ok(report_end(&view?, local)),
        interrupt = interrupts.next() => interrupt,
    };
    if !interrupt.cancels_cluster_job() {
        return Ok(interrupt.exit_code().into());
    }
    // After cancelling, keep showing the output until the job ends. A second interrupt stops that.
    let cancel = async {
        job.jobs.cancel(&job.id, interrupt.reason()).await?;
        eprint_line(format_args!("cancelled job {}", job.id));
        output.await.map(drop)
    };
    tokio::select! {
        result = cancel => result?,
        _ = interrupts.next() => {}
    }
    Ok(interrupt.exit_code().into())
}

fn report_end(view: &v1::JobView, local: &LocalCommand) -> ExitCode {
    let id = &view.job_id;
    if view.state() == v1::JobState::Finished {
        eprint_line(format_args!(
            "job {id} finished; download its output files with `convoy fetch {id}`"
        ));
        return ExitCode::SUCCESS;
    }
    let mut failure = job_diagnostic(view).with_severity(Severity::Error);
    let code = view.command.and_then(|command| command.exit_code);
    let code = code.and_then(|code| u8::try_from(code).ok());
    let code = code.unwrap_or(EXIT_FAILURE);
    if let Some(hint) = local.hint(&failure, code) {
        failure.hints.insert(0, hint);
    }
    // A worker's last lines were just shown, unless it never started, which a pid of 0 means.
    // The trace of a hang has the stacks instead.
    if failure.code != Code::WORKER_HUNG && view.workers.iter().all(|worker| worker.pid != 0) {
        failure.place_mut().trace = None;
    }
    emit(&about_job(id, failure));
    code.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_is_named_after_its_script_or_program() {
        for (line, name) in [
            ("python -u tools/train.py --lr 1", "train"),
            ("/usr/bin/nvidia-smi -L", "nvidia-smi"),
            ("sh -c ls", "command"),
            ("python übung.py", "command"),
        ] {
            let words = Vec::from_iter(line.split(' ').map(str::to_owned));
            assert_eq!(default_name(&words), name);
        }
    }
}
