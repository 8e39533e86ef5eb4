//! Creates a job that continues an earlier job from its record: the spec, history and evaluations
//! that the earlier job stored in a bucket next to its checkpoints. See [`JobRecord`].

use convoy_common::ids::{Attempt, Incarnation, SlotIndex, WorkerId};
use convoy_common::scheduling::JobRequest;

use super::Cluster;
use super::generations::roll_back;
use super::jobs::new_job;
use crate::job::record::bucket_node;
use crate::job::{AssignedWorker, ExitReport, Job, JobPhase, JobRecord, WorkerProcess};
use crate::records::Checkpoint;
use crate::spec::StoredSpec;

impl Cluster {
    /// Builds a cluster that contains only the job of `record`, to be merged by
    /// [`Cluster::archive`].
    #[must_use]
    pub fn from_record(record: JobRecord, spec: StoredSpec) -> Self {
        let (id, is_finished) = (record.id.clone(), record.is_finished);
        let mut job = new_job(id, 1, spec, record.workers, JobRequest::default());
        job.inherit(record);
        if let Some(last) = job.final_checkpoint().filter(|_| is_finished) {
            job.phase = JobPhase::Finished {
                evaluation: job.evaluations.last().map(|last| last.step),
                checkpoint: last.key.step,
            };
        }
        // The job has the number 1, so the next one would get 2.
        let mut cluster = Self::for_single_run(2);
        cluster.jobs.insert(job);
        cluster
    }
}

/// Queues a new job as if it had been preempted at the newest checkpoint of `record`.
pub(super) fn continue_from(job: &mut Job, record: JobRecord) {
    let reason = format!("it continues job {} from the bucket", record.id);
    let newest = record.checkpoints.last().map(Checkpoint::id);
    job.inherit(record);
    // Fill the job with placeholder workers that have ended and released their slots, like those of
    // a preempted job.
    let released = AssignedWorker {
        incarnation: Incarnation(0),
        node: bucket_node(),
        slot: SlotIndex(0),
        process: WorkerProcess::Ended(ExitReport {
            description: reason.clone(),
            pid: 0,
            clean: true,
            last_lines: Vec::new(),
            log_path: String::new(),
            cause: None,
            rank_failure: None,
        }),
        failed_starts: 0,
        is_evicted: true,
        is_drained: true,
        released: Some(reason.clone()),
        is_slow: false,
        has_lost_node: false,
        is_stopped_with_run: false,
        interrupted_starts: 0,
        restart_reason: None,
    };
    job.workers = (0..job.max_workers)
        .map(|id| (WorkerId(id), released.clone()))
        .collect();
    job.recount_released();
    // The rollback makes the job start from that checkpoint, or from step 0 if there is none.
    roll_back(job, Attempt::default(), newest.unwrap_or_default(), reason);
}
