//! A small private tmpfs that chaos scenarios can fill without affecting the machine. Needs root.
//!
//! **Invariant:** the mount never outlives this process: it exists only in the mount namespace of a
//! child process.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Context;

use crate::child_process::ChildProcess;
use crate::polling::eventually;

const START_TIMEOUT: Duration = Duration::from_secs(30);

/// Mounts a tmpfs of $2 MiB at $1, creates a marker file, and sleeps to keep the namespace alive.
const MOUNT_SCRIPT: &str =
    "mount -t tmpfs -o size=\"$2\"m tmpfs \"$1\" && touch \"$1/mounted\" && exec sleep infinity";

/// Dropping the disk discards its contents.
pub(crate) struct SmallDisk {
    holder: ChildProcess,
}

impl SmallDisk {
    /// Creates `folder` and mounts a disk of `mib` MiB there.
    ///
    /// # Errors
    /// If the required tools or privileges are missing.
    pub(crate) async fn mount(folder: &Path, mib: u32) -> anyhow::Result<Self> {
        let create = std::fs::create_dir_all(folder);
        create.with_context(|| format!("can't create {}", folder.display()))?;
        let mut command = Command::new("unshare");
        command
            // The second "sh" is the script's $0.
            .args(["--mount", "sh", "-c", MOUNT_SCRIPT, "sh"])
            .arg(folder)
            .arg(mib.to_string());
        let log = folder.with_extension("log");
        let holder = ChildProcess::start("a small disk", &command, &log)?;
        // The mount is visible from here only through the holder's root in /proc.
        let namespace_root = Path::new("/proc")
            .join(holder.pid().to_string())
            .join("root");
        let marker = namespace_root
            .join(folder.strip_prefix("/").unwrap_or(folder))
            .join("mounted");
        eventually("a small disk", START_TIMEOUT, async || {
            holder.check()?;
            Ok(marker.exists().then_some(()))
        })
        .await
        .context("filling a disk needs root, `unshare` and `nsenter`")?;
        Ok(Self { holder })
    }

    /// The process whose mount namespace contains the disk.
    pub(crate) fn holder_pid(&self) -> u32 {
        self.holder.pid()
    }
}
