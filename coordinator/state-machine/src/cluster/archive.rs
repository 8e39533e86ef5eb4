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
        let mut archive = Self::for_single_run(1);
        for mut run in runs {
            let holders = run.slot_holders().map(|(_, _, worker)| worker.clone());
            for worker in holders.collect::<Vec<WorkerRef>>() {
                run.mark_exited(&worker, "ended with its run".to_owned());
            }
            let mut ended_unix_ms = None;
            for (_, event) in run.events.after(0) {
                ended_unix_ms = Some(event.unix_ms);
                archive.events.add(event.clone());
            }
            run.jobs()
                .for_each(|job| archive.add_archived(job.clone(), ended_unix_ms));
        }
        archive
    }

    fn add_archived(&mut self, mut job: Job, ended_unix_ms: Option<u64>) {
        if self.jobs.get(&job.id).is_some() {
            return;
        }
        self.newest_job += 1;
        job.number = self.newest_job;
        if !job.phase.is_over() {
            job.paused = Some(RUN_ENDED.to_owned());
            // A job that had started and was not yet paused counts as paused since its run ended.
            job.times.paused = job.times.paused.or(job.times.started.and(ended_unix_ms));
        }
        self.jobs.insert(job);
    }
}
