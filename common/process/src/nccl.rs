//! Reads NCCL's settings and raises the locked-memory limit, both of which child processes inherit.

use std::path::{Path, PathBuf};
use std::{env, fs};

use rustix::process::{Resource, getrlimit, setrlimit};

/// The setting that selects the network interfaces of NCCL's sockets.
pub const INTERFACE: &str = "NCCL_SOCKET_IFNAME";

/// The setting that keeps NCCL from copying directly between GPUs.
pub const P2P_DISABLE: &str = "NCCL_P2P_DISABLE";

/// The fix for an error of [`raise_locked_memory`].
pub const LOCKED_MEMORY_HINT: &str = "have an admin set LimitMEMLOCK=infinity for slurmd, the container runtime or the agent's service; until then, NCCL_IB_DISABLE=1 uses TCP";

/// RDMA pins several MiB for each channel and peer. Common default limits are 64 KiB to 64 MiB.
const MIN_LOCKED_BYTES: u64 = 1 << 30;

/// Raises the soft limit, which Slurm copies from the login node, to the hard limit. Returns a
/// status message, as `Err` if the limit is too low for the RDMA devices that NCCL would use.
pub fn raise_locked_memory() -> Result<&'static str, String> {
    let mut limit = getrlimit(Resource::Memlock);
    limit.current = limit.maximum;
    // A failure shows in the limit that is read back.
    let _ = setrlimit(Resource::Memlock, limit);
    if !Path::new("/dev/infiniband").exists() || setting("NCCL_IB_DISABLE").as_deref() == Some("1")
    {
        return Ok("RDMA is not used, so any limit of locked memory will do");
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
    let user_file = match env::var_os("NCCL_CONF_FILE").filter(|file| !file.is_empty()) {
        Some(path) => Some(PathBuf::from(path)),
        None => env::home_dir().map(|home| home.join(".nccl.conf")),
    };
    let mut files = user_file.into_iter().chain(["/etc/nccl.conf".into()]);
    let in_files = || files.find_map(|file| setting_in(&file, name));
    env::var(name).ok().or_else(in_files)
}

/// Lines are `NAME=value`, or begin with `#`.
fn setting_in(file: &Path, name: &str) -> Option<String> {
    let text = fs::read_to_string(file).ok()?;
    let mut settings = text.lines().filter_map(|line| line.split_once('='));
    settings.find_map(|(key, value)| (key == name).then(|| value.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn setting_is_read_from_a_file_unless_it_is_commented_out() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("nccl.conf");
        assert_eq!(setting_in(&file, INTERFACE), None);
        fs::write(&file, "#NCCL_SOCKET_IFNAME=eth0\nNCCL_DEBUG=WARN\n").unwrap();
        assert_eq!(setting_in(&file, INTERFACE), None);
        fs::write(&file, "NCCL_DEBUG=WARN\nNCCL_SOCKET_IFNAME==eth0\n").unwrap();
        assert_eq!(setting_in(&file, INTERFACE).unwrap(), "=eth0");
    }
}
