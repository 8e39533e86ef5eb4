//! Members that die again and again while their job gets no further.
//!
//! New progress is a step that the job never reached before, or a newer checkpoint; either starts
//! the count anew. A generation counts once, however many members it loses. It doesn't count if it
//! began further on than the one that was lost before: survivors carry the work forward then, also
//! while they catch up after a return to a checkpoint.

use convoy_common::exit::{ExitCause, MemoryLimit};
use convoy_common::ids::{Generation, JobId, StepIndex, WorkerRef};
use serde::{Deserialize, Serialize};

use crate::job::Job;
use crate::limits::{MAX_DEATH_BYTES, MAX_DEATHS, MAX_DEATHS_OUT_OF_MEMORY};
use crate::text::cut;

/// Losses of members since a job last made new progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deaths {
    /// The most steps that the job was ever known to have completed.
    pub furthest: StepIndex,
    /// Completed steps of its newest checkpoint at the last death.
    pub checkpoint: StepIndex,
    /// The generation that lost a member last.
    pub generation: Generation,
    /// Completed steps at the beginning of that generation, or of `checkpoint` if that is later.
    pub start: StepIndex,
    /// Generations that count.
    pub count: u32,
    /// Generations that lost a member for lack of memory.
    pub out_of_memory: u32,
    /// The newest of these, and the limit that was reached in it.
    pub last_out_of_memory: Option<(Generation, MemoryLimit)>,
    /// Who died last, where and how; for people.
    pub last: String,
}

impl Job {
    /// Counts the loss of `worker`, if it is a member.
    pub(crate) fn count_death(&mut self, worker: &WorkerRef, cause: ExitCause, how: &str) {
        let is_member = self.members().any(|member| member.worker == *worker);
        let (Some(newest), Some(assigned), true) = (
            self.newest_generation(),
            self.workers.get(&worker.worker),
            is_member,
        ) else {
            return;
        };
        let (generation, start) = (newest.number, newest.start);
        let (id, node) = (worker.worker, &assigned.node);
        let how = how.lines().next().unwrap_or_default();
        let last = cut(
            format!("worker {id} on node {node}: {how}"),
            MAX_DEATH_BYTES,
        );
        let furthest = self.deaths.as_ref().map(|known| known.furthest);
        let mut deaths = self.deaths_without_progress().cloned().unwrap_or(Deaths {
            furthest: self.reached().max(furthest.unwrap_or_default()),
            checkpoint: StepIndex(0),
            generation,
            start,
            count: 1,
            out_of_memory: 0,
            last_out_of_memory: None,
            last: String::new(),
        });
        let is_carried_forward = start > deaths.start;
        if generation > deaths.generation && !is_carried_forward {
            deaths.count = deaths.count.saturating_add(1);
        }
        deaths.checkpoint = self.newest_checkpoint_step();
        (deaths.generation, deaths.start) = (generation, start.max(deaths.checkpoint));
        // Once a member ran out of memory, what becomes of the others says nothing new.
        if deaths.last_out_of_memory.map(|(known, _)| known) != Some(generation) {
            deaths.last = last;
            if let Some(limit) = cause.memory_limit().filter(|_| !is_carried_forward) {
                deaths.out_of_memory = deaths.out_of_memory.saturating_add(1);
                deaths.last_out_of_memory = Some((generation, limit));
            }
        }
        self.deaths = Some(Box::new(deaths));
    }

    /// Its deaths, unless it made new progress since the last one.
    #[must_use]
    pub fn deaths_without_progress(&self) -> Option<&Deaths> {
        self.deaths.as_deref().filter(|deaths| {
            self.reached() <= deaths.furthest && self.newest_checkpoint_step() <= deaths.checkpoint
        })
    }

    fn newest_checkpoint_step(&self) -> StepIndex {
        let newest = self.checkpoint_by(None);
        newest.map_or(StepIndex(0), |newest| newest.key.step)
    }
}

impl Deaths {
    /// Why `job` fails, if it ran out of memory too often.
    #[must_use]
    pub fn memory_failure(&self, job: &Job) -> Option<String> {
        let (_, limit) = self.last_out_of_memory?;
        let (times, last) = (self.out_of_memory, &self.last);
        (times >= MAX_DEATHS_OUT_OF_MEMORY).then(|| {
            format!(
                "workers ran out of memory {times} times without new progress after step {}; the last was {last}; {}",
                self.furthest,
                memory_cure(job, limit)
            )
        })
    }

    /// Why `job` fails, if it lost members too often, for whatever cause.
    #[must_use]
    pub fn failure(&self, job: &JobId) -> Option<String> {
        let (times, last) = (self.count, &self.last);
        (times >= MAX_DEATHS).then(|| {
            format!(
                "workers were lost {times} times without new progress after step {}; the last was {last}; stop what ends them \
                 (a scheduler, or a daemon that guards memory), then resume job {job}; on nodes that don't live longer, submit it \
                 with a checkpoints.every_steps that workers reach",
                self.furthest
            )
        })
    }
}

/// What helps a job whose workers reach this limit.
fn memory_cure(job: &Job, limit: MemoryLimit) -> String {
    let more = match limit {
        MemoryLimit::Kernel => {
            "raise the memory limit of the node, container or batch job, or run fewer workers on it"
        }
        MemoryLimit::Agent => "raise worker_memory_limit_mib of the agent",
        MemoryLimit::Allocation => "free memory on the node, or raise `ulimit -v` and `ulimit -d`",
        MemoryLimit::Gpu => "end other processes on the GPU, or use one with more memory",
    };
    // A run that never trained leaves nothing to resume.
    let then = match job.generations.is_empty() {
        true => "start the job again".to_owned(),
        false => format!("resume job {}", job.id),
    };
    format!(
        "{more}, then {then}; or start it anew with training.recompute = true, a higher training.data_shards or a lower training.global_batch: `convoy validate --device-memory GB` says which keys make it fit"
    )
}

/// The end of a sentence about a worker that ended so: the cure, if it ran out of memory.
pub(crate) fn cure_suffix(job: &Job, cause: ExitCause) -> String {
    let cure = cause.memory_limit().map(|limit| memory_cure(job, limit));
    cure.map_or_else(String::new, |cure| format!("; {cure}"))
}
