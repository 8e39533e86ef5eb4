//! Checks the CPUs, memory, GPUs and network interfaces that a launcher such as `srun` gave the
//! tasks of a multi-node run.

use std::collections::BTreeMap;
use std::net::IpAddr;

use convoy_common::diagnostic::Code;
use convoy_process::nccl;

use super::launch_config::LaunchConfig;
use super::resources::TaskResources;
use super::roster::{Hello, NodeAssignment};
use crate::checks::{self, Finding};

/// The subject of the finding that every run prints.
pub(super) const NETWORK: &str = "network";

/// Divides each host's CPUs among its `assignments`, and returns the merged findings of all tasks.
pub(super) fn assess(
    launch: &LaunchConfig,
    hellos: &[Hello],
    assignments: &mut [NodeAssignment],
) -> Vec<Finding> {
    // The tasks of each host, with their numbers of slots.
    let mut hosts: BTreeMap<IpAddr, Vec<(&Hello, u32)>> = BTreeMap::new();
    for (hello, assignment) in hellos.iter().zip(&*assignments) {
        let tasks = hosts.entry(hello.address).or_default();
        tasks.push((hello, assignment.slots));
    }
    let mut all_findings = Vec::new();
    for (hello, assignment) in hellos.iter().zip(assignments) {
        let (resources, tasks) = (&hello.resources, &hosts[&hello.address]);
        // The total slots of this host's tasks for which `shares` is true.
        let slots_sharing = |shares: &dyn Fn(&TaskResources) -> bool| {
            let sharing = tasks.iter().filter(|(task, _)| shares(&task.resources));
            let slots = sharing.map(|(_, slots)| *slots);
            slots.fold(0, u32::saturating_add).max(1)
        };
        // Tasks with the same affinity share their CPUs; all tasks of a host share its memory.
        let cpus = resources.cpus / slots_sharing(&|other| other.affinity == resources.affinity);
        let bytes = resources.memory_bytes / u64::from(slots_sharing(&|_| true));
        assignment.cpus_per_slot = Some(cpus);
        let mut findings = hello.findings.clone();
        findings.extend(checks::slot(cpus, bytes, !hello.gpus.is_empty()));
        findings.extend(check_gpu_binding(resources, tasks));
        findings.extend((hosts.len() > 1).then(|| check_network(launch, hello)));
        all_findings.extend(
            findings
                .into_iter()
                .map(|finding| (hello.host.as_str(), finding)),
        );
    }
    checks::merge(all_findings)
}

/// Checks that the tasks of a host can access each other's GPUs. NCCL chooses peer-to-peer access
/// even to a GPU that a cgroup hides, and then fails (NVIDIA/nccl#1066). MIG slices are exempt,
/// because NCCL never uses peer-to-peer access between them.
fn check_gpu_binding(resources: &TaskResources, tasks: &[(&Hello, u32)]) -> Option<Finding> {
    let accessible = resources.accessible_gpus.as_ref()?;
    let is_accessible = |gpu: &str| accessible.iter().any(|uuid| uuid.starts_with(gpu));
    let mut used = tasks.iter().flat_map(|(task, _)| &task.gpus);
    if used.all(|gpu| gpu.starts_with(convoy_process::gpus::MIG_PREFIX) || is_accessible(gpu)) {
        return Some(Finding::new(
            "binding",
            "tasks on the same node can access each other's GPUs",
        ));
    }
    let message = "tasks on the same node can't access each other's GPUs, so NCCL is likely to fail with CUDA error 101";
    let hint = "replace --gpus-per-task with --ntasks-per-node=1 --gpus-per-node=N, or add --gpu-bind=none or (since Slurm 23.11) --gres-flags=allow-task-sharing";
    Some(Finding::new("binding", message).problem(Code::ALLOCATION, hint))
}

/// Reports the interface that gradients will use, and suggests InfiniBand if it is up but unused.
fn check_network(launch: &LaunchConfig, hello: &Hello) -> Finding {
    let (resources, address) = (&hello.resources, hello.address.to_string());
    let name = resources.interfaces.get(&hello.address).unwrap_or(&address);
    let message = match (&resources.nccl_interface, hello.gpus.is_empty()) {
        (Some(chosen), _) => format!(
            "RDMA if NCCL finds it, or else the interface set by {}={chosen}",
            nccl::INTERFACE
        ),
        (None, false) => format!("RDMA if NCCL finds it, or else the network interface {name}"),
        (None, true) => name.clone(),
    };
    let finding = Finding::new(NETWORK, format!("gradients use {message}"));
    let is_chosen = launch.address.is_some() || resources.nccl_interface.is_some();
    match resources
        .interfaces
        .values()
        .find(|name| name.starts_with("ib"))
    {
        Some(infiniband) if !is_chosen && !name.starts_with("ib") => finding.warning(
            Code::NETWORK_SETUP,
            &format!("InfiniBand is available; add --local-addr {infiniband} to use it"),
        ),
        _ => finding,
    }
}
