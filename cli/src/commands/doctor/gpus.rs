//! `convoy doctor --gpus`: trains on this machine's GPUs and writes a file to attach to bug
//! reports. `--train` does the same on CPUs.
//!
//! One worker trains a small job (`convoy run`). Then several workers train it while one of them is
//! killed (`convoy chaos`). Both runs must produce the same weights, which verifies the all-reduce.
//! If they pass, a Python script is trained and checked as well.

mod report_file;
mod script;
mod trial;

use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Context;
use convoy_cli::failure::error_text;
use convoy_cli::formatting::{count, percent};
use convoy_cli::summary::{Outcome, RunSummary};
use convoy_cli::{Interrupts, result_file};
use convoy_output::{eprint_line, print_line};
use serde_json::Value;

use super::{DoctorReport, libraries};
use trial::{Trial, TrialOutput};

/// Time allowed for both jobs, in addition to the startup timeout.
const TRAINING_TIMEOUT: Duration = Duration::from_secs(110);

/// Random guessing scores 0.25 on the synthetic images.
const MIN_ACCURACY: f64 = 0.6;

const SEE_LOGS: &str = "see the logs in the report";
const NCCL_HINT: &str = "see the NCCL log in the report; select GPUs of the same model in CUDA_VISIBLE_DEVICES, and try NCCL_P2P_DISABLE=1 if training hangs";
const SHARED_GPU_HINT: &str = "see the NCCL log in the report; two workers can share a GPU only if its compute mode is DEFAULT (see `nvidia-smi`)";

/// Runs the checks and writes the report to `file`, even if they fail.
pub(super) fn check(file: &Path, on_gpus: bool) -> anyhow::Result<ExitCode> {
    result_file::check("--report", file)?;
    let deadline = Instant::now() + convoy_process::STARTUP_TIMEOUT.get() + TRAINING_TIMEOUT;
    let (mut report, mut logs) = (DoctorReport::default(), String::new());
    let mut interrupt = None;
    // The number of GPUs to train on: 0 for CPUs, and `None` if GPUs were asked for but none is
    // usable.
    let gpus = if on_gpus {
        eprint_line("checking driver, libraries and kernels");
        libraries::check(&mut report, Some(deadline))
    } else {
        Some(0)
    };
    match gpus {
        Some(gpus) => crate::commands::block_on(async {
            let mut trial = Trial::prepare(gpus, deadline, Interrupts::listen()?)?;
            if let Some(weights) = check_single_worker(&mut report, &mut trial).await {
                check_worker_group(&mut report, &mut trial, &weights).await;
            }
            if report.problems == 0 {
                script::check(&mut report, &mut trial).await;
            }
            (logs, interrupt) = (report_file::render_logs(trial.logs()), trial.interrupt());
            Ok(())
        })
        .unwrap_or_else(|error| {
            let hint = "set TMPDIR to a writable folder";
            report.problem("training", &error_text(&error), hint);
        }),
        None => report.problem(
            "training",
            "skipped: no usable GPU",
            "see the results above; to test training on CPUs instead, run `convoy doctor --train`",
        ),
    }
    if on_gpus && report.problems == 0 {
        eprint_line("trying Convoy's own kernels");
        libraries::try_own_kernels(&report);
    }
    let code = report.finish();
    result_file::write_text(
        file,
        &report_file::render(&report.transcript.borrow(), &logs),
    )?;
    print_line(format_args!("the report is in {}", file.display()));
    Ok(interrupt.map_or(code, |interrupt| ExitCode::from(interrupt.exit_code())))
}

/// Returns the SHA-256 of the final weights, or `None` if the job failed or did not learn.
async fn check_single_worker(report: &mut DoctorReport, trial: &mut Trial) -> Option<String> {
    let output = trial.run_one_worker().await;
    match output.and_then(verify_run) {
        Ok((message, weights)) => {
            report.ok("training", &message);
            Some(weights)
        }
        Err(error) => {
            report.problem("training", &error_text(&error), SEE_LOGS);
            None
        }
    }
}

/// Checks that the run finished and learned. Returns a description and the weights' SHA-256.
fn verify_run(output: TrialOutput) -> anyhow::Result<(String, String)> {
    let summary: RunSummary = serde_json::from_value(output.result)?;
    anyhow::ensure!(summary.outcome == Outcome::Finished, summary.reason);
    let accuracy = summary.test_accuracy.unwrap_or_default();
    let message = format!(
        "1 worker, {} in {:.0} s, accuracy {}",
        count(summary.steps, "step"),
        output.elapsed.as_secs_f64(),
        percent(accuracy)
    );
    anyhow::ensure!(
        accuracy >= MIN_ACCURACY,
        "{message}: the model did not learn"
    );
    let weights = summary
        .weights_sha256
        .context("the test job saved no weights")?;
    Ok((message, weights))
}

async fn check_worker_group(report: &mut DoctorReport, trial: &mut Trial, weights: &str) {
    let (placement, hint) = if !trial.on_gpus() {
        ("on CPUs", SEE_LOGS)
    } else if trial.shares_gpu() {
        ("that share one GPU, over sockets", SHARED_GPU_HINT)
    } else {
        ("with a GPU each", NCCL_HINT)
    };
    let chaos_report = match trial.run_group_with_kill(weights).await {
        Ok(output) => output.result,
        Err(error) => return report.problem("group", &error_text(&error), hint),
    };
    let check = |name| chaos_check(&chaos_report, name);
    let workers = trial.workers();
    let rows = chaos_report["steps"]["rows"]
        .as_array()
        .into_iter()
        .flatten();
    // Each row is one step; column 3 is its number of workers.
    let steps = rows.filter(|row| row[3] == workers).count() as u64;
    let message = format!(
        "{} all-reduced by {workers} workers {placement}",
        count(steps, "step")
    );
    if steps == 0 {
        return report.problem("group", &format!("{message}; {}", check("job").1), hint);
    }
    report.ok("group", &message);
    let recovery = ["job", "faults", "audit", "crashes"].map(check);
    match recovery.iter().find(|(passed, _)| !passed) {
        Some((_, message)) => return report.problem("kill", message, SEE_LOGS),
        None => report.ok(
            "kill",
            "a killed worker was replaced, and each sample was used exactly once",
        ),
    }
    match check("weights") {
        (true, _) => report.ok(
            "bits",
            &format!("same weights as with 1 worker: SHA-256 {weights}"),
        ),
        (false, message) => report.problem(
            "bits",
            &message,
            "look for hardware errors with `nvidia-smi -q`; if there are none, report a bug",
        ),
    }
}

/// Looks up a check of `convoy chaos`: whether it passed, and its message.
fn chaos_check(chaos_report: &Value, name: &str) -> (bool, String) {
    let mut checks = chaos_report["checks"].as_array().into_iter().flatten();
    let check = checks.find(|check| check["name"] == name);
    let check = check.unwrap_or(&Value::Null);
    let message = check["found"].as_str().unwrap_or("not checked");
    (check["passed"] == true, format!("{name}: {message}"))
}
