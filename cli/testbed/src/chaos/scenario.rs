//! Loads a chaos scenario, and validates it against the command line and the length of its job.

use std::path::Path;

use convoy_cli::failure::UsageError;
use convoy_cli::formatting::count;
use convoy_toml_files::scenario::{Action, FaultSpec, Scenario};

use super::arguments::ChaosArguments;
use super::job::{EPOCHS, no_job_error, parse_settings, read_spec};

macro_rules! built_in {
    ($($name:literal),*) => {
        [$(($name, include_str!(concat!("../../../../tests/scenarios/", $name, ".toml")))),*]
    };
}

/// Name and text of the scenarios that come with the program.
const BUILT_IN: &[(&str, &str)] = &built_in!(
    "bucket-down",
    "disk-full",
    "disks-replaced",
    "gpu-lost",
    "leader-lost",
    "node-cut-off",
    "nodes-replaced",
    "slow-link",
    "spot-reclaimed",
    "transfer-broken",
    "urgent-job",
    "worker-hung",
    "worker-throttled",
    "workers-killed",
    "wrong-gradient"
);

/// Reads the scenario, applies command-line overrides and validates it.
pub(super) fn read_scenario(arguments: &ChaosArguments) -> anyhow::Result<Scenario> {
    let mut scenario = find_scenario(&arguments.scenario)?;
    if let Some(spec) = &arguments.spec {
        scenario.job.spec = Some(spec.clone());
        scenario.job.epochs = None;
    }
    if arguments.short {
        scenario = scenario.shortened();
    }
    let settings = arguments.settings.iter().map(ToString::to_string);
    scenario.job.set.extend(settings);
    for setting in parse_settings(&scenario)? {
        if ["training.epochs", "training.steps"].contains(&setting.key().as_str()) {
            scenario.job.epochs = None;
        }
    }
    scenario.seed = arguments.seed.unwrap_or(scenario.seed);
    if arguments.job.is_none() {
        // Validate before starting a cluster.
        let epochs = match &scenario.job.spec {
            Some(spec) if !spec.exists() => {
                let source = arguments.spec.as_ref().map_or("job.spec", |_| "--spec");
                let reason = format!("{source}: there is no file {}", spec.display());
                return Err(UsageError::new(reason).into());
            }
            Some(spec) => read_spec(spec, &scenario)?.training.epochs,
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
        let reason = "replace_disk deletes the files of nodes, so it works only on a cluster that the scenario starts; add a [cluster] section, and omit --attach and --job";
        return Err(UsageError::new(reason.to_owned()).into());
    }
    let lacks_gpus = starts_cluster(&scenario, arguments) && !arguments.gpus;
    if scenario.has_action(Action::GpuFault) && lacks_gpus {
        let error = UsageError::new("gpu_fault needs a job on GPUs".to_owned());
        return Err(error.hint("add --gpus").into());
    }
    Ok(scenario)
}

/// The file at this path, or else the built-in scenario of this name.
fn find_scenario(path: &Path) -> anyhow::Result<Scenario> {
    if path.exists() && !path.is_dir() {
        return convoy_toml_files::read(path);
    }
    if let Some((name, text)) = BUILT_IN.iter().find(|(name, _)| path == Path::new(name)) {
        return Ok(Scenario::parse(text, name)?);
    }
    let names = Vec::from_iter(BUILT_IN.iter().map(|(name, _)| *name)).join(", ");
    let path = path.display();
    Err(UsageError::new(format!(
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
    Err(UsageError::new(format!(
        "the fault with at_{unit} = {at} would never happen: the job has {}; lower at_{unit}, or \
         raise job.epochs",
        count(end, unit)
    )))
}

/// Whether the scenario runs on a local cluster that this process starts.
pub(super) fn starts_cluster(scenario: &Scenario, arguments: &ChaosArguments) -> bool {
    scenario.cluster.is_some() && !arguments.attach && arguments.job.is_none()
}
