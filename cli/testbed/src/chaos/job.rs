//! Builds the spec of the training job of a chaos scenario, and reads its final weights.

use std::env::current_dir;
use std::path::Path;

use anyhow::Context;
use convoy_checkpoint::Digest;
use convoy_cli::display::Screen;
use convoy_cli::failure::UsageError;
use convoy_cli::inputs::InputUploader;
use convoy_cli::settings::{Setting, parse_spec, spec_text};
use convoy_client::Caller;
use convoy_common::bucket::is_bucket;
use convoy_common::diagnostic::Diagnostic;
use convoy_common::document::resolve_paths;
use convoy_common::spec::{JobSpec, Reproducibility, WorkerCountError};
use convoy_proto::v1;
use convoy_toml_files::scenario::{Action, Scenario};

use super::bucket::move_into_bucket;
use super::local_cluster::LocalCluster;
use crate::small_job::{SmallJob, SyntheticDataset};

/// Size of the synthetic dataset: an epoch has 50 steps of a few milliseconds.
const IMAGES: u32 = 2_400;
const SIDE_PX: u32 = 12;
const BATCH: u32 = 48;
/// Per worker and step.
const MIN_SHARD_SAMPLES: u32 = 4;
/// The synthetic job's length, which takes about half a minute on two cores.
pub(super) const EPOCHS: u32 = 60;

/// The subfolder of a spec's bucket to which a scenario's jobs upload. Next to the user's own jobs,
/// `--resume-or-start` would continue one of them instead, or find the training already finished.
const BUCKET_SUBFOLDER: &str = "rehearsals";

pub(super) fn no_job_error() -> anyhow::Error {
    let reason = "the scenario does not specify a job to run on this cluster; set job.spec to a job spec, or select a running job with --job";
    UsageError::new(reason.to_owned()).into()
}

/// Uploads the job's inputs as `convoy submit` does, and returns its spec as JSON.
pub(super) async fn upload_inputs(
    scenario: &Scenario,
    caller: &Caller,
    local: Option<&LocalCluster>,
    plain: bool,
    screen: &Screen,
) -> anyhow::Result<String> {
    let mut spec = build_spec(scenario, local)?;
    let folder = match &scenario.job.spec {
        Some(path) => convoy_toml_files::base_folder(path)?,
        None => {
            current_dir().context("the current directory no longer exists; cd to one that does")?
        }
    };
    let input_uploader = InputUploader {
        caller,
        folder: &folder,
        always_uploads: scenario.job.upload,
        prefers_nodes: true,
        plain,
        print_line: &|line| screen.print_line(line),
    };
    input_uploader.prepare_inputs(&mut spec).await?;
    Ok(spec.to_json()?)
}

/// The scenario's overrides of the spec.
pub(super) fn parse_settings(scenario: &Scenario) -> Result<Vec<Setting>, UsageError> {
    let parse = |text: &String| {
        let invalid = |error| UsageError::new(format!("job.set has {text:?}: {error}"));
        text.parse::<Setting>().map_err(invalid)
    };
    scenario.job.set.iter().map(parse).collect()
}

/// Reads a spec with the scenario's overrides, and redirects its uploads to [`BUCKET_SUBFOLDER`].
/// Leaves its relative paths as they are.
pub(super) fn read_spec(path: &Path, scenario: &Scenario) -> anyhow::Result<JobSpec> {
    let bytes = convoy_toml_files::read_bytes::<JobSpec>(path)?;
    let name = path.display().to_string();
    let mut spec = parse_spec(&bytes, &name, &parse_settings(scenario)?)?;
    if scenario.has_action(Action::BucketOutage) && !uses_bucket(&spec) {
        let error = UsageError::new(format!("bucket_outage needs a bucket, but {name} has none"));
        let hint = "use an s3:// or gs:// address for its data, or for checkpoints.folder";
        return Err(error.hint(hint).into());
    }
    check_workers(&spec, scenario.job.workers)?;
    if let Some(address) = &mut spec.checkpoints.bucket {
        *address = format!("{}/{BUCKET_SUBFOLDER}", address.trim_end_matches('/'));
    }
    Ok(spec)
}

fn uses_bucket(spec: &JobSpec) -> bool {
    let is_in_bucket = |location: &Path| location.to_str().is_some_and(is_bucket);
    let locations = spec.data_locations();
    spec.checkpoints.bucket.is_some() || locations.iter().any(|data| is_in_bucket(data))
}

fn build_spec(scenario: &Scenario, local: Option<&LocalCluster>) -> anyhow::Result<JobSpec> {
    let job = &scenario.job;
    let mut spec = match (&job.spec, local) {
        (Some(path), Some(local)) => {
            let mut spec = read_spec(path, scenario)?;
            resolve_paths(&mut spec, &convoy_toml_files::base_folder(path)?);
            // Use a fresh folder: job ids restart in a new cluster, and checkpoints are never
            // overwritten.
            spec.checkpoints.folder = local.checkpoints(scenario);
            spec
        }
        (Some(path), None) => read_spec(path, scenario)?,
        (None, Some(local)) => synthetic_spec(scenario, local)?,
        (None, None) => return Err(no_job_error()),
    };
    if let Some(epochs) = job.epochs {
        spec.training.set_epochs(epochs);
    }
    Ok(spec)
}

/// Checks that `spec` allows the scenario's number of workers, which no flag changes.
fn check_workers(spec: &JobSpec, workers: u32) -> Result<(), UsageError> {
    spec.check_workers(workers).map_err(|error| {
        let key = match error {
            WorkerCountError::MoreThanShards { .. } => "training.data_shards",
            WorkerCountError::TooFew { .. } => "elastic.min_workers",
            WorkerCountError::TooMany { .. } => "elastic.max_workers",
        };
        let hint = format!("the scenario has job.workers = {workers}; add `--set {key}={workers}`");
        UsageError(Diagnostic {
            hints: vec![hint],
            ..error.diagnostic()
        })
    })
}

fn synthetic_spec(scenario: &Scenario, local: &LocalCluster) -> anyhow::Result<JobSpec> {
    let dataset = SyntheticDataset::write(local.folder(), IMAGES, SIDE_PX)?;
    let job = SmallJob {
        name: "chaos",
        batch: BATCH.max(MIN_SHARD_SAMPLES * scenario.job.workers),
        data_shards: scenario.job.workers,
        epochs: EPOCHS,
        checkpoint_every_epochs: 1,
        workers: scenario.job.workers,
    };
    let mut json = job.spec(&local.checkpoints(scenario), &dataset);
    if let Some(bucket) = &local.bucket {
        json = move_into_bucket(&json, bucket)?;
    }
    let spec = JobSpec::from_json(&json).context("the spec of the synthetic job is invalid")?;
    let settings = parse_settings(scenario)?;
    if settings.is_empty() {
        return Ok(spec);
    }
    let spec = parse_spec(spec_text(&spec)?.as_bytes(), "the synthetic job", &settings)?;
    check_workers(&spec, scenario.job.workers)?;
    Ok(spec)
}

/// Whether the spec trains with bitwise reproducibility.
pub(super) fn is_bitwise(spec_json: &str) -> anyhow::Result<bool> {
    let spec = JobSpec::from_masked_json(spec_json).context("the job's spec can't be read")?;
    Ok(match spec.training.reproducibility {
        Reproducibility::Bitwise => true,
        Reproducibility::Fast => false,
    })
}

/// The digest of the newest checkpoint's weights; for a finished job, the final weights.
pub(super) fn weights_sha256(view: &v1::JobView) -> Option<String> {
    let checkpoint = view.checkpoints.last()?;
    let digest = Digest::try_from(checkpoint.weights_sha256.as_slice()).ok()?;
    Some(digest.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoints_of_a_scenario_are_uploaded_apart_from_those_of_real_jobs() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("job.toml");
        let text = "name = 'a'\npython.script = 'a.py'\ncheckpoints.folder = 's3://b/runs/'\n\
                    training = { epochs = 1, global_batch = 8 }";
        std::fs::write(&file, text).unwrap();
        let scenario = include_str!("../../../../tests/scenarios/worker-hung.toml");
        let scenario = Scenario::parse(scenario, "worker-hung").unwrap();
        let spec = read_spec(&file, &scenario).unwrap();
        assert_eq!(spec.checkpoints.bucket.unwrap(), "s3://b/runs/rehearsals");
    }
}
