//! Loads and validates a chaos scenario, and builds the spec of its training job.

use std::env::current_dir;
use std::path::Path;

use anyhow::Context;
use convoy_checkpoint::Digest;
use convoy_cli::display::Screen;
use convoy_cli::failure::UsageError;
use convoy_cli::formatting::count;
use convoy_cli::inputs::InputUploader;
use convoy_common::scenario::{FaultSpec, Scenario};
use convoy_common::spec::{JobSpec, Reproducibility};
use convoy_proto::v1;

use super::arguments::ChaosArguments;
use super::driver::ChaosDriver;
use super::local_cluster::LocalCluster;
use crate::small_job::{SmallJob, SyntheticDataset};

/// Size of the synthetic dataset: an epoch has 50 steps of a few milliseconds.
const IMAGES: u32 = 2_400;
const SIDE_PX: u32 = 12;
const BATCH: u32 = 48;
/// Per worker and step.
const MIN_SHARD_SAMPLES: u32 = 4;
/// Half a minute or so on two cores.
const EPOCHS: u32 = 60;

macro_rules! built_in {
    ($($name:literal),*) => {
        [$(($name, include_str!(concat!("../../../../tests/scenarios/", $name, ".toml")))),*]
    };
}

/// Name and text of the scenarios that come with the program.
const BUILT_IN: &[(&str, &str)] = &built_in!(
    "disk-full",
    "disks-replaced",
    "leader-lost",
    "node-cut-off",
    "nodes-replaced",
    "slow-link",
    "transfer-broken",
    "urgent-job",
    "workers-killed"
);

/// Reads the scenario, applies command-line overrides and validates it.
pub(super) fn read_scenario(arguments: &ChaosArguments) -> anyhow::Result<Scenario> {
    let mut scenario = find_scenario(&arguments.scenario)?;
    if arguments.short {
        scenario = scenario.shortened();
    }
    scenario.seed = arguments.seed.unwrap_or(scenario.seed);
    if arguments.job.is_none() {
        // Validate before starting a cluster.
        let epochs = match &scenario.job.spec {
            Some(spec) if !spec.exists() => {
                let reason = format!("job.spec: there is no file {}", spec.display());
                return Err(UsageError(reason).into());
            }
            Some(spec) => {
                convoy_documents::read_unresolved::<JobSpec>(spec)?
                    .training
                    .epochs
            }
            None => EPOCHS,
        };
        for fault in &scenario.fault {
            check_reachable(fault, scenario.job.epochs.unwrap_or(epochs), None)?;
        }
    }
    let has_job = arguments.job.is_some() || scenario.job.spec.is_some();
    if !has_job && !starts_cluster(&scenario, arguments) {
        return Err(no_job_error());
    }
    if scenario.replaces_disks() && !starts_cluster(&scenario, arguments) {
        let reason = "replace_disk deletes the files of nodes, so it needs the scenario's own cluster: write a [cluster], and leave out --attach and --job";
        return Err(UsageError(reason.to_owned()).into());
    }
    Ok(scenario)
}

/// The file at this path, or else the built-in scenario of this name.
fn find_scenario(path: &Path) -> anyhow::Result<Scenario> {
    if path.exists() && !path.is_dir() {
        return convoy_documents::read(path);
    }
    if let Some((name, text)) = BUILT_IN.iter().find(|(name, _)| path == Path::new(name)) {
        return Ok(Scenario::parse(text, name)?);
    }
    let names = Vec::from_iter(BUILT_IN.iter().map(|(name, _)| *name)).join(", ");
    let path = path.display();
    Err(UsageError(format!(
        "there is no scenario {path}: name a TOML file, or one of {names}"
    ))
    .into())
}

/// Rejects a fault scheduled after the job's last epoch or, if known, its last step.
pub(super) fn check_reachable(
    fault: &FaultSpec,
    epochs: u32,
    steps: Option<u64>,
) -> Result<(), UsageError> {
    let (unit, at, end) = match (fault.at_epoch, fault.at_step, steps) {
        (Some(at), ..) if at > epochs => ("epoch", at.into(), epochs.into()),
        (_, Some(at), Some(steps)) if at > steps => ("step", at, steps),
        _ => return Ok(()),
    };
    Err(UsageError(format!(
        "the fault with at_{unit} = {at} would never happen: the job has {}; lower it, or raise job.epochs",
        count(end, unit)
    )))
}

/// Whether the scenario runs on a local cluster that this process starts.
pub(super) fn starts_cluster(scenario: &Scenario, arguments: &ChaosArguments) -> bool {
    scenario.cluster.is_some() && !arguments.attach && arguments.job.is_none()
}

fn no_job_error() -> anyhow::Error {
    let reason = "the scenario names no job for this cluster: set job.spec to a job spec, or name one that runs already by --job";
    UsageError(reason.to_owned()).into()
}

/// Uploads the job's inputs as `convoy submit` does, and returns its spec as JSON.
pub(super) async fn upload_inputs(
    scenario: &Scenario,
    driver: &ChaosDriver,
    plain: bool,
    screen: &Screen,
) -> anyhow::Result<String> {
    let mut spec = build_spec(scenario, driver.local.as_ref())?;
    let folder = match &scenario.job.spec {
        Some(path) => convoy_documents::base_folder(path)?,
        None => current_dir().context("the working directory is gone")?,
    };
    let input_uploader = InputUploader {
        caller: &driver.caller,
        folder: &folder,
        always_uploads: scenario.job.upload,
        plain,
        print_line: &|line| screen.print_line(line),
    };
    input_uploader.prepare_inputs(&mut spec).await?;
    Ok(spec.to_json()?)
}

fn build_spec(scenario: &Scenario, local: Option<&LocalCluster>) -> anyhow::Result<JobSpec> {
    let job = &scenario.job;
    let mut spec = match (&job.spec, local) {
        (Some(path), Some(local)) => {
            let mut spec: JobSpec = convoy_documents::read(path)?;
            // Use a fresh folder: job ids restart in a new cluster, and checkpoints are never
            // overwritten.
            spec.checkpoints.folder = local.checkpoints(scenario);
            spec
        }
        (Some(path), None) => convoy_documents::read_unresolved(path)?,
        (None, Some(local)) => synthetic_spec(scenario, local)?,
        (None, None) => return Err(no_job_error()),
    };
    if let Some(epochs) = job.epochs {
        spec.training.epochs = epochs;
    }
    spec.check_workers(job.workers)?;
    Ok(spec)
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
    let spec = JobSpec::from_json(&job.spec(&local.checkpoints(scenario), &dataset));
    spec.context("the job on made-up images is wrong")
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
