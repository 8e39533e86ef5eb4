//! Measures the CPUs, memory, GPUs and network interfaces that this task can use.

use std::collections::BTreeMap;
use std::net::IpAddr;

use convoy_process::nccl;
use serde::{Deserialize, Serialize};

use super::gpus;
use super::launch_config::LaunchConfig;

/// The maximum number of addresses reported. A Kubernetes host can have one for every service, and
/// the rendezvous message that carries them has a size limit.
const MAX_ADDRESSES: usize = 256;

/// The resources of one task, possibly shared with other tasks on its host.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct TaskResources {
    pub(super) cpus: u32,
    /// The task's CPU affinity mask. It is equal for tasks that share the same CPUs of a host.
    pub(super) affinity: Option<String>,
    pub(super) memory_bytes: u64,
    /// All GPUs that the task's device cgroup allows; `None` if peer-to-peer access is not needed.
    pub(super) accessible_gpus: Option<Vec<String>>,
    pub(super) interfaces: BTreeMap<IpAddr, String>,
    pub(super) nccl_interface: Option<String>,
}

impl TaskResources {
    /// `env` is what the job's spec adds to the environment of workers.
    pub(super) fn measure(launch: &LaunchConfig, env: &BTreeMap<String, String>) -> Self {
        let setting = |name: &str| env.get(name).cloned().or_else(|| nccl::setting(name));
        let uses_p2p = launch.gpus && setting("NCCL_P2P_DISABLE").as_deref() != Some("1");
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let affinity = status.lines().find(|line| line.starts_with("Cpus_allowed"));
        let mut interfaces = if_addrs::get_if_addrs().unwrap_or_default();
        interfaces.retain(|interface| interface.is_oper_up() && !interface.is_link_local());
        interfaces.truncate(MAX_ADDRESSES);
        Self {
            cpus: convoy_process::available_cpus(),
            affinity: affinity.map(str::to_owned),
            memory_bytes: convoy_process::memory_limit_bytes(),
            accessible_gpus: uses_p2p.then(gpus::accessible).flatten(),
            interfaces: BTreeMap::from_iter(
                interfaces
                    .into_iter()
                    .map(|interface| (interface.ip(), interface.name)),
            ),
            nccl_interface: setting(nccl::INTERFACE).filter(|_| launch.gpus),
        }
    }
}
