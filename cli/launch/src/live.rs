//! Lets commands reach a run of `convoy run` through its work folder while it is running.
//!
//! The run holds a lock on the file that contains its address. Commands use the address only while
//! that file is locked, because the port of a killed run may by now belong to another run. Each
//! command also locks a second file. An ending run waits for that lock, so that commands are not
//! cut off in the middle of their work.

use std::fs::{self, File, TryLockError};
use std::io::{BufReader, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use convoy_access::ClusterKey;
use convoy_cleanup::names::COORDINATOR_FOLDER;
use convoy_client::{Caller, Endpoints, JobsClient};
use convoy_common::ids::JobId;
use convoy_files::FileError;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

// Both are hidden, because every other file in the coordinator's folder counts as part of its log.
const ADDRESS_FILE: &str = ".address.json";
const COMMANDS_LOCK_FILE: &str = ".commands.lock";
/// The size limit of the address file, far more than the coordinators' addresses and a path need.
const MAX_ADDRESS_BYTES: u64 = 64 << 10;
/// How long an ending run waits for connected commands.
const LINGER: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Deserialize, Serialize)]
struct RunAddress {
    coordinators: String,
    /// Only the path is stored, so the key stays as private as its owner has made it.
    key_file: Option<PathBuf>,
}

/// The run's side: commands find the run until this is closed or dropped.
pub(crate) struct PublishedRun {
    address: File,
    commands: File,
    path: PathBuf,
}

impl PublishedRun {
    pub(crate) fn new(
        endpoints: &Endpoints,
        key_file: Option<PathBuf>,
        work_dir: &Path,
        job: &JobId,
    ) -> anyhow::Result<Self> {
        let text = serde_json::to_vec(&RunAddress {
            coordinators: endpoints.current_list(),
            key_file,
        })?;
        let create = |name: &str, bytes: &[u8]| {
            let path = path_of(work_dir, job, name);
            convoy_files::replace_private(&path, |file| file.write_all(bytes))?;
            // NFS grants an exclusive lock only on a file that is open for writing.
            let file = File::options().write(true).open(&path);
            file.map_err(|error| FileError::new("open", &path, error))
        };
        let run = Self {
            commands: create(COMMANDS_LOCK_FILE, &[])?,
            address: create(ADDRESS_FILE, &text)?,
            path: path_of(work_dir, job, ADDRESS_FILE),
        };
        let locked = run.address.lock();
        locked.map_err(|error| FileError::new("lock", &run.path, error))?;
        Ok(run)
    }

    /// Withdraws the address, so that new commands use the archive of ended runs instead. Then
    /// gives connected commands time to finish.
    pub(crate) async fn close(self) {
        // A leftover file is harmless once it is unlocked.
        let _ = fs::remove_file(&self.path);
        drop(self.address);
        let commands_ended = async {
            while matches!(self.commands.try_lock(), Err(TryLockError::WouldBlock)) {
                sleep(POLL_INTERVAL).await;
            }
        };
        let _ = timeout(LINGER, commands_ended).await;
        let _ = fs::remove_file(self.path.with_file_name(COMMANDS_LOCK_FILE));
    }
}

/// A command's side: a client of a run. An ending run waits a few seconds for this to be dropped.
pub struct LiveRun {
    pub jobs: JobsClient,
    _lock: File,
}

impl LiveRun {
    /// `None` unless the run is running, and belongs to this user.
    pub fn connect(work_dir: &Path, job: &JobId) -> anyhow::Result<Option<Self>> {
        // Take the lock first: if the run is still found afterwards, it will wait for this command.
        let lock = File::open(path_of(work_dir, job, COMMANDS_LOCK_FILE)).ok();
        let lock = lock.filter(|lock| lock.try_lock_shared().is_ok());
        let Some((lock, file)) = lock.zip(open_address(work_dir, job)) else {
            return Ok(None);
        };
        let address: RunAddress = serde_json::from_reader(BufReader::new(
            file.take(MAX_ADDRESS_BYTES),
        ))
        .with_context(|| {
            format!(
                "cannot connect to run {job}, because the file that stores its address is damaged"
            )
        })?;
        let key = address.key_file.as_deref().map(ClusterKey::read);
        let endpoints: Endpoints = address.coordinators.parse()?;
        let endpoints = endpoints.with_key(key.transpose()?).with_fail_fast();
        Ok(Some(Self {
            jobs: JobsClient::new(Caller::new(endpoints)),
            _lock: lock,
        }))
    }
}

/// Whether [`LiveRun::connect`] would find the run.
pub fn is_running(work_dir: &Path, job: &JobId) -> bool {
    open_address(work_dir, job).is_some()
}

/// Opens the address file, if a run holds its lock.
fn open_address(work_dir: &Path, job: &JobId) -> Option<File> {
    let file = File::open(path_of(work_dir, job, ADDRESS_FILE)).ok()?;
    matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)).then_some(file)
}

fn path_of(work_dir: &Path, job: &JobId, name: &str) -> PathBuf {
    let folder = work_dir.join(job.as_str()).join(COORDINATOR_FOLDER);
    folder.join(name)
}
