//! Checks a job's script before it trains, by running the worker's `check` in the user's Python.

use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, bail};
use convoy_cli::failure::emit;
use convoy_cli::formatting::{count, grouped, printable, size};
use convoy_cli::inputs::{TemporaryCode, code_files};
use convoy_cli::packages::LocalPython;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::script::ScriptReport;
use convoy_common::spec::JobSpec;
use convoy_output::{eprint_line, print_line};
use convoy_process::Signal;
use convoy_session::OUTPUT_VARIABLE;

/// Checks the size of the code and then the script, and prints its notes and warnings. The paths of
/// `spec` must be absolute.
pub(crate) fn check(
    spec: &JobSpec,
    python: Option<&Path>,
    on_gpus: bool,
) -> anyhow::Result<ScriptReport> {
    let report = check_or_choose(spec, python, on_gpus, &[], true)?;
    print_findings(&report);
    Ok(report)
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

/// Like [`check`], but stops early if the script needs a value for any of the spec keys in `keys`.
/// The report then lists those values in `needed_keys`.
///
/// A command may call this repeatedly. It then sets `announces` only for the first call, and passes
/// the last report to [`print_findings`].
pub(crate) fn check_or_choose(
    spec: &JobSpec,
    python: Option<&Path>,
    on_gpus: bool,
    keys: &[&str],
    announces: bool,
) -> anyhow::Result<ScriptReport> {
    let script = &spec
        .python
        .as_ref()
        .context("the spec has no [python] section")?
        .script;
    let name = script.file_name().unwrap_or_default().display();
    let code = code_files(spec)?;
    // `LocalPython::prepare` prints the same notes when it resolves the job's packages.
    let resolves_packages = python.is_none() && spec.packages_file().is_some();
    if announces && !resolves_packages {
        code.notes().iter().for_each(emit);
    }
    let (files, bytes) = code.totals();
    let python = LocalPython::prepare(spec, python, None)?;
    if announces {
        eprint_line(format_args!(
            "checking {name} ({} of code, {}) with {}: computing one data shard twice, then again \
             in a fresh process",
            count(files, "file"),
            size(bytes),
            python.name()
        ));
    }
    let uses_gpu = on_gpus && has_gpu();
    let mut command = python.worker_command(spec, uses_gpu)?;
    command.arg("check");
    command.args(keys.iter().map(|key| format!("--choose={key}")));
    let mut staged_spec = spec.clone();
    let copy = TemporaryCode::stage(&code, &mut staged_spec, &mut command)?;
    let spec = &staged_spec;
    if uses_gpu {
        command.arg("--gpu");
    } else if announces && on_gpus {
        emit(&Diagnostic::note(
            "this machine has no GPU, so the check uses the CPU",
        ));
    }
    let report = run(command, spec);
    copy.keep_new_files();
    let mut report = report.with_context(|| format!("{name} did not pass the check"))?;
    match report.failure.take() {
        Some(failure) => Err(failure.into()),
        None => Ok(report),
    }
}

/// Prints what the check found out, apart from the numbers of samples.
pub(crate) fn print_report(report: &ScriptReport) {
    let parameters = Vec::from_iter(report.parameters.keys().cloned());
    let rows = [
        ("model", count(report.trained_values, "trainable parameter")),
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
        samples => format!("{train} training and {} validation", grouped(samples)),
    }
}

/// Runs the check and reads its report. The script's output goes straight to this process's
/// standard error.
fn run(mut command: Command, spec: &JobSpec) -> anyhow::Result<ScriptReport> {
    let folder = tempfile::tempdir().context("cannot create a temporary folder")?;
    let [spec_file, report_file] =
        ["spec.json", "report.json"].map(|name| folder.path().join(name));
    let json = spec.to_json()?;
    // The spec may have secrets in `[env]`.
    convoy_files::replace_private(&spec_file, |file| file.write_all(json.as_bytes()))?;
    // There is no job yet, so the script's own files are discarded.
    let output = folder.path().join("output");
    convoy_files::ensure_folder(&output)?;
    command.env(OUTPUT_VARIABLE, output);
    command.arg("--spec-file").arg(spec_file);
    command.arg("--report").arg(&report_file);
    command.arg("--report-failure");
    command.args(["--parent-pid", &std::process::id().to_string()]);
    command.stdin(Stdio::null()).stdout(std::io::stderr());
    let status = command.status().context("cannot start Python")?;
    let json = std::fs::read(report_file).ok();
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
