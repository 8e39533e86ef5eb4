//! Jobs rest and go on: those that were paused, and those that failed or were cancelled.

use convoy_common::ids::{Attempt, Generation, JobId, StepIndex, WorkerId};

use super::Cluster;
use super::generations::{check_attempt, go_back};
use crate::command::{Answer, Outcome};
use crate::job::{JobPhase, WorkerProcess};
use crate::refusal::Refusal;
use crate::text::cut_reason;
use crate::version::ClusterVersion;

/// Why workers of a job that was over do not go on with it.
const OF_BEFORE: &str = "its job had ended, and goes on with new processes";

/// Why a job that has trained is queued again: it must not bypass quotas and priorities.
const RESUMED: &str = "it was resumed";

impl Cluster {
    /// Its workers save the state and leave. A job that has none yet gets none. One that has not
    /// trained has nothing to save: it gives up its workers at once, and is placed again later.
    pub(super) fn pause_job(&mut self, id: &JobId, reason: String) -> Answer {
        if self.open_job(id)?.paused.is_some() {
            return Ok(Outcome::Unchanged);
        }
        let stops_at_once = self.version >= ClusterVersion::PORTABLE;
        let job = self.changed_job(id)?;
        job.paused = Some(cut_reason(reason));
        if stops_at_once && job.phase == JobPhase::Forming {
            job.give_up_all("the job was paused before it began to train");
            self.jobs.set_phase(id, JobPhase::Waiting);
        }
        Ok(Outcome::Done)
    }

    /// The job goes on from its newest state; where `anew` names an attempt, from its first step.
    pub(super) fn resume_job(
        &mut self,
        id: &JobId,
        anew: Option<Attempt>,
        may_move: bool,
    ) -> Answer {
        let job = self.known_job(id)?;
        let is_over = job.phase.is_over();
        if job.removed.is_some() {
            return Err(Refusal::JobRemoved { job: id.clone() });
        }
        if let JobPhase::Finished { .. } = job.phase {
            let (job, phase) = (id.clone(), job.phase.name());
            return Err(Refusal::JobOver { job, phase });
        }
        if let Some(attempt) = anew {
            let workers = job.live_workers().count();
            if workers > 0 && !is_over {
                let job = id.clone();
                return Err(Refusal::JobHasWorkers { job, workers });
            }
            check_attempt(job, attempt)?;
        } else if !is_over && job.paused.is_none() && !may_move {
            return Ok(Outcome::Unchanged);
        }
        if is_over {
            self.check_open_jobs()?;
        }
        let queues = self.version >= ClusterVersion::PORTABLE && (is_over || job.paused.is_some());
        let job = self.changed_job(id)?;
        (job.paused, job.deaths) = (None, None);
        job.barred.retain(|barred| !barred.is_temporary);
        if may_move {
            job.hardware.is_move_requested = true;
            job.barred.retain(|barred| !barred.is_for_its_kind());
        }
        if is_over {
            self.reopen(id)?;
        }
        let job = self.changed_job(id)?;
        if queues && job.phase == JobPhase::Training && job.live_workers().next().is_none() {
            job.release(|_| true, RESUMED);
        }
        if let Some(attempt) = anew.filter(|_| !job.generations.is_empty()) {
            let reason = "it was asked to begin again from its first step".to_owned();
            go_back(job, attempt, (Generation(0), StepIndex(0)), reason);
            job.skipped_generations = None;
        }
        Ok(Outcome::Done)
    }

    /// What ended the job says nothing about how it goes on.
    fn reopen(&mut self, id: &JobId) -> Result<(), Refusal> {
        let job = self.changed_job(id)?;
        (job.crashes, job.suspicion, job.times.ended) = (None, None, None);
        job.give_up_all(OF_BEFORE);
        if job.generations.is_empty() {
            // It never trained: its files may have been corrected meanwhile.
            job.inputs.clear();
        }
        let phase = match job.generations.is_empty() {
            true => JobPhase::Waiting,
            false => JobPhase::Training,
        };
        self.jobs.set_phase(id, phase);
        Ok(())
    }
}

impl crate::job::Job {
    /// Gives up every worker, through no fault of its own.
    pub(super) fn give_up_all(&mut self, reason: &str) {
        let workers: Vec<WorkerId> = self.workers.keys().copied().collect();
        for worker in workers {
            self.give_up(worker, reason.to_owned());
            if let Some(known) = self.workers.get_mut(&worker) {
                known.failed_starts = 0;
            }
        }
    }

    /// From now on this worker is no part of the job; it holds its slot until its end is reported.
    pub(super) fn give_up(&mut self, worker: WorkerId, reason: String) {
        let live = self.workers.get_mut(&worker);
        let Some(assigned) = live.filter(|known| known.is_live()) else {
            return;
        };
        assigned.process = WorkerProcess::Evicted {
            pid: assigned.pid(),
            log_path: assigned.log_path().to_owned(),
            reason: cut_reason(reason),
        };
        assigned.is_evicted = true;
    }
}
