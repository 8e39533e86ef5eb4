//! Merges the states of ended `convoy run` commands into one cluster without nodes, so that their
//! jobs can be inspected.

use convoy_common::ids::WorkerRef;

use super::Cluster;
use crate::job::Job;

/// The pause reason of an archived job that had not ended.
pub(crate) const RUN_ENDED: &str = "its run has ended";

impl Cluster {
    /// Merges the jobs and events of `runs` in submission order, pausing jobs that have not ended.
    /// This is not a replicated command: the caller stores the result as the first snapshot of a
    /// new log.
    #[must_use]
    pub fn archive(mut runs: Vec<Self>) -> Self {
        runs.sort_by_key(|run| run.jobs().next().map(|job| job.times.submitted));
        let first_job = 1;
        let mut archive = Self::for_single_run(first_job);
        for mut run in runs {
            // Workers that still hold a slot never reported their exit.
            let workers = run.slot_holders().map(|(_, _, worker)| worker.clone());
            for worker in workers.collect::<Vec<WorkerRef>>() {
                run.mark_exited(&worker, "it was stopped with its run".to_owned());
            }
            // A run does not record when it ended, so use the time of its last event.
            let mut ended_unix_ms = None;
            for (_, event) in run.events.after(0) {
                ended_unix_ms = Some(event.unix_ms);
                archive.events.add(event.clone());
            }
            for job in run.jobs() {
                archive.add_archived_job(job.clone(), ended_unix_ms);
            }
        }
        archive
    }

    /// Adds `job` under the next job number, unless its id is already in the archive.
    fn add_archived_job(&mut self, mut job: Job, ended_unix_ms: Option<u64>) {
        if self.jobs.get(&job.id).is_some() {
            return;
        }
        crate::migrations::typed_fields::migrate_job(&mut job);
        self.newest_job += 1;
        job.number = self.newest_job;
        if !job.phase.is_over() {
            job.paused = Some(RUN_ENDED.to_owned());
            // A job that had started and was not yet paused counts as paused since its run ended.
            if job.times.started.is_some() && job.times.paused.is_none() {
                job.times.paused = ended_unix_ms;
            }
        }
        self.jobs.insert(job);
    }
}
