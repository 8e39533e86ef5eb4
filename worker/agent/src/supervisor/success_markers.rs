//! Records in the job's folder that a worker has succeeded. The coordinators may never learn that,
//! for example if the agent dies at that moment or the node is cut off. They then start the command
//! again, and its supervisors find that there is nothing left to do.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::PathBuf;

use convoy_cleanup::OpenFolder;

use super::Plan;

/// More than the digits of any run number. The job can write to the file too.
const MAX_MARKER_BYTES: u64 = 32;

/// Stores the number of this run as the last one in which this worker succeeded.
pub(super) fn write(plan: &Plan) -> io::Result<()> {
    let mut file = File::create(plan.job_folder.join(name(plan.worker.worker.0)))?;
    write!(file, "{}", plan.rendezvous.run)?;
    file.sync_all()
}

/// Whether this worker has succeeded in this run.
pub(crate) fn has_worker_succeeded(plan: &Plan) -> bool {
    read(plan, plan.worker.worker.0) == Some(plan.rendezvous.run)
}

/// Whether all workers have succeeded in the same run. Only those that share this folder are seen.
pub(super) fn has_job_succeeded(plan: &Plan) -> bool {
    let Some(run) = read(plan, 0) else {
        return false;
    };
    (1..plan.rendezvous.workers).all(|worker| read(plan, worker) == Some(run))
}

fn read(plan: &Plan, worker: u32) -> Option<u64> {
    let mut text = String::new();
    let folder = OpenFolder::open(&plan.job_folder).ok()?;
    let file = folder.open_file(&name(worker)).ok()?;
    file.take(MAX_MARKER_BYTES).read_to_string(&mut text).ok()?;
    // Without run numbers, the markers of different runs would look alike.
    text.parse().ok().filter(|run| *run != 0)
}

/// Files with such names don't count as outputs of the job, and are deleted with it.
fn name(worker: u32) -> PathBuf {
    format!(".succeeded-{worker}.convoy.tmp").into()
}
