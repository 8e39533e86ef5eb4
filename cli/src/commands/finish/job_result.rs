//! Writes what a script's Trainer needs to know of its finished job: the checkpoints as files, and
//! the metrics. `convoy_worker.interface.finish_script` reads it.

use std::path::{Path, PathBuf};

use anyhow::Context;
use convoy_common::spec::{BestIs, JobSpec};
use convoy_inputs::Progress;
use convoy_proto::v1;
use convoy_status::Evaluation;
use serde_json::{Map, Value, json};

use crate::checkpoints::{CheckpointChoice, from_job};
use crate::job_history::JobHistory;
use crate::job_locator::LocatedJob;
use crate::metric_rows::RowReader;
use crate::output_files::Listing;
use crate::replay_worker::write_state;

/// Writes the result into `folder`, and returns the path of its JSON file. `returned_weights` is
/// where the script saves the weights with which its Trainer returns, if no checkpoint has them.
pub(super) async fn write(
    job: &LocatedJob,
    spec: &JobSpec,
    folder: &Path,
    returned_weights: &Path,
) -> anyhow::Result<PathBuf> {
    // If the final checkpoint was lost, an earlier one must not take its place.
    from_job::check_not_lost(&job.view, CheckpointChoice::default())?;
    let mut checkpoints = Vec::new();
    for manifest in needed_checkpoints(&job.view, spec.checkpoints.keep_best.unwrap_or(0)) {
        let checkpoint =
            from_job::read(job, CheckpointChoice::at(manifest.step), |_| Ok(())).await?;
        let file = folder.join(format!("step-{}.safetensors", manifest.step));
        write_state(&checkpoint, &file)?;
        checkpoints.push(json!({
            "step": manifest.step,
            "epoch": manifest.epoch,
            "file": file,
            "is_best": manifest.best,
        }));
    }
    let last = job
        .view
        .checkpoints
        .last()
        .context("there is no checkpoint")?;
    if spec.python.as_ref().is_some_and(|python| python.load_best) {
        from_job::warn_unless_best(&job.view);
    }
    let audit = JobHistory::read(job).await?.audit;
    let progress = job.view.progress.clone().unwrap_or_default();
    let result = json!({
        "job": job.id,
        "steps": last.step,
        "epochs": last.epoch,
        "steps_per_epoch": audit.steps_per_epoch,
        "stopped_early": last.step < audit.total_steps,
        "training_seconds": progress.step_seconds + progress.other_seconds,
        "checkpoints": checkpoints,
        "evaluations": evaluations(job).await?,
        "rows": RowReader::default().read(job, false).await?,
        "returned_weights": returned_weights,
    });
    let file = folder.join("result.json");
    convoy_files::replace(&file, |out| Ok(serde_json::to_writer(out, &result)?))?;
    Ok(file)
}

/// The last checkpoint and the `keep_best` best ones, by step.
fn needed_checkpoints(view: &v1::JobView, keep_best: u32) -> Vec<&v1::Manifest> {
    let mut ranked = Vec::new();
    for manifest in &view.checkpoints {
        let mut evaluations = view.evaluations.iter();
        let evaluation = evaluations.find(|evaluation| evaluation.step == manifest.step);
        if let Some(score) = evaluation.and_then(score) {
            ranked.push((score, manifest.step));
        }
    }
    ranked.sort_by(|(left, _), (right, _)| right.total_cmp(left));
    ranked.truncate(keep_best as usize);
    let last_step = view.checkpoints.last().map(|last| last.step);
    let is_needed = |manifest: &&v1::Manifest| {
        let is_ranked = ranked.iter().any(|(_, step)| *step == manifest.step);
        is_ranked || manifest.best || Some(manifest.step) == last_step
    };
    view.checkpoints.iter().filter(is_needed).collect()
}

/// The value that ranks an evaluation; higher is better.
fn score(evaluation: &v1::Evaluation) -> Option<f64> {
    let evaluation = Evaluation::from(evaluation.clone());
    let value = evaluation.results.first()?.test?;
    let is_lowest_best = evaluation.best_is.as_deref() == Some(BestIs::Lowest.name());
    Some(if is_lowest_best { -value } else { value })
}

async fn evaluations(job: &LocatedJob) -> anyhow::Result<Vec<Value>> {
    let listing = Listing::read(job, None).await?;
    let mut entries = Vec::new();
    for evaluation in job.view.evaluations.iter().cloned().map(Evaluation::from) {
        let results = evaluation.results.into_iter();
        let metrics = Map::from_iter(results.map(|metric| (metric.name, json!(metric.test))));
        entries.push(json!({
            "step": evaluation.step,
            "metrics": metrics,
            "all_metrics": all_metrics(job, &listing, evaluation.step).await,
        }));
    }
    Ok(entries)
}

/// The coordinators store only a few metrics. A worker writes all of them to an output file, which
/// may have been lost with its node.
async fn all_metrics(job: &LocatedJob, listing: &Listing, step: u64) -> Option<Value> {
    let path = PathBuf::from(format!("evaluations/step-{step:08}.json"));
    let newest = listing.files.get(&path)?.first()?;
    let mut spool = tempfile::tempfile().ok()?;
    let progress = Progress::default();
    newest.download(job, &mut spool, &progress).await.ok()?;
    let mut file: Value = serde_json::from_reader(std::io::BufReader::new(spool)).ok()?;
    Some(file.get_mut("metrics")?.take())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn script_gets_the_last_checkpoint_and_the_best_ones() {
        let mut view = v1::JobView::default();
        for (step, correct) in [(10, 7), (20, 9), (30, 2), (40, 3), (50, 1)] {
            view.checkpoints.push(v1::Manifest {
                step,
                best: step == 20,
                ..Default::default()
            });
            view.evaluations.push(v1::Evaluation {
                step,
                correct,
                samples: 10,
                ..Default::default()
            });
        }
        let steps = |keep_best| {
            let needed = needed_checkpoints(&view, keep_best);
            Vec::from_iter(needed.iter().map(|manifest| manifest.step))
        };
        assert_eq!(steps(0), [20, 50]);
        assert_eq!(steps(2), [10, 20, 50]);
    }
}
