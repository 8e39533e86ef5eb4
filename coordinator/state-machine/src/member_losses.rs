//! Detects crash loops: jobs whose workers keep failing while training makes no progress.
//!
//! A *member loss* is the crash or eviction of a worker that was training; it has nothing to do
//! with the training loss. After each one the remaining workers form a new *generation*. A job
//! fails once too many generations have lost a member. They are counted by these rules:
//!
//! 1. Several losses in one generation count once.
//! 2. A generation is not counted if it started at a later step than the last one that lost a
//!    member: the job is advancing, if only to catch up after a rollback.
//! 3. The count starts over when the job reaches a new step or saves a newer checkpoint.
//!
//! For example, if generations 4, 5 and 6 all start at step 100 and lose a member, the count is 3.

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::exit::{ExitCause, MemoryLimit};
use convoy_common::ids::{Generation, JobId, StepIndex, WorkerRef};
use convoy_common::spec::JobSpec;
use serde::{Deserialize, Serialize};

use crate::job::Job;
use crate::limits::{MAX_LOSS_DESCRIPTION_BYTES, MAX_MEMBER_LOSSES, MAX_OUT_OF_MEMORY_LOSSES};
use crate::text::{first_line, truncate_text};

/// The member losses since a job last made progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberLosses {
    /// The highest step that the job is known to have reached.
    pub furthest: StepIndex,
    /// The step of the newest checkpoint at the last loss.
    pub checkpoint: StepIndex,
    /// The generation that lost a member last.
    pub generation: Generation,
    /// The start step of that generation, or `checkpoint` if that is later. A generation that
    /// starts after this step has advanced (rule 2).
    pub start: StepIndex,
    /// The number of generations that count towards [`MAX_MEMBER_LOSSES`].
    pub count: u32,
    /// The number of generations in which a member ran out of memory.
    pub out_of_memory: u32,
    /// The newest such generation, and the limit that was reached.
    pub last_out_of_memory: Option<(Generation, MemoryLimit)>,
    /// Describes the last loss for users.
    pub last: String,
}

impl Job {
    /// Counts the loss of `worker`, if it is a member.
    pub(crate) fn count_member_loss(
        &mut self,
        worker: &WorkerRef,
        cause: ExitCause,
        description: &str,
    ) {
        if !self.is_member(worker) {
            return;
        }
        let (Some(newest), Some(assigned)) =
            (self.newest_generation(), self.workers.get(&worker.worker))
        else {
            return;
        };
        let (generation, start) = (newest.number, newest.start);
        let (id, node) = (worker.worker, &assigned.node);
        let description = first_line(description);
        let summary = truncate_text(
            format!("worker {id} on node {node}: {description}"),
            MAX_LOSS_DESCRIPTION_BYTES,
        );
        // Rule 3: continue the current count, or start a new one if the job made progress.
        let previous_furthest = self
            .member_losses
            .as_ref()
            .map(|previous| previous.furthest);
        let mut losses = self
            .losses_without_progress()
            .cloned()
            .unwrap_or(MemberLosses {
                furthest: self.reached().max(previous_furthest.unwrap_or_default()),
                checkpoint: StepIndex(0),
                generation,
                start,
                count: 1,
                out_of_memory: 0,
                last_out_of_memory: None,
                last: String::new(),
            });
        // Rules 1 and 2.
        let has_advanced = start > losses.start;
        let is_new_generation = generation > losses.generation;
        if is_new_generation && !has_advanced {
            losses.count = losses.count.saturating_add(1);
        }
        losses.checkpoint = self.newest_checkpoint_step();
        losses.generation = generation;
        losses.start = start.max(losses.checkpoint);
        // Out-of-memory exits have their own count, by the same rules. Such an exit also stays the
        // reported cause if more members of its generation are lost.
        let out_of_memory_generation = losses.last_out_of_memory.map(|(previous, _)| previous);
        if out_of_memory_generation != Some(generation) {
            losses.last = summary;
            if !has_advanced && let Some(limit) = cause.memory_limit() {
                losses.out_of_memory = losses.out_of_memory.saturating_add(1);
                losses.last_out_of_memory = Some((generation, limit));
            }
        }
        self.member_losses = Some(Box::new(losses));
    }

    /// The recorded losses, unless the job has made progress since the last one.
    #[must_use]
    pub fn losses_without_progress(&self) -> Option<&MemberLosses> {
        self.member_losses.as_deref().filter(|losses| {
            self.reached() <= losses.furthest && self.newest_checkpoint_step() <= losses.checkpoint
        })
    }

    fn newest_checkpoint_step(&self) -> StepIndex {
        let newest = self.restorable_checkpoint(None);
        newest.map_or(StepIndex(0), |newest| newest.key.step)
    }
}

impl MemberLosses {
    /// Why `job` fails, if it ran out of memory too often.
    #[must_use]
    pub fn memory_failure(&self, job: &Job) -> Option<Diagnostic> {
        let (_, limit) = self.last_out_of_memory?;
        let (times, last) = (self.out_of_memory, &self.last);
        (times >= MAX_OUT_OF_MEMORY_LOSSES).then(|| {
            let headline = format!(
                "workers ran out of memory {times} times without new progress after step {}, most \
                 recently {last}",
                self.furthest
            );
            let hints = memory_hints(job, ExitCause::OutOfMemory(limit));
            Diagnostic::error(Code::OUT_OF_MEMORY, headline).hints(hints)
        })
    }

    /// Why `job` fails, if it lost members too often, for whatever cause.
    #[must_use]
    pub fn failure(&self, job: &JobId) -> Option<Diagnostic> {
        let (times, last) = (self.count, &self.last);
        (times >= MAX_MEMBER_LOSSES).then(|| {
            let headline = format!(
                "workers were lost {times} times without new progress after step {}, most recently \
                 {last}",
                self.furthest
            );
            Diagnostic::error(Code::NODE_LOST, headline)
                .hint(format!(
                    "stop whatever is killing them, such as a scheduler or an out-of-memory \
                     daemon, then resume job {job}"
                ))
                .hint(
                    "if the nodes are short-lived, resubmit the job with a lower \
                     checkpoints.every_steps",
                )
        })
    }
}

/// Advice for a job whose worker ran out of memory. Empty for other causes.
pub(crate) fn memory_hints(job: &Job, cause: ExitCause) -> Vec<String> {
    let Some(limit) = cause.memory_limit() else {
        return Vec::new();
    };
    let remedy = match limit {
        MemoryLimit::Kernel => {
            "raise the memory limit of the node, container or batch job, or run fewer workers there"
        }
        MemoryLimit::Agent => "raise the agent's worker_memory_limit_mib",
        MemoryLimit::Allocation => "free memory on the node, or raise `ulimit -v` and `ulimit -d`",
        MemoryLimit::Gpu => "stop other processes on the GPU, or use a GPU with more memory",
    };
    // A job that never trained has nothing to resume.
    let remedy = match job.generations.is_empty() {
        true => format!("{remedy}, then start the job again"),
        false => format!("{remedy}, then resume job {}", job.id),
    };
    // Until a job has trained, only its spec shows that it has a script.
    let spec = JobSpec::from_json(job.spec.json());
    if job.runs_script() || spec.is_ok_and(|spec| spec.python.is_some()) {
        let smaller = "or start a new job with a higher training.data_shards, or a lower \
                       training.global_batch or training.data_threads";
        return vec![remedy, smaller.to_owned()];
    }
    let smaller = "or start a new job with training.recompute = true, a higher \
                   training.data_shards or a lower training.global_batch";
    let suggestions = "`convoy validate --device-memory GB` suggests settings that fit";
    vec![remedy, smaller.to_owned(), suggestions.to_owned()]
}
