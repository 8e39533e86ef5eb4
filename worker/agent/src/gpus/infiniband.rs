//! Detects InfiniBand ports that go down. A port that was never active is assumed to have no cable,
//! and is ignored.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

pub(super) const DEVICES_FOLDER: &str = "/sys/class/infiniband";

/// The ports that are active, and those that were active earlier but are down now. They are named
/// as in NCCL's settings, such as `mlx5_0:1`.
#[derive(Debug, Default)]
pub(super) struct Ports {
    active: BTreeSet<String>,
    down: BTreeSet<String>,
}

impl Ports {
    pub(super) fn record(&mut self, active: BTreeSet<String>) {
        // A port is down if it was active or down before, and is not active now.
        self.down.append(&mut self.active);
        self.down.retain(|port| !active.contains(port));
        self.active = active;
    }

    /// Forgets the ports that are down, so that they count as unused from now on.
    pub(super) fn clear_fault(&mut self) {
        self.down.clear();
    }

    pub(super) fn fault(&self) -> Option<String> {
        let ports = Vec::from_iter(self.down.iter().map(String::as_str)).join(", ");
        (!ports.is_empty()).then(|| format!("InfiniBand is down on {ports}"))
    }
}

pub(super) fn active_ports(devices_folder: &Path) -> BTreeSet<String> {
    let mut active = BTreeSet::new();
    for (device, device_folder) in entries(devices_folder) {
        for (port, folder) in entries(&device_folder.join("ports")) {
            let read = |name| fs::read_to_string(folder.join(name)).unwrap_or_default();
            // Ethernet ports are listed too, and may serve storage or be members of a bond.
            if read("link_layer").trim() == "InfiniBand" && read("state").contains("ACTIVE") {
                active.insert(format!("{device}:{port}"));
            }
        }
    }
    active
}

fn entries(folder: &Path) -> impl Iterator<Item = (String, PathBuf)> + use<> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries.map(|entry| (entry.file_name().display().to_string(), entry.path()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_is_a_fault_only_while_it_is_down_after_it_was_active() {
        let folder = tempfile::tempdir().unwrap();
        let mut ports = Ports::default();
        let mut fault_after = |device: &str, state: &str| {
            let port = folder.path().join(device).join("ports/1");
            fs::create_dir_all(&port).unwrap();
            fs::write(port.join("state"), state).unwrap();
            fs::write(port.join("link_layer"), "InfiniBand\n").unwrap();
            ports.record(active_ports(folder.path()));
            ports.fault()
        };
        assert_eq!(fault_after("mlx5_0", "1: DOWN\n"), None);
        assert_eq!(fault_after("mlx5_1", "4: ACTIVE\n"), None);
        let fault = fault_after("mlx5_1", "1: DOWN\n");
        assert_eq!(fault.unwrap(), "InfiniBand is down on mlx5_1:1");
        assert_eq!(fault_after("mlx5_1", "4: ACTIVE\n"), None);
    }
}
