//! Builds the machine-readable summary of a run (`--summary`).

mod format;

use std::path::{Path, PathBuf};
use std::time::Duration;

use convoy_checkpoint::{Digest, MANIFEST_FILE};
use convoy_common::ids::JobId;
use convoy_common::metrics::NO_LOSS;
use convoy_files::FileError;
use convoy_proto::v1;
use convoy_status::Job;
use convoy_wire::not_finite::parse_not_finite_step;

use crate::goodput::goodput;

pub use format::{Outcome, RunSummary, SUMMARY_FORMAT, SkippedSteps};

/// The largest file that may be a summary. It allows for the maximum number of workers with the
/// longest log paths.
const MAX_SUMMARY_BYTES: u64 = 4 << 20;

/// Summarises the last view of a job that has ended or was abandoned.
pub fn summarise(
    job: Option<JobId>,
    outcome: Outcome,
    reason: String,
    view: &v1::JobView,
    wall_time: Duration,
) -> RunSummary {
    let progress = view.progress.clone().unwrap_or_default();
    let checkpoint = view.checkpoints.last();
    let status = Job::from(view.clone());
    let evaluation = status.evaluations.last();
    // A checkpoint can be newer than the progress, which is only reported periodically.
    let (checkpoint_step, epochs) =
        checkpoint.map_or((0, 0), |checkpoint| (checkpoint.step, checkpoint.epoch));
    let steps = progress
        .position
        .map_or(0, |position| position.step)
        .max(checkpoint_step);
    let best_checkpoint = view.checkpoints.iter().find(|entry| entry.best);
    let mut workers: Vec<_> = view.workers.iter().collect();
    workers.sort_by_key(|worker| worker.worker_id);
    // Count only workers that have data shards; the others were lost, have left, or are spares.
    let members = workers.iter().filter(|worker| !worker.shards.is_empty());
    let not_finite_steps = view.not_finite_steps.iter().cloned();
    RunSummary {
        format: SUMMARY_FORMAT,
        job,
        outcome,
        reason,
        diagnostic: None,
        early_stop: None,
        spot_notice: false,
        epochs: completed_epochs(steps, &progress).max(epochs),
        max_epochs: progress.epochs,
        steps,
        skipped_steps: SkippedSteps {
            count: progress.skipped,
            first: progress.skipped_steps,
        },
        not_finite_steps: not_finite_steps.map(parse_not_finite_step).collect(),
        skipped_samples: status.skipped_samples.map(Into::into),
        coordinator_waits: progress.coordinator_waits,
        test_accuracy: status.test_accuracy,
        test_loss: evaluation
            .map(|evaluation| evaluation.loss)
            .filter(|loss| *loss != NO_LOSS),
        metrics: evaluation
            .map(|entry| entry.metrics.clone())
            .unwrap_or_default(),
        wall_seconds: wall_time.as_secs_f64(),
        images_per_second: Some(progress.images_per_second).filter(|rate| *rate > 0.0),
        goodput: goodput(view),
        workers: u32::try_from(members.count()).unwrap_or(u32::MAX),
        audit: None,
        comparable_until_step: view.comparable_until_step,
        weights_sha256: checkpoint
            .and_then(|c| Digest::try_from(c.weights_sha256.as_slice()).ok())
            .map(|d| d.to_string()),
        checkpoint: checkpoint.map(manifest),
        best_checkpoint: best_checkpoint.map(manifest),
        best_not_kept: status.best_not_kept,
        logs: workers
            .iter()
            .filter(|w| !w.log_path.is_empty())
            .map(|w| PathBuf::from(&w.log_path))
            .collect(),
    }
}

fn manifest(checkpoint: &v1::Manifest) -> PathBuf {
    Path::new(&checkpoint.folder).join(MANIFEST_FILE)
}

/// The number of epochs completed after `steps`.
pub fn completed_epochs(steps: u64, progress: &v1::Progress) -> u32 {
    if progress.steps == 0 {
        return 0;
    }
    // `scaled / total` is the number of epochs that `steps` amounts to, if all epochs are equally
    // long.
    let scaled = u128::from(steps) * u128::from(progress.epochs);
    let total = u128::from(progress.steps);
    let is_reported = progress.position.is_some_and(|at| at.step == steps);
    if is_reported && !scaled.is_multiple_of(total) {
        // Use the reported epoch: an estimate from the fraction of steps is too high if the last
        // epoch is shorter than the others.
        return progress.epoch;
    }
    u32::try_from(scaled / total)
        .unwrap_or(u32::MAX)
        .min(progress.epochs)
}

/// Removes an earlier run's summary, so that it cannot be mistaken for this run's. A file that is
/// not a summary is left until it is overwritten.
pub fn remove_stale_summary(file: &Path) -> Result<(), FileError> {
    // For a symlink, remove the target. Never remove a file named by a descriptor, such as
    // /dev/stdout with `>> all.txt`.
    let Some(file) = convoy_files::replaced_file(file)? else {
        return Ok(());
    };
    if !is_summary(&file) {
        return Ok(());
    }
    std::fs::remove_file(&file).map_err(|source| FileError::new("remove", &file, source))
}

fn is_summary(file: &Path) -> bool {
    let is_small = std::fs::metadata(file)
        .is_ok_and(|metadata| metadata.is_file() && metadata.len() <= MAX_SUMMARY_BYTES);
    let read = || serde_json::from_slice::<RunSummary>(&std::fs::read(file).ok()?).ok();
    is_small && read().is_some()
}

#[cfg(test)]
mod tests;
