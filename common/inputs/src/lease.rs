//! A file-based lease, for mutual exclusion where `flock` does not work across nodes (NFS with
//! `nolock`).
//!
//! The holder creates a file and keeps touching it. A suspended holder loses the lease without
//! noticing, so the integrity of objects must not depend on it.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, SystemTime};

use convoy_files::FileError;

use crate::{InputError, Progress};

const RENEWAL_PERIOD: Duration = Duration::from_secs(1);
const POLL_PERIOD: Duration = Duration::from_millis(100);
/// A lease expires after this many polls without a renewal. Unlike a timeout, a count is immune to
/// clock skew and to a stalled file server.
const EXPIRY_POLLS: u32 = 200;

/// Held until it is dropped.
#[derive(Debug)]
pub struct Lease {
    path: PathBuf,
    /// `HOST PID_NAMESPACE PID`, as in the file.
    holder: String,
    /// Dropping this stops the thread that renews the lease.
    _renewal: mpsc::Sender<()>,
}

impl Lease {
    /// Waits while another holder is alive. Its renewals count as `progress`.
    pub(crate) fn acquire(path: PathBuf, progress: &Progress) -> Result<Self, InputError> {
        let to_error = |source| FileError::new("create", &path, source);
        // Containers can share a host name without seeing each other's processes.
        let namespace = fs::read_link("/proc/self/ns/pid").unwrap_or_default();
        let system = rustix::system::uname();
        let local_prefix = format!(
            "{} {} ",
            system.nodename().to_string_lossy(),
            namespace.display()
        );
        // The lease file's modification time when last seen, and the polls since it changed.
        let (mut last_renewal, mut polls) = (None, 0);
        // Creating the file acquires the lease. The rest of the loop runs while another holder has
        // it.
        let mut file = loop {
            match File::create_new(&path) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => polls += 1,
                created => break created.map_err(to_error)?,
            }
            // Opening the file also refreshes the attributes that NFS has cached.
            let holder = fs::read_to_string(&path).unwrap_or_default();
            let renewal = path.metadata().and_then(|file| file.modified()).ok();
            // A holder on this host is known to be dead as soon as its process is gone.
            let has_exited = |pid| !Path::new("/proc").join(pid).exists();
            // A renewal restarts the wait. Otherwise break the lease if it expired or is orphaned.
            if renewal != last_renewal {
                (last_renewal, polls) = (renewal, 0);
                progress.advance(0)?;
            } else if polls > EXPIRY_POLLS
                || holder.strip_prefix(&local_prefix).is_some_and(has_exited)
            {
                remove_if_present(&path)?;
            }
            thread::sleep(POLL_PERIOD);
        };
        let holder = format!("{local_prefix}{}", std::process::id());
        // On a full disk the file stays empty; continue, so that the holder can free space.
        let _ = file.write_all(holder.as_bytes());
        // Nothing is ever sent: dropping `sender` disconnects the channel, which ends the renewals.
        let (sender, dropped) = mpsc::channel();
        let renew = move || {
            while dropped.recv_timeout(RENEWAL_PERIOD) == Err(RecvTimeoutError::Timeout) {
                let _ = file.set_modified(SystemTime::now());
            }
        };
        thread::Builder::new().spawn(renew).map_err(to_error)?;
        Ok(Self {
            path,
            holder,
            _renewal: sender,
        })
    }

    /// False once another process has taken it over. An empty file counts as ours, because
    /// `acquire` can't write the holder's name on a full disk.
    pub(crate) fn is_held(&self) -> bool {
        fs::read_to_string(&self.path).is_ok_and(|text| text.is_empty() || text == self.holder)
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if self.is_held() {
            let _ = fs::remove_file(&self.path);
        }
    }
}

pub(crate) fn remove_if_present(path: &Path) -> Result<(), FileError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(|source| FileError::new("remove", path, source)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_takeover(edit: impl Fn(&str) -> String) {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("lease");
        let acquire = || Lease::acquire(path.clone(), &Progress::default()).unwrap();
        let first = acquire();
        fs::write(&path, edit(&first.holder)).unwrap();
        drop(first);
        assert!(path.exists(), "it belongs to another process");
        drop(acquire());
        assert!(!path.exists());
    }

    #[test]
    fn lease_of_a_process_that_has_exited_is_taken_over() {
        assert_takeover(|holder| format!("{holder}0000000"));
    }

    #[test]
    #[ignore = "waits for the lease to expire"]
    fn long_lease_of_a_lost_node_is_taken_over() {
        assert_takeover(|holder| format!("other-{holder}"));
    }
}
