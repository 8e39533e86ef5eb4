//! Saves the coordinators' addresses and the *cluster epoch* across agent restarts. The epoch rises
//! with each recovery from a backup, so the agent can reject the coordinators that were replaced.

use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};

use anyhow::Context;
use convoy_client::{CoordinatorAddress, Endpoints};
use convoy_common::ids::ClusterEpoch;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

/// The most that is read of the file. Its two lists of up to 16 addresses take less than 10 KiB.
const MAX_FILE_BYTES: u64 = 64 << 10;

/// The content of the file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct ClusterRecord {
    /// The `coordinators` setting when the file was written. If it has changed, it may refer to
    /// another cluster.
    configured: Vec<CoordinatorAddress>,
    /// The coordinators that the leader last reported.
    members: Vec<CoordinatorAddress>,
    epoch: ClusterEpoch,
}

impl ClusterRecord {
    fn new(endpoints: &Endpoints) -> Self {
        Self {
            configured: endpoints.addresses().to_vec(),
            members: endpoints.members(),
            epoch: endpoints.epoch(),
        }
    }
}

/// The file `coordinators-NODE.json` in the work folder, which several agents may share.
#[derive(Debug)]
pub(crate) struct ClusterFile {
    path: PathBuf,
    endpoints: Endpoints,
    stored: ClusterRecord,
    /// Whether the last write failed, so that repeated failures are logged only once.
    is_failing: bool,
}

impl ClusterFile {
    /// Loads the file, if it exists, into `endpoints`.
    ///
    /// # Errors
    /// If the file can't be read: without the epoch, the agent could follow a cluster that was
    /// replaced.
    pub(crate) fn load(work_dir: &Path, node: &str, endpoints: &Endpoints) -> anyhow::Result<Self> {
        let path = work_dir.join(format!("coordinators-{node}.json"));
        let record = read(&path).with_context(|| {
            let path = path.display();
            format!("cannot read the saved coordinator addresses in {path}. Make sure that no old, replaced coordinator can start again, then delete this file. Cause")
        })?;
        if let Some(record) = record {
            endpoints.raise_epoch(record.epoch);
            // Ignore the saved members if the agent has since been pointed at other coordinators.
            if record.configured == endpoints.addresses() {
                endpoints.set_members(record.members);
            }
        }
        Ok(Self {
            path,
            endpoints: endpoints.clone(),
            stored: ClusterRecord::new(endpoints),
            is_failing: false,
        })
    }

    /// Writes what the endpoints have learned since the last call, if anything. After a failure,
    /// such as on a full disk, the next call tries again.
    pub(crate) async fn save(&mut self) {
        let current = ClusterRecord::new(&self.endpoints);
        if current == self.stored {
            return;
        }
        let (path, content) = (self.path.clone(), current.clone());
        let written = spawn_blocking(move || {
            convoy_files::replace(&path, |file| {
                Ok(serde_json::to_writer_pretty(file, &content)?)
            })
        });
        let result = async { anyhow::Ok(written.await??) }.await;
        match result {
            Ok(()) => {
                self.stored = current;
                self.is_failing = false;
            }
            Err(_) if self.is_failing => {}
            Err(error) => {
                tracing::warn!(%error, "cannot save the coordinators' addresses, so the agent would forget them if it restarted");
                self.is_failing = true;
            }
        }
    }
}

fn read(path: &Path) -> anyhow::Result<Option<ClusterRecord>> {
    let file = match File::open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    let mut json = Vec::new();
    file.take(MAX_FILE_BYTES).read_to_end(&mut json)?;
    Ok(Some(serde_json::from_slice(&json)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn loaded(folder: &Path, configured: &str) -> (ClusterFile, Endpoints) {
        let endpoints: Endpoints = configured.parse().unwrap();
        (
            ClusterFile::load(folder, "n1", &endpoints).unwrap(),
            endpoints,
        )
    }

    #[tokio::test]
    async fn other_configured_addresses_replace_the_members_but_not_the_epoch() {
        let folder = tempfile::tempdir().unwrap();
        let (mut file, endpoints) = loaded(folder.path(), "http://a:1");
        endpoints.set_members(["http://b:1".parse().unwrap()]);
        endpoints.raise_epoch(ClusterEpoch(7));
        file.save().await;
        let (_, same) = loaded(folder.path(), "http://a:1");
        assert_eq!(same.current_list(), "http://b:1,http://a:1");
        let (_, other) = loaded(folder.path(), "http://c:1");
        assert_eq!(other.current_list(), "http://c:1");
        assert_eq!([same.epoch(), other.epoch()], [ClusterEpoch(7); 2]);

        std::fs::write(&file.path, "{").unwrap();
        let error = ClusterFile::load(folder.path(), "n1", &same).unwrap_err();
        assert!(error.to_string().contains("coordinators-n1.json"));
    }
}
