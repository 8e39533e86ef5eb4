//! Saves the faults of GPUs across restarts of the agent, because the NVIDIA driver reports each
//! error (*Xid*) only once. A reboot resets the GPUs, so faults from an earlier boot are ignored.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::hardware_faults::HardwareFault;

const FILE_NAME: &str = ".gpu-faults.json";
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// The fault of each GPU, by its UUID.
pub(super) type Faults = BTreeMap<String, HardwareFault>;

#[derive(Debug)]
pub(super) struct FaultFile {
    path: PathBuf,
    boot_id: String,
}

#[derive(Serialize, Deserialize)]
struct Content {
    boot_id: String,
    faults: Faults,
}

impl FaultFile {
    pub(super) fn new(work_dir: &Path) -> Self {
        Self {
            path: work_dir.join(FILE_NAME),
            boot_id: fs::read_to_string(BOOT_ID).unwrap_or_default(),
        }
    }

    pub(super) fn load(&self) -> Faults {
        let bytes = fs::read(&self.path).unwrap_or_default();
        let content = serde_json::from_slice::<Content>(&bytes).ok();
        let content = content.filter(|content| content.boot_id == self.boot_id);
        content.map(|content| content.faults).unwrap_or_default()
    }

    /// Writes the faults to the file, and only logs a failure. Blocks on the file system.
    pub(super) fn save(&self, faults: Faults) {
        let boot_id = self.boot_id.clone();
        let content = Content { boot_id, faults };
        let saved = convoy_files::replace(&self.path, |file| {
            Ok(serde_json::to_writer(file, &content)?)
        });
        if let Err(error) = saved {
            tracing::warn!(%error, "cannot save the GPU faults, so a restart of the agent would return faulty GPUs to service");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_outlast_the_agent_but_not_a_reboot() {
        let folder = tempfile::tempdir().unwrap();
        let faults = Faults::from([("GPU-1".to_owned(), HardwareFault::from_xid(48).unwrap())]);
        FaultFile::new(folder.path()).save(faults.clone());
        let mut restarted = FaultFile::new(folder.path());
        assert_eq!(restarted.load(), faults);
        restarted.boot_id = "another".to_owned();
        assert_eq!(restarted.load(), Faults::new());
    }
}
