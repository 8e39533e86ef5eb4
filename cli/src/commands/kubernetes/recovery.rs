//! Delivers a backup to the first coordinator's pod. A backup may be too large for a Secret, and
//! the image has no `tar` for `kubectl cp`, so it is read from the standard input of
//! `kubectl exec`.

use std::fs;
use std::io::{self, IsTerminal, Read};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use convoy_coordinator::backup::{Backup, MAX_BACKUP_BYTES, summarize_state};
use convoy_output::print_line;

/// A subfolder of the pod's folder that exists only while the pod accepts a backup.
const INBOX: &str = "recovery";
const BACKUP: &str = "cluster.backup";
const USAGE: &str = "run `kubectl exec -i POD -- convoy kubernetes recover < FILE`";

/// Verifies the backup on standard input, and stores it for the pod's main process.
pub(super) fn receive(dir: &Path) -> anyhow::Result<()> {
    ensure!(
        dir.join(INBOX).is_dir(),
        "this pod is not waiting for a backup. Only the first coordinator accepts one, and only \
         if coordinators.recover=true and the Secret and all coordinators' volumes are empty. \
         See the first coordinator's log, and \"On Kubernetes\" in \
         docs/how-to/back-up-and-recover.md"
    );
    let mut bytes = Vec::new();
    if !io::stdin().is_terminal() {
        io::stdin().take(MAX_BACKUP_BYTES).read_to_end(&mut bytes)?;
    }
    ensure!(!bytes.is_empty(), "no backup on standard input: {USAGE}");
    let backup = Backup::decode(&bytes).context("cannot read the backup on standard input")?;
    ensure!(
        backup.authority.is_some(),
        "this backup has no certificate authority: the Helm chart needs a backup taken with an admin's token"
    );
    convoy_files::replace_private(&dir.join(INBOX).join(BACKUP), |file| file.write_all(&bytes))?;
    print_line(format_args!(
        "received {}; follow the recovery in this pod's log",
        summarize_state(&backup.cluster)
    ));
    Ok(())
}

/// Starts accepting a backup, and fails until one has arrived.
pub(super) fn received_backup(dir: &Path) -> anyhow::Result<PathBuf> {
    convoy_files::ensure_folder(&dir.join(INBOX))?;
    let backup = dir.join(INBOX).join(BACKUP);
    ensure!(backup.exists(), "ready for the backup; to send it, {USAGE}");
    Ok(backup)
}

/// Stops accepting backups, and deletes the one that was received.
pub(super) fn close_inbox(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir.join(INBOX)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}
