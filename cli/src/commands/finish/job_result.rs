//! Writes what a script's Trainer needs to know of its finished job: the checkpoints as files, and
//! the metrics. `convoy_worker.interface.finish_script` reads it.

use std::path::{Path, PathBuf};

use anyhow::Context;
use convoy_cli::failure::{emit, error_line};
use convoy_common::diagnostic::Diagnostic;
use convoy_common::spec::JobSpec;
use convoy_inputs::Progress;
use convoy_status::Evaluation;
use serde_json::{Map, Value, json};

use crate::checkpoints::{CheckpointChoice, from_job};
use crate::job_history::JobHistory;
use crate::job_locator::LocatedJob;
use crate::metric_rows::RowReader;
use crate::output_files::Listing;
use crate::replay_worker::write_state;
use crate::rest_of_script::KeptFiles;

/// Among the job's output files: those that the script has deleted before its training call.
const DELETED_FOLDER: &str = "deleted-by-script";

/// Writes the result into `folder`, and returns the path of its JSON file. `returned_weights` is
/// where the script saves the weights with which its Trainer returns, if no checkpoint has them.
pub(super) async fn write(
    job: &LocatedJob,
    spec: &JobSpec,
    kept: &KeptFiles,
    folder: &Path,
    returned_weights: &Path,
) -> anyhow::Result<PathBuf> {
    let checkpoints = write_checkpoints(job, folder).await?;
    let last = job
        .view
        .checkpoints
        .last()
        .context("there is no checkpoint")?;
    if spec.python.as_ref().is_some_and(|python| python.load_best) {
        from_job::check_best_exists(&job.view)?;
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
        "backup_folder": kept.backup_folder(),
        "deleted_folder": kept.folder.join(DELETED_FOLDER),
    });
    let file = folder.join("result.json");
    convoy_files::replace(&file, |out| Ok(serde_json::to_writer(out, &result)?))?;
    Ok(file)
}

/// Writes every checkpoint that the job has kept, since the Trainer may have saved any of them.
async fn write_checkpoints(job: &LocatedJob, folder: &Path) -> anyhow::Result<Vec<Value>> {
    // If the final checkpoint was lost, an earlier one must not take its place.
    from_job::check_not_lost(&job.view, CheckpointChoice::default())?;
    let last_step = job.view.checkpoints.last().map(|last| last.step);
    let mut entries = Vec::new();
    for manifest in &job.view.checkpoints {
        let step = manifest.step;
        let checkpoint = match from_job::read(job, CheckpointChoice::at(step), |_| Ok(())).await {
            Ok(checkpoint) => checkpoint,
            Err(error) if manifest.best || Some(step) == last_step => return Err(error),
            Err(error) => {
                let headline = format!("the script does not get the checkpoint after step {step}");
                emit(&Diagnostic::note(headline).cause(error_line(&error)));
                continue;
            }
        };
        let file = folder.join(format!("step-{step}.safetensors"));
        write_state(&checkpoint, &file)?;
        entries.push(json!({
            "step": step,
            "epoch": manifest.epoch,
            "file": file,
            "is_best": manifest.best,
        }));
    }
    Ok(entries)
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
