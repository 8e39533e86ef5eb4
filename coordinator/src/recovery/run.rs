//! Creates a new Raft log from the data of earlier `convoy run` invocations, either to resume a run
//! on other hosts or to inspect finished runs.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, bail};
use convoy_consensus::{BootstrapVoter, SurvivorError, SurvivorLog};
use convoy_journal::{Identity, JournalError, RealDisk};
use convoy_state_machine::{Cluster, codec};

use super::{data_files, replay, unix_ms};
use crate::backup::Backup;
use crate::config::{ReplicaSettings, replica_limits};
use crate::random::random_u64;

/// Initializes `replica` as the only coordinator of a cluster that resumes job `job_number`.
/// `previous_clusters` lists the data folders of each earlier cluster, newest first.
///
/// Returns false, and writes nothing, if the job never started training.
///
/// # Errors
/// If a cluster still uses its folders, all logs of a cluster are corrupt, or I/O fails.
pub fn continue_run(
    previous_clusters: &[Vec<PathBuf>],
    job_number: u64,
    replica: &ReplicaSettings,
) -> anyhow::Result<bool> {
    let mut states = previous_clusters
        .iter()
        .map(|folders| newest_state(folders, job_number));
    // The newest cluster that has a log. An error stops the search.
    let newest = states.find_map(Result::transpose).transpose()?;
    let has_trained = |cluster: &Cluster| cluster.jobs().any(|job| !job.generations.is_empty());
    let Some(mut cluster) = newest.filter(has_trained) else {
        return Ok(false);
    };
    let term = cluster.recover(unix_ms()).first_term;
    create_log(&cluster, term, replica)?;
    Ok(true)
}

/// Initializes `replica` as the only coordinator of a cluster with the jobs of `runs`; see
/// [`Cluster::archive`].
///
/// # Errors
/// If the log cannot be written.
pub fn archive_runs(runs: Vec<Backup>, replica: &ReplicaSettings) -> anyhow::Result<()> {
    let cluster = Cluster::archive(runs.into_iter().map(|run| run.cluster).collect());
    // The new log begins in a term above that of every attempt that the jobs have recorded.
    let terms = cluster.jobs().map(|job| job.newest_attempt().term);
    create_log(
        &cluster,
        terms.max().unwrap_or(0).saturating_add(1),
        replica,
    )
}

fn create_log(cluster: &Cluster, term: u64, replica: &ReplicaSettings) -> anyhow::Result<()> {
    let bootstrap_voter = BootstrapVoter {
        identity: Identity {
            cluster: replica.cluster,
            replica: replica.id.0,
        },
        term,
        storage_id: random_u64(),
    };
    let disk = Arc::new(RealDisk::open(&replica.data_dir)?);
    let result = bootstrap_voter.create(disk, replica.limits.journal, |writer| {
        anyhow::Ok(codec::write_snapshot(cluster, writer)?)
    });
    result.with_context(|| format!("cannot write to {}", replica.data_dir.display()))
}

/// Replays the most advanced readable log in `folders`. Returns `None` if there is no log, as when
/// the cluster stopped during startup.
fn newest_state(folders: &[PathBuf], job_number: u64) -> anyhow::Result<Option<Cluster>> {
    let (mut logs, mut last_error) = (Vec::new(), None);
    let mut locked = Vec::new();
    for folder in folders {
        if data_files(folder)?.is_empty() {
            continue;
        }
        let disk = match RealDisk::open(folder) {
            Err(JournalError::Locked { .. }) => {
                locked.push(folder);
                continue;
            }
            opened => Arc::new(opened?),
        };
        match SurvivorLog::read(Arc::clone(&disk), replica_limits().journal) {
            Ok(survivor) => logs.push((survivor, disk, folder)),
            Err(SurvivorError::Empty) => {}
            Err(error) => last_error = Some((anyhow::Error::from(error), folder)),
        }
    }
    // A file server keeps a dead host's lock for a while. So tolerate locked folders if they are a
    // minority, because a minority of coordinators cannot be running a cluster.
    let is_locked_minority = locked.len() < logs.len();
    if !is_locked_minority && let Some(folder) = locked.first() {
        bail!(
            "{} is locked by another `convoy run` that is training this job; stop that run, or \
             wait for it to finish. If it crashed, a network file system may keep the lock for a \
             few minutes",
            folder.display()
        );
    }
    // Try the most advanced log first, and fall back to the next one if it can't be replayed.
    logs.sort_by_key(|(survivor, ..)| survivor.end);
    while let Some((survivor, disk, folder)) = logs.pop() {
        match replay(&survivor, disk, Cluster::for_single_run(job_number)) {
            Ok(cluster) => return Ok(Some(cluster)),
            Err(error) => last_error = Some((error, folder)),
        }
    }
    match last_error {
        Some((error, folder)) => Err(error.context(format!("cannot read {}", folder.display()))),
        None => Ok(None),
    }
}
