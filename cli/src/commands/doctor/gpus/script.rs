//! The checks of `convoy doctor` that train a Python script. They compare its speed with PyTorch
//! DDP, and verify that its weights are the same after a worker is killed and in a sandbox.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::Context;
use convoy_cli::failure::error_text;
use convoy_cli::formatting::count;
use convoy_cli::summary::{Outcome, RunSummary};
use convoy_process::python::find_python;
use convoy_session::{OUTPUT_VARIABLE, SANDBOX_ALL_VARIABLE};
use nvml_wrapper::Nvml;
use tokio::process::Command;

use super::trial::{Trial, TrialOutput};
use super::{DoctorReport, SEE_LOGS, chaos_check};

const SOURCE: &str = include_str!("train.py");
const SCRIPT: &str = "script/train.py";
const STEPS: u32 = 60;
/// A step is reported as slow if it takes this much longer than with DDP.
const MAX_SLOWDOWN: f64 = 1.25;

const PYTHON_HINT: &str =
    "to check scripts, install PyTorch, or set CONVOY_PYTHON to a Python that has it";

/// The size of the script's network and data.
#[derive(Clone, Copy)]
struct Size {
    shard_samples: u32,
    side_px: u32,
    width: u32,
}

/// A network of 9 million parameters, whose steps take some tens of milliseconds on a GPU.
const GPU_SIZE: Size = Size {
    shard_samples: 64,
    side_px: 224,
    width: 64,
};

const CPU_SIZE: Size = Size {
    shard_samples: 8,
    side_px: 32,
    width: 8,
};

pub(super) async fn check(report: &mut DoctorReport, trial: &mut Trial) {
    let Some(python) = python_with_torch().await else {
        return report.note(
            "script",
            "skipped: no Python with PyTorch was found",
            PYTHON_HINT,
        );
    };
    trial.start_script_jobs();
    let workers = count(trial.unshared_workers().into(), "worker");
    let weights = match train(trial, "script", &[]).await {
        Ok(weights) => weights,
        Err(error) => return report.problem("script", &error_text(&error), SEE_LOGS),
    };
    report.ok("script", &format!("{workers} completed {STEPS} steps"));
    check_kill(report, trial, &weights).await;
    if trial.interrupt().is_none() {
        check_sandbox(report, trial, &weights).await;
    }
    // Run DDP last, so that a hang can't use up the time limit of the other checks.
    if trial.interrupt().is_none() {
        compare_speed(report, trial, &python).await;
    }
}

async fn python_with_torch() -> Option<PathBuf> {
    let python = find_python(None).ok()?;
    let mut command = Command::new(&python);
    let has_torch = "import importlib.util, sys; sys.exit(not importlib.util.find_spec('torch'))";
    command.args(["-c", has_torch]).stdin(Stdio::null());
    let output = command.output().await.ok()?;
    output.status.success().then_some(python)
}

/// Runs the job `name` with each environment variable in `variables` set to 1, and returns the
/// SHA-256 of its weights.
async fn train(trial: &mut Trial, name: &str, variables: &[&str]) -> anyhow::Result<String> {
    trial.write(SCRIPT, SOURCE)?;
    trial.write("script.toml", &spec(trial, name, 1))?;
    let workers = trial.unshared_workers();
    let arguments = format!(
        "run script.toml --workers {workers} --verbose --listen 127.0.0.1:0 --work-dir {name}-run --summary"
    );
    let mut command = trial.convoy(&arguments, name)?;
    command.envs(variables.iter().map(|variable| (variable, "1")));
    let activity = format!("training the job {name}");
    let TrialOutput { result, .. } = trial.run_convoy(command, &activity, name).await?;
    let summary: RunSummary = serde_json::from_value(result)?;
    anyhow::ensure!(summary.outcome == Outcome::Finished, summary.reason);
    summary
        .weights_sha256
        .context("the test job saved no weights")
}

async fn compare_speed(report: &mut DoctorReport, trial: &mut Trial, python: &Path) {
    let own_ms = match step_ms(&trial.folder().join("checkpoints/script-1")) {
        Ok(own_ms) => own_ms,
        Err(error) => return report.problem("speed", &error_text(&error), SEE_LOGS),
    };
    let message = format!("a step of the script takes {own_ms:.1} ms");
    let ddp_ms = match train_with_ddp(trial, python).await {
        Ok(ddp_ms) => ddp_ms,
        Err(error) => {
            let message = format!("{message}; DDP could not be timed: {}", error_text(&error));
            return report.note("speed", &message, SEE_LOGS);
        }
    };
    let message = format!("{message}, and {ddp_ms:.1} ms with DDP");
    if trial.on_gpus() && own_ms > MAX_SLOWDOWN * ddp_ms {
        let hint = "unlike DDP, Convoy uses deterministic kernels, which can be slower; try training.reproducibility = \"fast\", and report a bug if your job is still slower than with DDP";
        report.note("speed", &message, hint);
    } else {
        report.ok("speed", &message);
    }
}

/// Trains the same script with DDP, and returns the median step time in milliseconds.
async fn train_with_ddp(trial: &mut Trial, python: &Path) -> anyhow::Result<f64> {
    let (size, batch) = size_and_batch(trial);
    let mut command = Command::new(python);
    command.args(["-B", SCRIPT]);
    for (flag, value) in [
        ("--workers", trial.unshared_workers()),
        ("--global-batch", batch),
        ("--samples", STEPS * batch),
        ("--side", size.side_px),
        ("--width", size.width),
    ] {
        command.arg(flag).arg(value.to_string());
    }
    command.args(trial.on_gpus().then_some("--gpus"));
    command.env(OUTPUT_VARIABLE, trial.folder());
    trial.run(command, "training with DDP", "ddp").await?;
    step_ms(trial.folder())
}

fn step_ms(output_folder: &Path) -> anyhow::Result<f64> {
    let text = std::fs::read_to_string(output_folder.join("step-ms.txt"));
    Ok(text
        .context("the test script did not finish")?
        .trim()
        .parse()?)
}

async fn check_kill(report: &mut DoctorReport, trial: &mut Trial, weights: &str) {
    let spec = spec(trial, "killed", trial.workers());
    let chaos_report = match trial.run_with_kill("script-chaos", &spec, weights).await {
        Ok(output) => output.result,
        Err(error) => return report.problem("script", &error_text(&error), SEE_LOGS),
    };
    let names = ["job", "faults", "audit", "crashes", "weights"];
    let checks = names.map(|name| chaos_check(&chaos_report, name));
    match checks.iter().find(|(passed, _)| !passed) {
        Some((_, message)) => report.problem("script", message, SEE_LOGS),
        None => report.ok("script", "identical weights after a worker was killed"),
    }
}

async fn check_sandbox(report: &mut DoctorReport, trial: &mut Trial, weights: &str) {
    let hint = "non-admin users' jobs would fail on this node; see the logs in the report";
    match train(trial, "sandbox", &[SANDBOX_ALL_VARIABLE]).await {
        Ok(found) if found == weights => {
            report.ok("sandbox", "identical weights with and without the sandbox")
        }
        Ok(found) => report.problem(
            "sandbox",
            &format!("training in the sandbox produced different weights: SHA-256 {found}"),
            hint,
        ),
        Err(error) => match missing_sandbox(trial) {
            Some(reason) => report.note(
                "sandbox",
                &format!("this node has no sandbox: {reason}"),
                "a sandbox is only needed for non-admin users' scripts",
            ),
            None => report.problem("sandbox", &error_text(&error), hint),
        },
    }
}

/// Why this machine can't build a sandbox for the trial's workers, if it can't.
fn missing_sandbox(trial: &Trial) -> Option<String> {
    if trial.on_gpus() && uses_mig() {
        return Some("the node's GPUs are MIG instances".to_owned());
    }
    let agent = convoy_process::sibling_binary("convoy-agent").ok()?;
    let error = convoy_sandbox::check(&agent).err()?;
    Some(error_text(&error))
}

fn uses_mig() -> bool {
    let list = std::env::var("CUDA_VISIBLE_DEVICES").ok();
    let gpus = Nvml::init().and_then(|nvml| convoy_process::gpus::visible(&nvml, list.as_deref()));
    gpus.is_ok_and(|gpus| gpus.iter().any(|gpu| gpu.index.is_none()))
}

fn size_and_batch(trial: &Trial) -> (Size, u32) {
    let size = if trial.on_gpus() { GPU_SIZE } else { CPU_SIZE };
    (size, size.shard_samples * trial.workers())
}

fn spec(trial: &Trial, name: &str, min_workers: u32) -> String {
    let (Size { side_px, width, .. }, batch) = size_and_batch(trial);
    let samples = STEPS * batch;
    let workers = trial.workers();
    format!(
        r#"name = "{name}"
python = {{ script = "{SCRIPT}", parameters = {{ samples = {samples}, side = {side_px}, width = {width} }} }}
training = {{ epochs = 1, global_batch = {batch}, data_shards = {workers}, precision = "pytorch" }}
elastic = {{ min_workers = {min_workers}, max_workers = {workers} }}
checkpoints = {{ folder = "checkpoints" }}
"#
    )
}
