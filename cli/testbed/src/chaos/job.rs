//! The scenario as it is written, and the job that trains in it.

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
use super::conductor::Conductor;
use super::own_cluster::OwnCluster;
use crate::small_job::{Dataset, SmallJob};

/// Of the job on made-up images: an epoch has 50 steps of a few milliseconds.
const IMAGES: u32 = 2_400;
const SIDE_PX: u32 = 12;
const BATCH: u32 = 48;
/// Samples of a step for each worker.
const LEAST_SHARD: u32 = 4;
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

/// Reads and checks the scenario, with what the command line changes about it.
pub(super) fn read_scenario(arguments: &ChaosArguments) -> anyhow::Result<Scenario> {
    let mut scenario = find_scenario(&arguments.scenario)?;
    if arguments.short {
        scenario = scenario.shortened();
    }
    scenario.seed = arguments.seed.unwrap_or(scenario.seed);
    if arguments.job.is_none() {
        // Before there is a cluster for it.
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
        return Err(no_job());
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

/// Refuses a fault that would come after the end of a job with these epochs and, if known, steps.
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

/// Whether the scenario has a cluster to itself.
pub(super) fn starts_cluster(scenario: &Scenario, arguments: &ChaosArguments) -> bool {
    scenario.cluster.is_some() && !arguments.attach && arguments.job.is_none()
}

fn no_job() -> anyhow::Error {
    let reason = "the scenario names no job for this cluster: set job.spec to a job spec, or name one that runs already by --job";
    UsageError(reason.to_owned()).into()
}

/// Brings the job's inputs to the cluster as `convoy submit` does, and returns its spec as JSON.
pub(super) async fn ship(
    scenario: &Scenario,
    conductor: &Conductor,
    plain: bool,
    screen: &Screen,
) -> anyhow::Result<String> {
    let mut spec = spec(scenario, conductor.own.as_ref())?;
    let folder = match &scenario.job.spec {
        Some(path) => convoy_documents::base_folder(path)?,
        None => current_dir().context("the working directory is gone")?,
    };
    let shipping = InputUploader {
        caller: &conductor.caller,
        folder: &folder,
        always_uploads: scenario.job.upload,
        plain,
        print_line: &|line| screen.print_line(line),
    };
    shipping.prepare_inputs(&mut spec).await?;
    Ok(spec.to_json()?)
}

fn spec(scenario: &Scenario, own: Option<&OwnCluster>) -> anyhow::Result<JobSpec> {
    let job = &scenario.job;
    let mut spec = match (&job.spec, own) {
        (Some(path), Some(own)) => {
            let mut spec: JobSpec = convoy_documents::read(path)?;
            // Job ids begin anew in a new cluster, and checkpoints are never replaced.
            spec.checkpoints.folder = own.checkpoints(scenario);
            spec
        }
        (Some(path), None) => convoy_documents::read_unresolved(path)?,
        (None, Some(own)) => made_up(scenario, own)?,
        (None, None) => return Err(no_job()),
    };
    if let Some(epochs) = job.epochs {
        spec.training.epochs = epochs;
    }
    spec.check_workers(job.workers)?;
    Ok(spec)
}

fn made_up(scenario: &Scenario, own: &OwnCluster) -> anyhow::Result<JobSpec> {
    let dataset = Dataset::write(own.folder(), IMAGES, SIDE_PX)?;
    let job = SmallJob {
        name: "chaos",
        batch: BATCH.max(LEAST_SHARD * scenario.job.workers),
        data_shards: scenario.job.workers,
        epochs: EPOCHS,
        checkpoint_every_epochs: 1,
        workers: scenario.job.workers,
    };
    let spec = JobSpec::from_json(&job.spec(&own.checkpoints(scenario), &dataset));
    spec.context("the job on made-up images is wrong")
}

/// Whether the same spec gives the same bits again.
pub(super) fn is_bitwise(spec_json: &str) -> anyhow::Result<bool> {
    let spec = JobSpec::from_masked_json(spec_json).context("the job's spec can't be read")?;
    Ok(match spec.training.reproducibility {
        Reproducibility::Bitwise => true,
        Reproducibility::Fast => false,
    })
}

/// SHA-256 of the newest checkpoint's weights, which are the final ones of a job that is finished.
pub(super) fn weights(view: &v1::JobView) -> Option<String> {
    let checkpoint = view.checkpoints.last()?;
    let digest = Digest::try_from(checkpoint.weights_sha256.as_slice()).ok()?;
    Some(digest.to_string())
}
