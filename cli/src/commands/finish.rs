//! `convoy finish`: runs the rest of a Trainer script, after its job has finished. The script
//! starts again in one process on this machine, and its `fit()` or `train()` returns with the job's
//! result.
//!
//! The script runs in the user's own folder, and so writes its files where `python train.py` would.
//! Its reads there are redirected to the job's pinned code.

mod attempt;
mod job_result;
mod script_folder;
mod written_files;

use std::fs::{self, File};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, ExitCode};

use anyhow::{Context, bail};
use convoy_cli::failure::{EXIT_FAILURE, diagnose, emit};
use convoy_cli::formatting::printable;
use convoy_cli::summary::{self, RestOutcome};
use convoy_cli::{Interrupt, Interrupts};
use convoy_common::diagnostic::{Code, Diagnostic, Severity};
use convoy_common::spec::JobSpec;
use convoy_launch::run::has_rest_of_script;
use convoy_output::eprint_line;
use convoy_process::{PARENT_PID_FLAG, Signal};
use convoy_proto::v1;
use convoy_session::OUTPUT_VARIABLE;
use convoy_setup::commands::shell_quote;
use tempfile::NamedTempFile;

use super::block_on;
use crate::arguments::FinishArguments;
use crate::job_locator::LocatedJob;
use crate::replay_worker::{LocalInputs, ReplayFlags};
use crate::rest_of_script::KeptFiles;
use crate::script_check::has_gpu;
use crate::trust::Author;
use attempt::Attempt;
use script_folder::ScriptFolder;
use written_files::WriteLog;

/// With any of these, a Trainer would take this process for one rank of several.
const RANK_VARIABLES: [&str; 11] = [
    "RANK",
    "WORLD_SIZE",
    "LOCAL_RANK",
    "LOCAL_WORLD_SIZE",
    "GROUP_RANK",
    "NODE_RANK",
    "SLURM_NTASKS",
    "SLURM_NTASKS_PER_NODE",
    "SLURM_PROCID",
    "OMPI_COMM_WORLD_SIZE",
    "PMI_SIZE",
];

/// How the script's process ended.
enum Ending {
    Exited(std::process::ExitStatus),
    Interrupted(Interrupt),
}

pub(crate) fn finish(arguments: &FinishArguments) -> anyhow::Result<ExitCode> {
    let finish = async |job: &LocatedJob| {
        let spec = read_spec(job, arguments).await?;
        let finished = finish_job(job, spec, arguments).await;
        finished.map_err(|error| diagnose(&error).hint(retry_hint()).into())
    };
    let result = block_on(arguments.locator.with_job(&arguments.job, finish));
    let outcome = match &result {
        Ok(code) if *code == ExitCode::SUCCESS => RestOutcome::Succeeded,
        Ok(_) | Err(_) => RestOutcome::Failed,
    };
    if let Some(file) = &arguments.summary
        && let Err(error) = summary::record_rest(file, &arguments.job, outcome)
    {
        let warning = diagnose(&error).context("--summary was not updated");
        emit(&warning.with_severity(Severity::Warning));
    }
    result
}

async fn finish_job(
    job: &LocatedJob,
    mut spec: JobSpec,
    arguments: &FinishArguments,
) -> anyhow::Result<ExitCode> {
    let kept = KeptFiles::find(job, &spec).await?;
    let kept = kept.with_context(|| format!("job {} has no checkpoint left", job.id))?;
    let flags = ReplayFlags::for_script(arguments.python.clone(), arguments.spec_folder.clone());
    let inputs = LocalInputs::stage(job, &flags, arguments.code.as_deref(), &mut spec).await?;
    let numerics = job.jobs.ledger(&job.id).await?.numerics;
    let on_gpu = numerics.is_some_and(|class| class.on_gpu()) && !arguments.cpu && has_gpu();
    let python = inputs.python.as_ref().context("the job has no script")?;
    let mut command = python.worker_command(&spec, on_gpu)?;
    command.envs(inputs.environment.iter().cloned());
    let folder = ScriptFolder::prepare(job, &inputs, &mut spec, &mut command)?;

    // From here on, an interrupt lets this process delete its large temporary files.
    let mut interrupts = Interrupts::listen()?;
    let attempt = Attempt::begin(&job.id, &kept)?;
    let returned_weights = attempt.folder().join("returned.safetensors");
    let result_file = tokio::select! {
        file = job_result::write(job, &spec, &kept, attempt.folder(), &returned_weights) => file?,
        interrupt = interrupts.next() => return Ok(report(job, arguments, Ending::Interrupted(interrupt))),
    };
    command.env(OUTPUT_VARIABLE, &kept.folder);
    command.args(["finish", "--result-file"]).arg(result_file);
    command.args(on_gpu.then_some("--gpu"));
    let _spec_file = add_spec(&mut command, &spec)?;
    let log = WriteLog::start(attempt.folder(), &mut command);
    attempt::forget_success(&kept)?;

    // The Python client looks for the start of this line.
    eprint_line(format_args!(
        "running the rest of the script of job {} in {}",
        job.id,
        printable(&folder.path.to_string_lossy())
    ));
    let ending = run_script(command, &mut interrupts).await?;
    let has_succeeded = matches!(ending, Ending::Exited(status) if status.success());
    // Keep the files after a failure too: they may be the results of a long test.
    let keep = || {
        keep_returned_weights(&returned_weights, &kept, has_succeeded)?;
        log.read()?
            .keep(job, &spec, &folder, &kept, attempt.first_began)
    };
    let copied = keep();
    warn_about_backups(&kept);
    let code = report(job, arguments, ending);
    copied.context("the script's files are in place, but `convoy fetch` may lack some of them")?;
    if has_succeeded {
        convoy_files::replace(&kept.success_marker(), |_| Ok(()))?;
    }
    Ok(code)
}

/// Returns the spec of a job whose script can be finished, and may be run on this machine.
async fn read_spec(job: &LocatedJob, arguments: &FinishArguments) -> anyhow::Result<JobSpec> {
    let id = &job.id;
    let submitted = job.jobs.spec(id).await?;
    let mut spec = JobSpec::from_masked_json(&submitted.spec_json)?;
    if !has_rest_of_script(&spec) {
        let headline = format!("job {id} has no script to finish");
        let cause = "only a Trainer script with python.main continues after training";
        let error = Diagnostic::error(Code::WRONG_JOB_KIND, headline).cause(cause);
        bail!(error.hint(format!("`convoy fetch {id}` saves the job's result")));
    }
    if job.view.state() != v1::JobState::Finished {
        let error = Diagnostic::error(Code::JOB_STATE, format!("job {id} has not finished"));
        let resume = match job.work_dir {
            Some(_) => format!("convoy run SPEC --workers N --resume={id}"),
            None => format!("convoy resume {id}"),
        };
        bail!(error.hint(format!(
            "wait for it; if it is paused, continue it with `{resume}`"
        )));
    }
    // Masked values are not the real ones.
    if submitted.is_masked && !std::mem::take(&mut spec.env).is_empty() {
        emit(&Diagnostic::note(
            "the job's [env] variables are not set, because you don't have permission to read them",
        ));
    }
    let author = Author::from_job(job).await?.with_flag(arguments.trust);
    author.check_spec(&spec)?;
    Ok(spec)
}

/// Backups remain if the script was killed before its training call.
fn warn_about_backups(kept: &KeptFiles) {
    let folder = kept.backup_folder();
    if folder.exists() {
        let headline = "the script's start has overwritten or deleted files";
        let hint = format!("run it again to put them back; their contents are in {folder:?}");
        emit(&Diagnostic::warning(Code::INCOMPLETE_FILES, headline).hint(hint));
    }
}

/// Passes the spec to the worker in a file that only this user can read, since the spec may have
/// secrets in `[env]`.
fn add_spec(command: &mut Command, spec: &JobSpec) -> anyhow::Result<NamedTempFile> {
    let file = NamedTempFile::new().context("cannot create a temporary file")?;
    fs::write(file.path(), spec.to_json()?).context("cannot write a temporary file")?;
    command.arg("--spec-file").arg(file.path());
    Ok(file)
}

/// Runs the script with this process's standard streams.
async fn run_script(mut command: Command, interrupts: &mut Interrupts) -> anyhow::Result<Ending> {
    for name in RANK_VARIABLES {
        command.env_remove(name);
    }
    command.args([PARENT_PID_FLAG, &std::process::id().to_string()]);
    let mut command = tokio::process::Command::from(command);
    let mut child = command.spawn().context("cannot start Python")?;
    tokio::select! {
        interrupt = interrupts.next() => {
            child.kill().await?;
            Ok(Ending::Interrupted(interrupt))
        }
        status = child.wait() => {
            let status = status?;
            // Ctrl-C reaches the script too, and may end it first.
            if status.signal() == Some(Signal::INT.as_raw()) {
                return Ok(Ending::Interrupted(Interrupt::Keyboard));
            }
            Ok(Ending::Exited(status))
        }
    }
}

/// Keeps the weights that the script has written to `file`, if it has.
fn keep_returned_weights(file: &Path, kept: &KeptFiles, has_succeeded: bool) -> anyhow::Result<()> {
    let target = kept.returned_weights();
    if file.exists() {
        let copy = |out: &mut dyn std::io::Write| std::io::copy(&mut File::open(file)?, out);
        convoy_files::replace(&target, |out| copy(out).map(drop))?;
    } else if has_succeeded && target.exists() {
        // The weights come from an earlier run with other code.
        fs::remove_file(&target).with_context(|| format!("cannot remove {target:?}"))?;
    }
    Ok(())
}

fn retry_hint() -> String {
    let words = std::env::args_os().skip(1);
    let words = Vec::from_iter(words.map(|word| shell_quote(&word.to_string_lossy())));
    let again = printable(&format!("convoy {}", words.join(" ")));
    format!("the job's checkpoints are kept; `{again}` runs the rest of the script again")
}

/// Explains an ending other than success, and returns the exit code.
fn report(job: &LocatedJob, arguments: &FinishArguments, ending: Ending) -> ExitCode {
    let id = &job.id;
    let retry = retry_hint();
    match ending {
        Ending::Exited(status) if status.success() => ExitCode::SUCCESS,
        Ending::Exited(status) => {
            let headline = format!("the rest of the script of job {id} failed ({status})");
            let edit = "to run a corrected script, add --code FOLDER, such as `--code .`";
            let error = Diagnostic::error(Code::SCRIPT_EXCEPTION, headline).hint(retry);
            emit(&error.hints(arguments.code.is_none().then_some(edit)));
            ExitCode::from(EXIT_FAILURE)
        }
        Ending::Interrupted(interrupt) => {
            let headline = format!("the rest of the script of job {id} did not complete");
            let error = Diagnostic::error(Code::INTERRUPTED, headline).cause(interrupt.reason());
            emit(&error.hint(retry));
            ExitCode::from(interrupt.exit_code())
        }
    }
}
