//! The promises about a job, looked at whenever something could break one:
//!
//! - each sample enters each epoch of the job's history once (P1)
//! - two states at one position are equal, and without rounding they are those of an undisturbed run (P2)
//! - nothing of an evicted worker, or of an abandoned generation, enters state, checkpoints or ledger (P6)

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::ids::{Generation, Phase, Position, StepIndex, WorkerRef};
use convoy_common::ledger::Ledger;
use convoy_common::timeline::BestEvaluation;
use convoy_state_machine::job::{Job, JobPhase};
use convoy_state_machine::records::{Checkpoint, GenerationRecord};
use convoy_state_machine::{Command, CommandResult, Outcome};

use super::copies::node_number;
use super::plan::Plan;
use super::storage::Storage;
use super::toy::{State, Toy, digest};
use crate::record::{Checked, violated};

/// What was seen of the job so far.
pub(crate) struct Checks {
    toy: Toy,
    undisturbed: Vec<u64>,
    /// The weights after each step that a generation did.
    made: BTreeMap<(Generation, StepIndex), u64>,
    /// Who was given up on.
    evicted: BTreeSet<WorkerRef>,
    /// Generations that were committed beside the running one.
    planned: BTreeMap<Generation, Planned>,
    /// The newest that was committed.
    newest: Generation,
}

/// A generation whose members go over to it by themselves.
struct Planned {
    members: Vec<WorkerRef>,
    parent: Generation,
    /// Where the first of them began.
    start: Option<StepIndex>,
}

impl Checks {
    pub(crate) fn new(toy: Toy) -> Self {
        Self {
            undisturbed: toy.undisturbed(),
            toy,
            made: BTreeMap::new(),
            evicted: BTreeSet::new(),
            planned: BTreeMap::new(),
            newest: Generation(0),
        }
    }

    /// A member has completed a step and stands behind it.
    pub(crate) fn stepped(&mut self, position: Position, state: State) -> Checked {
        let Position {
            generation, step, ..
        } = position;
        let made = *self.made.entry((generation, step)).or_insert(state.weights);
        if made != state.weights {
            return violated(format!(
                "two members of generation {generation} differ after {step} steps"
            ));
        }
        self.as_undisturbed(step, state.weights)
    }

    /// Without rounding there is one state for each number of steps.
    fn as_undisturbed(&self, step: StepIndex, weights: u64) -> Checked {
        let expected = self.undisturbed.get(step.0 as usize);
        if !self.toy.is_fast() && expected != Some(&weights) {
            return violated(format!(
                "the state after {step} steps is not that of an undisturbed run"
            ));
        }
        Ok(())
    }

    /// A member begins to work in a committed generation, in the company of these.
    pub(crate) fn begins<'a>(
        &mut self,
        job: &Job,
        position: Position,
        state: State,
        company: impl Iterator<Item = &'a WorkerRef>,
    ) -> Checked {
        let Position {
            generation, step, ..
        } = position;
        if let Some(planned) = self.planned.get_mut(&generation) {
            let start = *planned.start.get_or_insert(step);
            if start != step || !company.eq(&planned.members) {
                return violated(format!(
                    "members of generation {generation} go over to it after {start} and {step} steps, or in other company"
                ));
            }
            let parent = planned.parent;
            let expected = match job.generation(parent) {
                Some(parent) => self.weights_in(job, parent, step),
                None => None,
            };
            if expected != Some(state.weights) {
                return violated(format!(
                    "generation {generation} does not begin with the state that generation {parent} had after {step} steps"
                ));
            }
            return self.as_undisturbed(step, state.weights);
        }
        let Some(record) = job.generation(generation) else {
            return violated(format!(
                "generation {generation} is begun and not committed"
            ));
        };
        if !company.eq(record.members.iter().map(|member| &member.worker)) {
            return violated(format!(
                "the members of generation {generation} are not those of its collective"
            ));
        }
        if step != record.start {
            return violated(format!(
                "generation {generation} is begun after {step} steps, and committed from {} on",
                record.start
            ));
        }
        let expected = self.weights_in(job, record, step);
        if expected != Some(state.weights) {
            return violated(format!(
                "generation {generation} does not begin with the state that generation {} had after {step} steps",
                record.parent
            ));
        }
        self.as_undisturbed(step, state.weights)
    }

    /// The weights that a generation had after so many steps, if it ever came there.
    fn weights_in(&self, job: &Job, record: &GenerationRecord, step: StepIndex) -> Option<u64> {
        if step != record.start {
            return self.made.get(&(record.number, step)).copied();
        }
        if record.parent == Generation(0) {
            return (step == StepIndex(0)).then_some(self.undisturbed[0]);
        }
        self.weights_in(job, job.generation(record.parent)?, step)
    }

    /// The weights after so many steps of the job's history.
    fn history(&self, job: &Job, step: StepIndex) -> Option<u64> {
        let mut record = job.newest_generation()?;
        while record.start > step {
            record = job.generation(record.parent)?;
        }
        self.weights_in(job, record, step)
    }

    /// A command was applied.
    pub(crate) fn applied(
        &mut self,
        job: &Job,
        command: &Command,
        answer: &CommandResult,
    ) -> Checked {
        let Ok(outcome) = answer else {
            return Ok(());
        };
        // Of one that had ended before, all was said while it counted.
        if let (Command::EvictWorker { worker, .. }, Outcome::Done) = (command, outcome) {
            self.evicted.insert(worker.clone());
        }
        if let Outcome::Formed(number) | Outcome::Planned(number) = outcome {
            if *number <= self.newest {
                return violated(format!(
                    "generation {number} is committed after generation {}",
                    self.newest
                ));
            }
            self.newest = *number;
        }
        if let (Command::PlanGeneration(formation), Outcome::Planned(number)) = (command, outcome) {
            let members = formation.members.iter().map(|member| member.worker.clone());
            let planned = Planned {
                members: members.collect(),
                parent: formation.current,
                start: None,
            };
            self.planned.insert(*number, planned);
        }
        if let Some(worker) = speaker(command).filter(|worker| self.evicted.contains(worker))
            && *outcome != Outcome::Unchanged
        {
            return violated(format!("the word of {worker} counted, who was evicted"));
        }
        self.check_starts(job)?;
        self.check_records(job)
    }

    /// A planned generation begins in the state where its members went over.
    fn check_starts(&self, job: &Job) -> Checked {
        for (number, planned) in &self.planned {
            let record = job.generation(*number);
            if let (Some(record), Some(start)) = (record, planned.start)
                && record.start != start
            {
                return violated(format!(
                    "generation {number} is recorded from {} steps on, and was begun after {start}",
                    record.start
                ));
            }
        }
        Ok(())
    }

    /// All that is recorded is true of the job's history.
    fn check_records(&self, job: &Job) -> Checked {
        for evaluation in &job.evaluations {
            let weights = self.history(job, evaluation.step);
            if weights.map(Toy::correct) != Some(evaluation.correct) {
                return violated(format!(
                    "the evaluation of step {} is not that of the job's history",
                    evaluation.step
                ));
            }
        }
        for checkpoint in &job.checkpoints {
            let weights = self.history(job, checkpoint.key.step);
            if weights.map(digest::<32>).as_ref().map(<[u8; 32]>::as_slice)
                != Some(&checkpoint.weights_sha256.0)
            {
                return violated(format!(
                    "the checkpoint of step {} is not that of the job's history",
                    checkpoint.key.step
                ));
            }
        }
        Ok(())
    }

    /// Every slice of a committed checkpoint is there, as it was reported, on each node that keeps it.
    pub(crate) fn stored(job: &Job, storage: &Storage) -> Checked {
        for checkpoint in &job.checkpoints {
            for slice in &checkpoint.slices {
                let is_missing = |node: &u64| {
                    !storage.holds(*node, &slice.file, &slice.blake3.0)
                        && !storage.wiped.contains(&(*node, slice.file.clone()))
                };
                if let Some(node) = holders(checkpoint).find(is_missing) {
                    return violated(format!(
                        "slice {} of a committed checkpoint is gone from node {node}, or another",
                        slice.file
                    ));
                }
            }
        }
        Ok(())
    }

    /// The job is finished.
    pub(crate) fn finished(&self, job: &Job, plan: &Plan) -> Checked {
        let JobPhase::Finished { checkpoint, .. } = job.phase else {
            let why = convoy_state_machine::actions::describe_outcome(job);
            return violated(format!("the job is {}: {why}", job.phase));
        };
        let course = self.toy.course;
        let mut best = BestEvaluation::default();
        let mut evaluations = job.evaluations.iter();
        let last = evaluations.find(|evaluation| {
            best.record(evaluation.correct);
            course.phase_after_evaluation(evaluation.step, best) == Phase::Finish
        });
        if last.map(|last| last.step) != Some(checkpoint) || evaluations.next().is_some() {
            return violated(format!("the job is finished after {checkpoint} steps"));
        }
        let told = job.ledger();
        let ledger = Ledger {
            fork: None,
            samples: told.samples,
            is_resampled: false,
            may_end_early: plan.patience.is_some(),
            global_batch: plan.global_batch,
            data_shards: plan.data_shards,
            epochs: plan.epochs,
            generations: told.generations,
            forgotten_epochs: told.forgotten_epochs,
            ends: told.ends,
            comparable_until: told.comparable_until,
            reached: told.reached,
            is_finished: true,
            skipped_steps: told.skipped_steps,
            skipped: told.skipped,
            skipped_samples: told.skipped_samples,
        };
        match ledger.audit() {
            Ok(audit) if audit.is_clean() => Ok(()),
            Ok(audit) => violated(format!("the audit finds {:?}", audit.findings)),
            Err(error) => violated(format!("the audit fails: {error}")),
        }
    }
}

/// The nodes that keep a checkpoint; the first one for all that share a folder.
fn holders(checkpoint: &Checkpoint) -> impl Iterator<Item = u64> {
    let shared = checkpoint.holders.is_empty().then_some(0);
    let holders = checkpoint.holders.iter();
    let holders = holders.map(|holder| node_number(holder.node.as_str()));
    shared.into_iter().chain(holders)
}

/// Whose word about the job's work a command is.
fn speaker(command: &Command) -> Option<&WorkerRef> {
    match command {
        Command::GenerationStarted { by, .. }
        | Command::RecordProgress { by, .. }
        | Command::RecordVerified { by, .. }
        | Command::RecordEvaluation { by, .. }
        | Command::RecordClasses { by, .. }
        | Command::ManifestWritten { by, .. } => Some(&by.worker),
        Command::CommitCheckpoint { worker, .. }
        | Command::CommitCopies { worker, .. }
        | Command::CheckpointDeleted { worker, .. } => Some(worker),
        Command::SubmitJob { .. }
        | Command::ChangeJob { .. }
        | Command::ResizeJob { .. }
        | Command::SetQuota { .. }
        | Command::CancelJob { .. }
        | Command::PauseJob { .. }
        | Command::ResumeJob { .. }
        | Command::RemoveJob { .. }
        | Command::CopyKept { .. }
        | Command::CopyDeleted { .. }
        | Command::AnnotateJob { .. }
        | Command::RegisterNode { .. }
        | Command::NodeLost { .. }
        | Command::PlaceWorkers { .. }
        | Command::WorkerStarted { .. }
        | Command::WorkerEnded { .. }
        | Command::FormGeneration(_)
        | Command::PlanGeneration(_)
        | Command::AgentLeaves { .. }
        | Command::DrainNode { .. }
        | Command::RemoveNode { .. }
        | Command::ForgetNode(_)
        | Command::CopyLost(_)
        | Command::RequeueJob(_)
        | Command::WorkerSlow(_)
        | Command::FinishJob { .. }
        | Command::EvictWorker { .. }
        | Command::ExcludeNode { .. }
        | Command::MoveJob { .. }
        | Command::ReplaceWorkers { .. }
        | Command::AttemptFailed { .. }
        | Command::RestoreFrom { .. }
        | Command::AdoptCheckpoint(_)
        | Command::ReleaseCheckpoint { .. }
        | Command::FailJob { .. }
        | Command::ChangeAccounts(_)
        | Command::SetClusterVersion { .. }
        | Command::SetCoordinator { .. }
        | Command::RemoveCoordinator { .. }
        | Command::PinInputs { .. }
        | Command::LeaderElected { .. } => None,
    }
}
