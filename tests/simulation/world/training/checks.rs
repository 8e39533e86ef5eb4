//! Training invariants, checked whenever an event could violate one:
//!
//! - each epoch in the job's history uses each sample exactly once (P1)
//! - states at the same position are equal and, without rounding, match a fault-free run (P2)
//! - evicted workers and abandoned generations never affect state, checkpoints or ledger (P6)

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::ids::{Generation, Phase, Position, StepIndex, WorkerRef};
use convoy_common::ledger::Ledger;
use convoy_common::sample_plan::Batching;
use convoy_common::timeline::BestEvaluation;
use convoy_state_machine::job::{Job, JobPhase};
use convoy_state_machine::records::{Checkpoint, GenerationRecord};
use convoy_state_machine::{Command, CommandResult, Outcome};

use super::copies::node_number;
use super::plan::Plan;
use super::storage::Storage;
use super::toy::{ToyJob, ToyState, digest};
use crate::record::{CheckResult, violated};

/// The observations needed to check the job's invariants.
pub(crate) struct JobChecker {
    toy: ToyJob,
    reference_weights: Vec<u64>,
    /// The weights after each step of each generation.
    observed_weights: BTreeMap<(Generation, StepIndex), u64>,
    evicted: BTreeSet<WorkerRef>,
    /// Generations committed while their predecessor was still running.
    planned: BTreeMap<Generation, PlannedGeneration>,
    /// The newest committed generation.
    newest: Generation,
}

/// A generation that its members switch to without being stopped.
struct PlannedGeneration {
    members: Vec<WorkerRef>,
    parent: Generation,
    /// The step at which the first member entered it.
    start: Option<StepIndex>,
}

impl JobChecker {
    pub(crate) fn new(toy: ToyJob) -> Self {
        Self {
            reference_weights: toy.reference_weights(),
            toy,
            observed_weights: BTreeMap::new(),
            evicted: BTreeSet::new(),
            planned: BTreeMap::new(),
            newest: Generation(0),
        }
    }

    /// Checks a member's state after it completes a step.
    pub(crate) fn check_step(&mut self, position: Position, state: ToyState) -> CheckResult {
        let Position {
            generation, step, ..
        } = position;
        let observed_weights = *self
            .observed_weights
            .entry((generation, step))
            .or_insert(state.weights);
        if observed_weights != state.weights {
            return violated(format!(
                "two members of generation {generation} differ after {step} steps"
            ));
        }
        self.check_reference(step, state.weights)
    }

    /// Without rounding, the weights must match the fault-free run at the same step.
    fn check_reference(&self, step: StepIndex, weights: u64) -> CheckResult {
        let expected = self.reference_weights.get(step.0 as usize);
        if !self.toy.has_rounding() && expected != Some(&weights) {
            return violated(format!(
                "the state after {step} steps is not that of an undisturbed run"
            ));
        }
        Ok(())
    }

    /// Checks the step, state and peers with which a member enters a generation.
    pub(crate) fn check_generation_start<'a>(
        &mut self,
        job: &Job,
        position: Position,
        state: ToyState,
        ring_members: impl Iterator<Item = &'a WorkerRef>,
    ) -> CheckResult {
        let Position {
            generation, step, ..
        } = position;
        if let Some(planned) = self.planned.get_mut(&generation) {
            let start = *planned.start.get_or_insert(step);
            if start != step || !ring_members.eq(&planned.members) {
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
            return self.check_reference(step, state.weights);
        }
        let Some(record) = job.generation(generation) else {
            return violated(format!(
                "generation {generation} is begun and not committed"
            ));
        };
        if !ring_members.eq(record.members.iter().map(|member| &member.worker)) {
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
        self.check_reference(step, state.weights)
    }

    /// The generation's weights at `step`, if it reached that step.
    fn weights_in(&self, job: &Job, record: &GenerationRecord, step: StepIndex) -> Option<u64> {
        if step != record.start {
            return self.observed_weights.get(&(record.number, step)).copied();
        }
        if record.parent == Generation(0) {
            return (step == StepIndex(0)).then_some(self.reference_weights[0]);
        }
        self.weights_in(job, job.generation(record.parent)?, step)
    }

    /// The weights at `step` in the job's current chain of generations.
    fn weights_in_history(&self, job: &Job, step: StepIndex) -> Option<u64> {
        let mut record = job.newest_generation()?;
        while record.start > step {
            record = job.generation(record.parent)?;
        }
        self.weights_in(job, record, step)
    }

    /// Checks the job after a command was applied.
    pub(crate) fn check_command(
        &mut self,
        job: &Job,
        command: &Command,
        result: &CommandResult,
    ) -> CheckResult {
        let Ok(outcome) = result else {
            return Ok(());
        };
        // Ignore the eviction of a worker that had already exited: its reports were all valid.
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
            let planned = PlannedGeneration {
                members: members.collect(),
                parent: formation.current,
                start: None,
            };
            self.planned.insert(*number, planned);
        }
        if let Some(worker) =
            reporting_worker(command).filter(|worker| self.evicted.contains(worker))
            && *outcome != Outcome::Unchanged
        {
            return violated(format!("the word of {worker} counted, who was evicted"));
        }
        self.check_starts(job)?;
        self.check_records(job)
    }

    /// Checks that each planned generation is recorded with the step at which its members switched.
    fn check_starts(&self, job: &Job) -> CheckResult {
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

    /// Checks that recorded evaluations and checkpoints match the job's history.
    fn check_records(&self, job: &Job) -> CheckResult {
        for evaluation in &job.evaluations {
            let weights = self.weights_in_history(job, evaluation.step);
            if weights.map(ToyJob::count_correct) != Some(evaluation.correct) {
                return violated(format!(
                    "the evaluation of step {} is not that of the job's history",
                    evaluation.step
                ));
            }
        }
        for checkpoint in &job.checkpoints {
            let weights = self.weights_in_history(job, checkpoint.key.step);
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

    /// Checks that every holder of a committed checkpoint has all its slices, as reported.
    pub(crate) fn check_stored(job: &Job, storage: &Storage) -> CheckResult {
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

    /// Checks that the job finished at the right step and that its ledger passes the audit.
    pub(crate) fn check_finished(&self, job: &Job, plan: &Plan) -> CheckResult {
        let JobPhase::Finished { checkpoint, .. } = job.phase else {
            let reason = convoy_state_machine::actions::describe_outcome(job);
            return violated(format!("the job is {}: {reason}", job.phase));
        };
        let mut best = BestEvaluation::default();
        let mut evaluations = job.evaluations.iter();
        let last = evaluations.find(|evaluation| {
            best.record(evaluation.correct);
            let course = self.toy.course_after(evaluation.step);
            course.phase_after_evaluation(evaluation.step, best) == Phase::Finish
        });
        if last.map(|last| last.step) != Some(checkpoint) || evaluations.next().is_some() {
            return violated(format!("the job is finished after {checkpoint} steps"));
        }
        let recorded = job.ledger();
        let ledger = Ledger {
            fork: None,
            samples: recorded.samples,
            is_resampled: false,
            may_end_early: plan.patience.is_some(),
            script_may_stop: plan.script_stop.is_some(),
            seed: plan.seed,
            global_batch: plan.global_batch,
            data_shards: plan.data_shards,
            epochs: plan.epochs,
            batching: Batching::EverySample,
            generations: recorded.generations,
            forgotten_epochs: recorded.forgotten_epochs,
            ends: recorded.ends,
            comparable_until: recorded.comparable_until,
            reached: recorded.reached,
            is_finished: true,
            skipped_steps: recorded.skipped_steps,
            skipped: recorded.skipped,
            skipped_samples: recorded.skipped_samples,
        };
        match ledger.audit() {
            Ok(audit) if audit.is_clean() => Ok(()),
            Ok(audit) => violated(format!("the audit finds {:?}", audit.findings)),
            Err(error) => violated(format!("the audit fails: {error}")),
        }
    }
}

/// The nodes that hold a checkpoint. Node 0 represents a shared folder.
fn holders(checkpoint: &Checkpoint) -> impl Iterator<Item = u64> {
    let shared = checkpoint.holders.is_empty().then_some(0);
    let holders = checkpoint.holders.iter();
    let holders = holders.map(|holder| node_number(holder.node.as_str()));
    shared.into_iter().chain(holders)
}

/// The worker whose training report produced `command`, if any.
#[expect(clippy::too_many_lines, reason = "one line for each command")]
fn reporting_worker(command: &Command) -> Option<&WorkerRef> {
    match command {
        Command::GenerationStarted { by, .. }
        | Command::RecordProgress { by, .. }
        | Command::RecordVerified { by, .. }
        | Command::RecordEvaluation { by, .. }
        | Command::RecordClasses { by, .. }
        | Command::ManifestWritten { by, .. } => Some(&by.worker),
        Command::CommitCheckpoint { worker, .. }
        | Command::CommitCopies { worker, .. }
        | Command::RecordNotFinite { worker, .. }
        | Command::CheckpointDeleted { worker, .. } => Some(worker),
        Command::SubmitJob { .. }
        | Command::AdvanceWebhook { .. }
        | Command::RecordLongWait { .. }
        | Command::EndLongWait { .. }
        | Command::RecordStall { .. }
        | Command::RecordCurves { .. }
        | Command::RecordUpload { .. }
        | Command::RecordHangs { .. }
        | Command::ChangeRun { .. }
        | Command::SetLimits { .. }
        | Command::RecordUsage { .. }
        | Command::RecordNodeFault { .. }
        | Command::RestartWorker { .. }
        | Command::ChangeJob { .. }
        | Command::ResizeJob { .. }
        | Command::SetQuota { .. }
        | Command::CancelJob { .. }
        | Command::PauseJob { .. }
        | Command::ResumeJob { .. }
        | Command::RemoveJob { .. }
        | Command::CopyKept { .. }
        | Command::CopyDeleted { .. }
        | Command::FilesCopied { .. }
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
        | Command::AcceptCode { .. }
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
