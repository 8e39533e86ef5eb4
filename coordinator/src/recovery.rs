//! Disaster recovery (`convoy-coordinator --recover-from`): creates a new single-coordinator
//! cluster from a backup or from a surviving coordinator's data folder.
//!
//! The new cluster has a new name, which keeps old coordinators out of its Raft group. It also has
//! a higher epoch (a counter of recoveries), so agents and workers that have seen it no longer obey
//! old coordinators.
//!
//! **Invariant:** the source stays usable, and no folder that holds a log is written to.

mod run;

use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, ensure};
use convoy_access::tls::{Authority, fingerprint_in};
use convoy_common::config::CoordinatorConfig;
use convoy_consensus::{BootstrapVoter, SurvivorLog};
use convoy_journal::{Identity, JournalLimits, RealDisk, Snapshots};
use convoy_state_machine::{Cluster, codec};

use crate::backup::Backup;
use crate::config::{EMBEDDED_CLUSTER, replica_limits};
use crate::migrations::StoredNetworks;
use crate::random::random_u64;

pub use run::{archive_runs, continue_run};

/// File in a recovered data folder that holds the new cluster name, to detect a start under the old
/// one.
const NAME_FILE: &str = "cluster-name";

/// Separates the old cluster name from the eight random hex digits in the new name.
const NAME_INFIX: &str = "-recovered-";

/// How much of the old name fits into a cluster name of at most 64 bytes.
const MAX_STEM_BYTES: usize = 64 - NAME_INFIX.len() - 8;

/// The result of a successful recovery.
#[derive(Debug)]
pub struct Recovered {
    /// The new cluster name, to be set as `cluster` in the configuration.
    pub name: String,
    pub cluster: Cluster,
}

/// Fills the empty `data_dir` of `config` from `source`, a backup file or the data folder of a
/// coordinator that is stopped.
///
/// # Errors
/// If the source is damaged or in use, or `data_dir` holds data or can't be written to.
pub fn recover(config: &CoordinatorConfig, source: &Path) -> anyhow::Result<Recovered> {
    let (target, limits) = (&config.data_dir, replica_limits().journal);
    check_empty(target)?;
    let loaded = match source.is_dir() {
        true => read_survivor(source, limits).map(|cluster| (cluster, None)),
        false => Backup::read(source).map(|backup| (backup.cluster, backup.authority)),
    };
    let (mut cluster, authority) =
        loaded.with_context(|| format!("cannot recover from {}", source.display()))?;
    if let Some(authority) = authority {
        restore_authority(config, &authority)?;
    }
    let recovery = cluster.recover(unix_ms());
    let renamed = CoordinatorConfig {
        cluster: new_name(&config.cluster, random_u64()),
        ..config.clone()
    };
    let bootstrap_voter = BootstrapVoter {
        identity: Identity {
            cluster: renamed.cluster_id(),
            replica: config.id,
        },
        term: recovery.first_term,
        storage_id: random_u64(),
    };
    let disk = Arc::new(RealDisk::open(target)?);
    // Check again, now that the folder is locked.
    check_empty(target)?;
    let name = renamed.cluster;
    let copied = StoredNetworks::new(source).copy_to(target);
    let result = copied.and_then(|()| {
        convoy_files::replace(&target.join(NAME_FILE), |file| writeln!(file, "{name}"))?;
        bootstrap_voter.create(Arc::clone(&disk), limits, |writer| {
            anyhow::Ok(codec::write_snapshot(&cluster, writer)?)
        })
    });
    if result.is_err() {
        remove_partial_files(target);
    }
    result.with_context(|| format!("cannot write to {}", target.display()))?;
    Ok(Recovered { name, cluster })
}

/// Checks at startup that a recovered data folder is opened under its new cluster name.
///
/// # Errors
/// If the configuration has a different name.
pub fn check_name(config: &CoordinatorConfig) -> anyhow::Result<()> {
    // Whatever else is wrong with the folder is reported when its log is opened.
    let name = fs::read_to_string(config.data_dir.join(NAME_FILE)).unwrap_or_default();
    let (name, configured) = (name.trim(), &config.cluster);
    ensure!(
        name.is_empty() || name == configured,
        "{} was recovered as a new cluster, but the configuration still has the old cluster name \
         {configured:?}; set cluster = {name:?}",
        config.data_dir.display()
    );
    Ok(())
}

pub(crate) fn unix_ms() -> u64 {
    let since_epoch = std::time::UNIX_EPOCH.elapsed();
    since_epoch.map_or(0, crate::config::ms)
}

fn new_name(old: &str, random: u64) -> String {
    let stem = old.rsplit_once(NAME_INFIX).map_or(old, |(stem, _)| stem);
    // The precision cuts the stem to its limit, and the top 32 bits give eight hex digits.
    format!("{stem:.MAX_STEM_BYTES$}{NAME_INFIX}{:08x}", random >> 32)
}

/// The files of a folder that hold data: the lock file and subfolders do not count.
pub(crate) fn data_files(folder: &Path) -> io::Result<Vec<fs::DirEntry>> {
    let mut entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        entries => entries?.collect::<io::Result<Vec<_>>>()?,
    };
    entries.retain(|entry| {
        !entry.path().is_dir() && !entry.file_name().as_encoded_bytes().starts_with(b".")
    });
    Ok(entries)
}

fn check_empty(target: &Path) -> anyhow::Result<()> {
    let folder = target.display();
    let files = data_files(target).with_context(|| format!("cannot read {folder}"))?;
    ensure!(
        files.is_empty(),
        "data_dir {folder} is not empty, and recovery never overwrites data. Move the folder \
         aside, for example to {folder}.old; you can then pass the moved folder to --recover-from"
    );
    Ok(())
}

/// Cleans up after a failed recovery. The folder was empty before, so every file can go.
fn remove_partial_files(target: &Path) {
    for file in data_files(target).unwrap_or_default() {
        // Errors can be ignored: a leftover file makes both the next start and the next recovery
        // fail, so it can't go unnoticed.
        let _ = fs::remove_file(file.path());
    }
}

fn restore_authority(config: &CoordinatorConfig, authority: &Authority) -> anyhow::Result<()> {
    let folder = config.credentials.as_deref().context(
        "the backup includes a certificate authority, but there is no folder to restore it to: add credentials = \"FOLDER\" to the configuration",
    )?;
    ensure!(
        fingerprint_in(folder).is_none_or(|existing| existing == authority.fingerprint()),
        "the credentials in {} don't match the backup; move that folder aside. They belong to \
         another cluster, or the certificate authority was rotated",
        folder.display()
    );
    Ok(authority.write(folder)?)
}

fn read_survivor(folder: &Path, limits: JournalLimits) -> anyhow::Result<Cluster> {
    // Check first, because opening the folder would leave a lock file in it.
    ensure!(
        !data_files(folder)?.is_empty(),
        "the folder contains no Raft log"
    );
    let disk = Arc::new(RealDisk::open(folder)?);
    let survivor = SurvivorLog::read(Arc::clone(&disk), limits)?;
    ensure!(
        survivor.identity.cluster != EMBEDDED_CLUSTER,
        "the folder belongs to `convoy run`; use `convoy run --resume` instead"
    );
    replay(&survivor, disk, Cluster::default())
}

/// Applies the log's commands to its snapshot, or to `initial` if there is none.
fn replay(
    survivor: &SurvivorLog,
    disk: Arc<RealDisk>,
    initial: Cluster,
) -> anyhow::Result<Cluster> {
    let mut cluster = match &survivor.snapshot {
        Some(meta) => codec::read_snapshot(Snapshots::open(disk)?.reader(meta)?)?,
        None => initial,
    };
    for bytes in &survivor.commands {
        let envelope = codec::decode_command(bytes)?;
        cluster.check_build(&envelope.command)?;
        // A command that is rejected here was rejected by the lost cluster too.
        let _ = cluster.apply(envelope);
    }
    Ok(cluster)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_name_fits_the_limit_and_does_not_grow_with_each_recovery() {
        let first = new_name("training", 0xabc << 32);
        assert_eq!(first, "training-recovered-00000abc");
        assert_eq!(new_name(&first, 1 << 32), "training-recovered-00000001");
        assert_eq!(new_name(&"x".repeat(64), u64::MAX).len(), 64);
    }
}
