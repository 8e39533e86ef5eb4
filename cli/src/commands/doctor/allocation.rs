//! `convoy doctor` under `srun`: each task checks its node, and the first task prints all findings.

use std::path::Path;
use std::time::{Duration, Instant};

use convoy_common::diagnostic::Code;
use convoy_launch::allocation::{self, LaunchConfig};
use convoy_launch::checks::{self, Finding, spawn};
use convoy_stores::{Environment, HubClient, StoreError};
use nvml_wrapper::Nvml;

use super::{DoctorReport, libraries};

/// All three timeouts run from the same start, so the report arrives within a minute.
const HUB_TIMEOUT: Duration = Duration::from_secs(10);
const LIBRARIES_TIMEOUT: Duration = Duration::from_secs(40);
const RENDEZVOUS_TIMEOUT: Duration = Duration::from_secs(50);

/// The file with which Hub access is tested. Any public file would do; only its headers are
/// requested.
const HUB_FILE: &str = "timm/resnet18.a1_in1k/resolve/main/model.safetensors";
const HUB_HINT: &str = "to use weights offline, cache them on the login node with `convoy new` or `convoy validate`, and set HF_HUB_OFFLINE=1; to download them here, set HTTPS_PROXY or HF_ENDPOINT";

/// Checks this node. Returns the findings of all tasks, or `None` if another task prints them.
pub(super) fn check(
    mut launch: LaunchConfig,
    work_dir: &Path,
) -> anyhow::Result<Option<Vec<Finding>>> {
    let started = Instant::now();
    let remaining = |timeout: Duration| timeout.saturating_sub(started.elapsed());
    let (hub, driver) = (spawn(check_hub), spawn(|| Nvml::init().is_ok()));
    let may_use_gpus = launch.gpus || launch.slurm.is_none();
    let libraries = spawn(move || {
        let mut report = DoctorReport::collecting();
        if may_use_gpus {
            libraries::check(&mut report, None);
        } else {
            libraries::check_libtorch(&mut report, convoy_process::STARTUP_TIMEOUT.get());
        }
        report.collected.unwrap_or_default().into_inner()
    });
    let on_hub_timeout =
        |_| Finding::new("Hub", "not responding").warning(Code::REMOTE_STORE, HUB_HINT);
    let mut findings = vec![
        hub.recv_timeout(remaining(HUB_TIMEOUT))
            .unwrap_or_else(on_hub_timeout),
    ];
    match driver.recv_timeout(remaining(checks::driver::TIMEOUT)) {
        // The library check reports the hung driver.
        Err(_) => launch.gpus = false,
        // Without Slurm to grant GPUs, check them if there is a driver.
        Ok(has_driver) if launch.slurm.is_none() => launch.gpus = has_driver,
        Ok(true) if !launch.gpus => findings.push(
            Finding::new("GPUs", "none allocated by Slurm")
                .warning(Code::NO_GPU, "add --gpus-per-node=N"),
        ),
        Ok(_) => {}
    }
    findings.extend(checks::node(work_dir, launch.gpus));
    if let Err(error) = convoy_files::probe_writable(work_dir) {
        findings.push(
            Finding::new("disk", error.to_string())
                .problem(Code::FILE_ACCESS, "choose another --work-dir"),
        );
    }
    let hint = "loading libtorch from a network disk can take minutes the first time; try again, or run `convoy doctor --gpus`, which waits longer";
    let on_libraries_timeout = |_| {
        vec![
            Finding::new(
                "libtorch",
                "libtorch and the GPUs could not be checked in time",
            )
            .problem(Code::OTHER, hint),
        ]
    };
    let libraries = libraries.recv_timeout(remaining(LIBRARIES_TIMEOUT));
    findings.extend(libraries.unwrap_or_else(on_libraries_timeout));
    let deadline = (started + RENDEZVOUS_TIMEOUT).into();
    crate::commands::block_on(allocation::collect_findings(&launch, findings, deadline))
}

/// Checks that the Hugging Face Hub is reachable.
fn check_hub() -> Finding {
    let environment = Environment::from_process();
    if environment.is_enabled("HF_HUB_OFFLINE") {
        return Finding::new("Hub", "not used, as HF_HUB_OFFLINE is set");
    }
    let client = HubClient::new(environment);
    match client.describe(&format!("{}/{HUB_FILE}", client.endpoint()), true) {
        Ok(_) | Err(StoreError::Missing { .. }) => Finding::new("Hub", "can be reached"),
        Err(error) => Finding::new("Hub", error.to_string()).warning(Code::REMOTE_STORE, HUB_HINT),
    }
}
