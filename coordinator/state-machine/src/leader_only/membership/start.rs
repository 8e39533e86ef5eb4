//! Chooses the training state that a new generation (a fixed set of workers that train together)
//! starts from: the state of the most advanced candidate worker, or a committed checkpoint.

use convoy_common::ids::{Generation, Phase, Position, Rank, StepIndex};

use super::WorkerState;
use crate::job::Job;
use crate::records::Checkpoint;

/// The parts of a job's history that decide which worker states are valid and where to roll back
/// to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistorySummary {
    /// The newest generation; 0 before the first.
    pub newest: Generation,
    /// The number that the next generation will get.
    pub next: Generation,
    /// The planned generation, which may have started without a report.
    pub planned: Option<Generation>,
    /// The newest generation that has reported work.
    pub started: Generation,
    /// The generation and step of the last rollback.
    pub last_rollback: Option<(Generation, StepIndex)>,
    /// The newest generation and its start step, if all workers left and the state was saved.
    pub vacated: Option<(Generation, StepIndex)>,
    /// The newest checkpoint that can be read.
    pub checkpoint: Option<Checkpoint>,
}

/// Where a generation starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StartPoint {
    /// The generation whose state it continues; 0 for the first.
    pub parent: Generation,
    /// The parent's start step, if only its members know it.
    pub parent_start: Option<StepIndex>,
    /// Completed steps.
    pub step: StepIndex,
    /// The phase to run first.
    pub phase: Phase,
    /// `None` if all members already hold the state.
    pub source: Option<HandoverSource>,
}

/// Which member sends the training state to the others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HandoverSource {
    /// The member that holds or restores the state.
    pub rank: Rank,
    /// The ranks that receive the state, in ascending order.
    pub receivers: Vec<Rank>,
    /// The checkpoint that the source reads first.
    pub restore: Option<Checkpoint>,
}

/// A rollback that must be committed before a generation can form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rollback {
    /// The checkpoint's step; `None` for step 0.
    pub checkpoint: Option<StepIndex>,
    pub reason: String,
}

impl HandoverSource {
    /// Whether the state must first be read from a checkpoint.
    pub(super) fn restores(&self) -> bool {
        self.restore.is_some()
    }
}

impl HistorySummary {
    #[must_use]
    pub fn from_job(job: &Job) -> Self {
        let last_rollback = job.last_rollback();
        Self {
            newest: job.current_generation(),
            next: job.next_generation(),
            planned: job.planned.as_ref().map(|planned| planned.number),
            started: job
                .newest_started()
                .map_or(Generation(0), |newest| newest.number),
            last_rollback: last_rollback.map(|rollback| (rollback.number, rollback.start)),
            vacated: job
                .newest_generation()
                .filter(|_| job.is_vacant() && job.is_saved())
                .map(|vacated| (vacated.number, vacated.start)),
            checkpoint: job.restorable_checkpoint(None).cloned(),
        }
    }

    /// Chooses the start point for these members, or returns the rollback that is needed first.
    pub(crate) fn start(
        &self,
        worker_states: &[(Rank, &WorkerState)],
    ) -> Result<StartPoint, Rollback> {
        let valid = worker_states
            .iter()
            .filter(|(_, worker_state)| self.is_valid(worker_state.position));
        let furthest = valid.map(|(_, worker_state)| worker_state.position).max();
        match furthest {
            Some(position) if !self.is_behind_checkpoint(position) => {
                Ok(self.start_from_workers(position, worker_states))
            }
            Some(_) | None => self.start_from_checkpoint(worker_states),
        }
    }

    /// Whether a worker's state descends from the last rollback. A worker that was never a member
    /// holds the initial state, which is valid only before the first generation or right after a
    /// rollback to step 0.
    fn is_valid(&self, position: Position) -> bool {
        let never_member = position.generation == Generation(0);
        match self.last_rollback {
            None => !never_member || self.newest == Generation(0),
            // `rollback` is the step that the job went back to.
            Some((_, rollback)) if never_member => {
                rollback == StepIndex(0) && self.just_rolled_back()
            }
            Some((generation, _)) => position.generation >= generation,
        }
    }

    /// Whether no generation was committed since the last rollback.
    fn just_rolled_back(&self) -> bool {
        self.last_rollback
            .is_some_and(|(generation, _)| generation == self.newest)
    }

    /// Whether the checkpoint is ahead of `position`, meaning that the workers that wrote it are
    /// gone.
    fn is_behind_checkpoint(&self, position: Position) -> bool {
        self.checkpoint
            .as_ref()
            .is_some_and(|checkpoint| checkpoint.id() > (position.generation, position.step))
    }

    /// Continues from `position`. The first worker that holds it sends the state to those without.
    fn start_from_workers(
        &self,
        position: Position,
        worker_states: &[(Rank, &WorkerState)],
    ) -> StartPoint {
        let (holders, others): (Vec<_>, Vec<_>) = worker_states
            .iter()
            .partition(|(_, worker_state)| worker_state.position == position);
        let receivers: Vec<Rank> = others.iter().map(|(rank, _)| *rank).collect();
        let source = holders.first().filter(|_| !receivers.is_empty());
        // A worker that was never a member continues from the rollback to step 0, if there was one.
        let parent = match position.generation {
            Generation(0) => self
                .last_rollback
                .map_or(Generation(0), |(generation, _)| generation),
            generation => generation,
        };
        // The start step of a planned generation is known only to the workers that switched to it.
        let planned_member = holders.first().filter(|_| self.planned == Some(parent));
        StartPoint {
            parent,
            parent_start: planned_member.map(|(_, worker_state)| worker_state.generation_start),
            step: position.step,
            phase: position.phase,
            source: source.map(|(rank, _)| HandoverSource {
                rank: *rank,
                receivers,
                restore: None,
            }),
        }
    }

    /// Used when no worker holds the state. The checkpoint can be restored directly if the job has
    /// just rolled back to it, or if all workers left at its step. Otherwise work is lost, and a
    /// rollback must be committed first.
    fn start_from_checkpoint(
        &self,
        worker_states: &[(Rank, &WorkerState)],
    ) -> Result<StartPoint, Rollback> {
        let restore_point = self.last_rollback.filter(|_| self.just_rolled_back());
        let restore_point = restore_point.or(self.vacated);
        let checkpoint = self.checkpoint.as_ref();
        if let (Some((parent, step)), Some(checkpoint)) = (restore_point, checkpoint)
            && checkpoint.key.step == step
        {
            let mut ranks = worker_states.iter().map(|(rank, _)| *rank);
            let source = ranks.next().map(|rank| HandoverSource {
                rank,
                receivers: ranks.collect(),
                restore: Some(checkpoint.clone()),
            });
            return Ok(StartPoint {
                parent,
                parent_start: None,
                step,
                phase: Phase::Train,
                source,
            });
        }
        let checkpoint = checkpoint.map(|checkpoint| checkpoint.key.step);
        let from = match checkpoint {
            Some(step) => format!("the checkpoint of step {step}"),
            None => "step 0, because there is no checkpoint yet".to_owned(),
        };
        let reason = format!(
            "no remaining worker has the latest training state (generation {}); the job \
             continues from {from}",
            self.started
        );
        Err(Rollback { checkpoint, reason })
    }
}
