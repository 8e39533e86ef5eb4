//! Checks a job's script before it trains, by running the worker's `check` in the user's Python.

mod server;

use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::ExitStatus;

use anyhow::{Context, bail};
use convoy_cli::failure::emit;
use convoy_cli::formatting::{count, grouped, printable, size};
use convoy_cli::inputs::{TemporaryCode, code_files};
use convoy_cli::packages::LocalPython;
use convoy_cli::raw_data::describe_validation;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::script::ScriptReport;
use convoy_common::spec::{JobSpec, PythonSpec};
use convoy_output::{eprint_line, print_line};
use convoy_process::Signal;
use convoy_session::OUTPUT_VARIABLE;
use tempfile::TempDir;

use self::server::Server;

const SPEC_FILE: &str = "spec.json";
const REPORT_FILE: &str = "report.json";

/// Checks the size of the code and then the script, and prints its notes and warnings. The paths of
/// `spec` must be absolute.
pub(crate) fn check(
    spec: &JobSpec,
    python: Option<&Path>,
    on_gpus: bool,
) -> anyhow::Result<ScriptReport> {
    let mut report = ScriptCheck::start(spec, python, on_gpus)?.run(spec, &[])?;
    print_findings(&report);
    match report.refusal.take() {
        Some(refusal) => Err(refusal.into()),
        None => Ok(report),
    }
}

/// Prints the report's warnings, with those about changed training first, and then its notes.
pub(crate) fn print_findings(report: &ScriptReport) {
    let mut warnings = Vec::from_iter(&report.warnings);
    warnings.sort_by_key(|warning| warning.code != Code::CHANGED_TRAINING);
    warnings.into_iter().for_each(emit);
    for note in &report.notes {
        emit(&Diagnostic::note(note));
    }
}

/// Checks one script, perhaps with several specs. They share the job's packages, a copy of its code
/// and the imports of its libraries, so they must not differ in those.
pub(crate) struct ScriptCheck {
    server: Server,
    uses_gpu: bool,
    copy: TemporaryCode,
    /// The spec's `[python]`, whose paths lead into `copy`.
    staged: PythonSpec,
    /// Holds the files of the spec and the report.
    folder: TempDir,
    _python: LocalPython,
}

impl ScriptCheck {
    /// Announces the check, and starts Python. The paths of `spec` must be absolute.
    pub(crate) fn start(
        spec: &JobSpec,
        python: Option<&Path>,
        on_gpus: bool,
    ) -> anyhow::Result<Self> {
        let code = code_files(spec)?;
        // `LocalPython::prepare` prints the same notes when it resolves the job's packages.
        let resolves_packages = python.is_none() && spec.packages_file().is_some();
        if !resolves_packages {
            code.notes().iter().for_each(emit);
        }
        let (files, bytes) = code.totals();
        let python = LocalPython::prepare(spec, python, None)?;
        eprint_line(format_args!(
            "checking {} ({} of code, {}) with {}: computing one data shard twice, then again in \
             a fresh process",
            script_name(spec),
            count(files, "file"),
            size(bytes),
            python.name()
        ));
        let uses_gpu = on_gpus && has_gpu();
        if on_gpus && !uses_gpu {
            emit(&Diagnostic::note(
                "this machine has no GPU, so the check uses the CPU",
            ));
        }
        let folder = tempfile::tempdir().context("cannot create a temporary folder")?;
        // There is no job yet, so the script's own files are discarded.
        let output = folder.path().join("output");
        convoy_files::ensure_folder(&output)?;
        let mut command = python.worker_command(spec, uses_gpu)?;
        command.env(OUTPUT_VARIABLE, output);
        command.args(["check", "--report-failure"]);
        command.args(uses_gpu.then_some("--gpu"));
        let spec_file = folder.path().join(SPEC_FILE);
        command.arg("--spec-file").arg(&spec_file);
        command.arg("--report").arg(folder.path().join(REPORT_FILE));
        let mut staged = spec.clone();
        let copy = TemporaryCode::stage(&code, &mut staged, &mut command)?;
        write_spec(&spec_file, &staged)?;
        Ok(Self {
            staged: staged.python.context("the spec has no [python] section")?,
            server: Server::start(command)?,
            uses_gpu,
            copy,
            folder,
            _python: python,
        })
    }

    pub(crate) fn uses_gpu(&self) -> bool {
        self.uses_gpu
    }

    /// Checks the script, but stops early if it needs a value for any of the spec keys in `keys`.
    /// The report then lists those values in `needed_keys`.
    pub(crate) fn run(&mut self, spec: &JobSpec, keys: &[&str]) -> anyhow::Result<ScriptReport> {
        let flags = Vec::from_iter(keys.iter().map(|key| format!("--choose={key}")));
        self.run_round(spec, &flags)
    }

    /// Does only what a worker does before its first step.
    pub(crate) fn run_startup(&mut self, spec: &JobSpec) -> anyhow::Result<()> {
        let flags = ["--startup-only".to_owned()];
        self.run_round(spec, &flags).map(drop)
    }

    fn run_round(&mut self, spec: &JobSpec, flags: &[String]) -> anyhow::Result<ScriptReport> {
        let mut spec = spec.clone();
        if let Some(python) = &mut spec.python {
            python.script.clone_from(&self.staged.script);
            python.project.clone_from(&self.staged.project);
        }
        write_spec(&self.folder.path().join(SPEC_FILE), &spec)?;
        let status = self.server.run_round(flags)?;
        let mut report = take_report(&self.folder.path().join(REPORT_FILE), status)
            .with_context(|| format!("{} did not pass the check", script_name(&spec)))?;
        match report.failure.take() {
            Some(failure) => Err(failure.into()),
            None => Ok(report),
        }
    }
}

impl Drop for ScriptCheck {
    fn drop(&mut self) {
        self.copy.keep_new_files();
    }
}

fn script_name(spec: &JobSpec) -> String {
    let name = spec.python.as_ref().and_then(|it| it.script.file_name());
    name.unwrap_or_default().display().to_string()
}

pub(crate) fn write_spec(path: &Path, spec: &JobSpec) -> anyhow::Result<()> {
    let json = spec.to_json()?;
    // The spec may have secrets in `[env]`.
    convoy_files::replace_private(path, |file| file.write_all(json.as_bytes()))?;
    Ok(())
}

/// Prints what the check found out, apart from the numbers of samples.
pub(crate) fn print_report(spec: &JobSpec, report: &ScriptReport) {
    let model = match spec.runs_trainer_loop() {
        // The Trainer's hooks may freeze and unfreeze them.
        true => format!(
            "{} in optimizers",
            count(report.trained_values, "parameter")
        ),
        false => count(report.trained_values, "trainable parameter"),
    };
    let parameters = Vec::from_iter(report.parameters.keys().cloned());
    let rows = [
        ("model", model),
        ("parameters", parameters.join(", ")),
        ("metrics", report.metrics.join(", ")),
        ("environment", report.environment.clone()),
    ];
    for (label, text) in rows.iter().filter(|(_, text)| !text.is_empty()) {
        print_line(format_args!("{label}: {}", printable(text)));
    }
}

/// For example, `50,000 training and 10,000 validation`.
pub(crate) fn describe_splits(spec: &JobSpec, report: &ScriptReport) -> String {
    let train = grouped(report.train_samples);
    match report.validation_samples {
        0 => format!("{train} training and no validation"),
        samples if spec.data.is_some() => format!("{train} training and {} test", grouped(samples)),
        _ => format!("{train} training and {}", describe_validation(report)),
    }
}

/// Reads the report of a round that ended with `status`, and removes it for the next round.
fn take_report(file: &Path, status: ExitStatus) -> anyhow::Result<ScriptReport> {
    let json = std::fs::read(file).ok();
    if json.is_some() {
        std::fs::remove_file(file).context("cannot remove the report of the check")?;
    }
    let report: Option<ScriptReport> = json.and_then(|json| serde_json::from_slice(&json).ok());
    match report {
        Some(report) if status.success() || report.failure.is_some() => Ok(report),
        None if status.success() => {
            let headline = "Python exited without reporting a result";
            let hint = "make sure that the script does not exit early";
            bail!(Diagnostic::error(Code::SCRIPT_CONTRACT, headline).hint(hint))
        }
        Some(_) | None => {
            let is_killed = status.signal() == Some(Signal::KILL.as_raw());
            let hint = "it may have run out of memory: lower training.global_batch, or load less \
                        data at once";
            let error = Diagnostic::error(Code::WORKER_FAILED, format!("Python failed ({status})"));
            bail!(error.hints(is_killed.then_some(hint)))
        }
    }
}

pub(crate) fn has_gpu() -> bool {
    let devices = nvml_wrapper::Nvml::init().and_then(|nvml| nvml.device_count());
    devices.is_ok_and(|devices| devices > 0)
}

/// The memory of this machine's smallest GPU.
pub(crate) fn gpu_memory_bytes() -> Option<u64> {
    let nvml = nvml_wrapper::Nvml::init().ok()?;
    let devices =
        (0..nvml.device_count().ok()?).filter_map(|index| nvml.device_by_index(index).ok());
    let memories = devices.filter_map(|device| device.memory_info().ok());
    memories.map(|memory| memory.total).min()
}
