//! Reads the settings of NCCL, NVIDIA's library for communication between GPUs, and raises the
//! locked-memory limit for RDMA (remote direct memory access, as in InfiniBand). Child processes
//! inherit both the settings and the limit.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{env, fs};

use rustix::process::{Resource, getrlimit, setrlimit};

/// The setting that selects the network interfaces of NCCL's sockets.
pub const INTERFACE: &str = "NCCL_SOCKET_IFNAME";

/// The settings for a process that cannot open the GPUs of other workers. They disable three
/// features that need access to another worker's memory: peer-to-peer copies, NVLink multicast and
/// CUDA's shareable host memory.
pub const WITHOUT_PEER_ACCESS: [(&str, &str); 3] = [
    ("NCCL_P2P_DISABLE", "1"),
    ("NCCL_NVLS_ENABLE", "0"),
    ("NCCL_CUMEM_HOST_ENABLE", "0"),
];

/// Where NCCL looks for the topology of a virtual machine, unless `NCCL_TOPO_FILE` is set.
pub const DEFAULT_TOPOLOGY_FILE: &str = "/var/run/nvidia-topologyd/virtualTopology.xml";

/// The fix for an error of [`raise_locked_memory`].
pub const LOCKED_MEMORY_HINT: &str = "have an admin set LimitMEMLOCK=infinity for slurmd, the container runtime or the agent's service; until then, set NCCL_IB_DISABLE=1 to use TCP";

/// The lowest limit considered safe. RDMA locks several MiB per NCCL channel and peer, so the
/// common default limits of 64 KiB to 64 MiB may be too low.
const MIN_LOCKED_BYTES: u64 = 1 << 30;

/// Raises the soft locked-memory limit to the hard limit, because Slurm copies a possibly low soft
/// limit from the login node. Returns a status message, as `Err` if NCCL would use RDMA and the
/// limit is still too low.
pub fn raise_locked_memory() -> Result<&'static str, String> {
    let mut limit = getrlimit(Resource::Memlock);
    limit.current = limit.maximum;
    // Errors can be ignored, because the resulting limit is checked below.
    let _ = setrlimit(Resource::Memlock, limit);
    if !Path::new("/dev/infiniband").exists() || setting("NCCL_IB_DISABLE").as_deref() == Some("1")
    {
        return Ok("RDMA is not used, so the locked memory limit does not matter");
    }
    match getrlimit(Resource::Memlock).current {
        Some(bytes @ ..MIN_LOCKED_BYTES) => Err(format!(
            "locked memory is limited to {} KiB (`ulimit -Hl`), so RDMA may fail",
            bytes >> 10
        )),
        _ => Ok("enough memory can be locked for RDMA"),
    }
}

/// A setting from the environment, or else from the files that NCCL reads.
#[must_use]
pub fn setting(name: &str) -> Option<String> {
    env::var(name).ok().or_else(|| file_settings().remove(name))
}

/// The settings of NCCL's files. The user's file takes precedence over the system's.
#[must_use]
pub fn file_settings() -> BTreeMap<String, String> {
    let user_file = match env::var_os("NCCL_CONF_FILE").filter(|file| !file.is_empty()) {
        Some(path) => Some(PathBuf::from(path)),
        None => env::home_dir().map(|home| home.join(".nccl.conf")),
    };
    let files = user_file.into_iter().chain(["/etc/nccl.conf".into()]);
    parse_files(files.filter_map(|file| fs::read_to_string(file).ok()))
}

/// Parses `NAME=value` lines, skipping `#` comments. If a name repeats, its first value wins.
fn parse_files(texts: impl Iterator<Item = String>) -> BTreeMap<String, String> {
    let mut settings = BTreeMap::new();
    for text in texts {
        let lines = text.lines().filter(|line| !line.starts_with('#'));
        for (name, value) in lines.filter_map(|line| line.split_once('=')) {
            let entry = settings.entry(name.to_owned());
            entry.or_insert_with(|| value.to_owned());
        }
    }
    settings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_value_of_a_setting_counts_unless_it_is_commented_out() {
        let user = "#NCCL_DEBUG=INFO\nNCCL_SOCKET_IFNAME==eth0\n";
        let system = "NCCL_DEBUG=WARN\nNCCL_SOCKET_IFNAME=ib0\n";
        let settings = parse_files([user, system].map(str::to_owned).into_iter());
        assert_eq!(settings.len(), 2);
        assert_eq!(settings["NCCL_DEBUG"], "WARN");
        assert_eq!(settings[INTERFACE], "=eth0");
    }
}
