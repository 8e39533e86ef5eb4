//! `convoy doctor --gpus`: trains on this machine's GPUs, and writes a report for a bug.
//!
//! One worker trains a small job (`convoy run`). Then several train it while one of them is killed
//! (`convoy chaos`), and must end with the same weights: so their all-reduce is checked against a
//! sum that needed none.

mod report_file;
mod trial;

use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Context;
use convoy_cli::formatting::{count, percent};
use convoy_cli::{Interrupts, result_file};
use convoy_common::summary::{Outcome, RunSummary};
use convoy_output::{eprint_line, print_line};
use serde_json::Value;

use super::{Report, libraries};
use trial::{Ended, Trial};

/// For the jobs themselves; a cold start adds its own timeout.
const TRAINING_TIMEOUT: Duration = Duration::from_secs(110);

/// Guessing gets a quarter of the synthetic images right.
const MIN_ACCURACY: f64 = 0.6;

const SEE_LOGS: &str = "see the logs in the report";
const NCCL_CURE: &str = "see NCCL's lines in the report; name GPUs of one model in CUDA_VISIBLE_DEVICES, \
     and try NCCL_P2P_DISABLE=1 if they hang";
const SHARING_CURE: &str = "see NCCL's lines in the report; two workers can share a GPU only in the compute mode DEFAULT of `nvidia-smi`";

/// Runs the checks, and writes the report to `file` however they end.
pub(super) fn check(file: &Path) -> anyhow::Result<ExitCode> {
    result_file::check("--report", file)?;
    let deadline = Instant::now() + convoy_process::STARTUP_TIMEOUT.get() + TRAINING_TIMEOUT;
    let (mut report, mut logs) = (Report::default(), String::new());
    let mut interrupt = None;
    eprint_line("checking driver, libraries and kernels");
    match libraries::check(&mut report, Some(deadline)) {
        Some(gpus) => crate::commands::block_on(async {
            let mut trial = Trial::prepare(gpus, deadline, Interrupts::listen()?)?;
            if let Some(weights) = train_alone(&mut report, &mut trial).await {
                train_together(&mut report, &mut trial, &weights).await;
            }
            (logs, interrupt) = (report_file::logs(trial.logs()), trial.interrupt());
            Ok(())
        })
        .unwrap_or_else(|error| {
            let cure = "name a writable folder in TMPDIR";
            report.problem("training", &format!("{error:#}"), cure);
        }),
        None => report.problem(
            "training",
            "not tried: no GPU can be used",
            "see above; `convoy doctor` without --gpus checks a machine that trains on CPUs",
        ),
    }
    let code = report.finish();
    result_file::write_text(file, &report_file::text(&report.lines.borrow(), &logs))?;
    print_line(format_args!("the report is in {}", file.display()));
    Ok(interrupt.map_or(code, |interrupt| ExitCode::from(interrupt.exit_code())))
}

/// The SHA-256 of the final weights, if the job learned.
async fn train_alone(report: &mut Report, trial: &mut Trial) -> Option<String> {
    let ended = trial.run_one_worker().await;
    match ended.and_then(learned) {
        Ok((found, weights)) => {
            report.fine("training", &found);
            Some(weights)
        }
        Err(error) => {
            report.problem("training", &format!("{error:#}"), SEE_LOGS);
            None
        }
    }
}

/// What the run came to in words, and its weights.
fn learned(ended: Ended) -> anyhow::Result<(String, String)> {
    let summary: RunSummary = serde_json::from_value(ended.result)?;
    anyhow::ensure!(summary.outcome == Outcome::Finished, summary.reason);
    let accuracy = summary.test_accuracy.unwrap_or_default();
    let found = format!(
        "1 worker, {} in {:.0} s, accuracy {}",
        count(summary.steps, "step"),
        ended.took.as_secs_f64(),
        percent(accuracy)
    );
    anyhow::ensure!(accuracy >= MIN_ACCURACY, "{found}: it did not learn");
    let weights = summary.weights_sha256.context("the job left no weights")?;
    Ok((found, weights))
}

async fn train_together(report: &mut Report, trial: &mut Trial, weights: &str) {
    let (place, cure) = match trial.shares_gpu() {
        true => ("that share one GPU, over sockets", SHARING_CURE),
        false => ("with a GPU each", NCCL_CURE),
    };
    let figures = match trial.run_group_with_kill(weights).await {
        Ok(ended) => ended.result,
        Err(error) => return report.problem("group", &format!("{error:#}"), cure),
    };
    let check = |name: &str| {
        let mut checks = figures["checks"].as_array().into_iter().flatten();
        let check = checks.find(|check| check["name"] == name);
        let check = check.unwrap_or(&Value::Null);
        let found = check["found"].as_str().unwrap_or("not checked");
        (check["passed"] == true, format!("{name}: {found}"))
    };
    let workers = trial.workers();
    let rows = figures["steps"]["rows"].as_array().into_iter().flatten();
    let steps = rows.filter(|row| row[3] == workers).count() as u64;
    let found = format!(
        "{} all-reduced by {workers} workers {place}",
        count(steps, "step")
    );
    if steps == 0 {
        return report.problem("group", &format!("{found}; {}", check("job").1), cure);
    }
    report.fine("group", &found);
    let recovery = ["job", "faults", "audit", "crashes"].map(check);
    match recovery.iter().find(|(passed, _)| !passed) {
        Some((_, found)) => return report.problem("kill", found, SEE_LOGS),
        None => report.fine(
            "kill",
            "a killed worker was replaced, and each sample counted once",
        ),
    }
    match check("weights") {
        (true, _) => report.fine(
            "bits",
            &format!("the weights of 1 worker: SHA-256 {weights}"),
        ),
        (false, found) => report.problem(
            "bits",
            &found,
            "look for hardware errors with `nvidia-smi -q`; if there are none, report a bug",
        ),
    }
}
