//! `convoy verify-port`: records the first steps and the schedule of an unchanged training program,
//! and has a worker compare a ported script with them. See `convoy_worker.comparison`.

use std::ffi::OsString;
use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

use anyhow::{Context, bail, ensure};
use convoy_cli::arguments::DEFAULT_WORK_DIR;
use convoy_cli::failure::{EXIT_FAILURE, UsageError};
use convoy_cli::formatting::printable;
use convoy_cli::inputs::{TemporaryCode, code_files};
use convoy_cli::packages::LocalPython;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::spec::JobSpec;
use convoy_output::eprint_line;
use convoy_process::python::EXTENSION_FILE;
use convoy_process::sibling_binary;
use convoy_session::OUTPUT_VARIABLE;

use crate::arguments::VerifyPortArguments;
use crate::job_locator::JobLocator;
use crate::script_check::write_spec;

const SITECUSTOMIZE: &str = include_str!("verify_port/sitecustomize.py");
// As in `convoy_worker.comparison.recording`.
const FIRST_RECORDING: &str = "rank-0";
const FAILURE_FILE: &str = "failure";
/// How many lines of a failed original's output are shown. torchrun's report takes half of them.
const SHOWN_LINES: usize = 100;

/// The original starts with one of these. A shell script might replace `PYTHONPATH`, and the
/// original would then train and write unobserved.
const LAUNCHERS: [&str; 3] = ["python", "torchrun", "accelerate"];

/// For both programs: no compilation, no tracker, and no files beside their code.
const VARIABLES: [(&str, &str); 4] = [
    ("PYTHONDONTWRITEBYTECODE", "1"),
    ("TORCHDYNAMO_DISABLE", "1"),
    ("WANDB_MODE", "disabled"),
    ("MLFLOW_TRACKING_URI", "mlruns"),
];

pub(crate) fn verify_port(arguments: &VerifyPortArguments) -> anyhow::Result<ExitCode> {
    let locator = JobLocator::for_work_dir(Path::new(DEFAULT_WORK_DIR));
    let spec = arguments.spec.resolved(&locator)?;
    ensure!(
        spec.python.is_some() && spec.data.is_none() && !spec.runs_trainer_loop(),
        UsageError::new("only a ported script with its own dataset() can be compared")
            .hint("give a spec with [python], and without [data] and python.main")
    );
    let program = Path::new(&arguments.original[0]).file_name();
    let program = program.unwrap_or_default().to_string_lossy();
    ensure!(
        LAUNCHERS.iter().any(|name| program.starts_with(name)),
        UsageError::new(format!("cannot record what `{program}` runs"))
            .hint("after `--`, give a command that begins with python, torchrun or accelerate")
    );
    let folder = tempfile::tempdir().context("cannot create a temporary folder")?;
    eprint_line("recording the original's first steps and its schedule");
    record(&arguments.original, folder.path())?;
    eprint_line("computing the same with the port");
    compare(arguments, spec, folder.path())
}

/// Returns a folder for `PYTHONPATH`, with which each Python process records itself.
fn create_site(folder: &Path) -> anyhow::Result<PathBuf> {
    let site = folder.join("site");
    convoy_files::ensure_folder(&site)?;
    fs::write(site.join("sitecustomize.py"), SITECUSTOMIZE)?;
    let extension = sibling_binary(EXTENSION_FILE)?;
    symlink(extension, site.join("convoy_native.so"))?;
    Ok(site)
}

fn record(original: &[OsString], folder: &Path) -> anyhow::Result<()> {
    let site = create_site(folder).with_context(|| format!("cannot fill {}", folder.display()))?;
    let inherited = std::env::var_os("PYTHONPATH");
    let python_path = inherited.iter().flat_map(std::env::split_paths);
    let log_path = folder.join("output.log");
    let log = File::create(&log_path)?;
    let status = Command::new(&original[0])
        .args(&original[1..])
        .envs(VARIABLES)
        .env(
            "PYTHONPATH",
            std::env::join_paths([site].into_iter().chain(python_path))?,
        )
        // Only writes to this folder are real.
        .env("TMPDIR", folder)
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .status()
        .with_context(|| format!("cannot start {}", original[0].display()))?;
    let output = String::from_utf8_lossy(&fs::read(&log_path)?).into_owned();
    let lines = Vec::from_iter(output.lines().map(printable));
    // torchrun adds a report and an error of its own.
    let error = lines.iter().find(|line| line.contains("Error: "));
    let error = error.or(lines.last()).map_or("", |line| line);
    if folder.join(FIRST_RECORDING).exists() {
        if !status.success() {
            fs::write(folder.join(FAILURE_FILE), error)?;
        }
        return Ok(());
    }
    if !status.success() {
        lines[lines.len().saturating_sub(SHOWN_LINES)..]
            .iter()
            .for_each(eprint_line);
        let headline = format!("the original failed in its first steps ({status}): {error}");
        let hint = "make sure that this command trains on its own, on this machine";
        bail!(Diagnostic::error(Code::WORKER_FAILED, headline).hint(hint));
    }
    let headline = "the original's training steps were not recognised";
    let hint = "it must take four steps, with a torch optimizer and a DataLoader whose dataset has \
                indexes, in a Python that reads PYTHONPATH";
    bail!(Diagnostic::error(Code::UNSUPPORTED_FEATURE, headline).hint(hint))
}

fn compare(
    arguments: &VerifyPortArguments,
    mut spec: JobSpec,
    folder: &Path,
) -> anyhow::Result<ExitCode> {
    let code = code_files(&spec)?;
    let python = LocalPython::prepare(&spec, arguments.python.as_deref(), None)?;
    let (output, spec_file) = (folder.join("output"), folder.join("spec.json"));
    convoy_files::ensure_folder(&output)?;
    let mut command = python.worker_command(&spec, arguments.gpus)?;
    command.envs(VARIABLES).env(OUTPUT_VARIABLE, output);
    command.env("TMPDIR", folder);
    command
        .arg("verify-port")
        .args(arguments.gpus.then_some("--gpu"));
    command.arg("--spec-file").arg(&spec_file);
    command.arg("--recording").arg(folder);
    let _copy = TemporaryCode::stage(&code, &mut spec, &mut command)?;
    write_spec(&spec_file, &spec)?;
    let status = command.stdin(Stdio::null()).status();
    let status = status.with_context(|| format!("cannot start {}", python.name()))?;
    let code = status
        .code()
        .with_context(|| format!("Python failed ({status})"))?;
    Ok(ExitCode::from(u8::try_from(code).unwrap_or(EXIT_FAILURE)))
}
