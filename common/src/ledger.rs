//! Audits a job's *ledger*, its record of worker sets and epochs, to prove that every sample was
//! trained on exactly once per epoch.
//!
//! The *history* is the chain of generations (fixed worker sets) from the start of the job to the
//! latest one. Each contributes the steps up to the start of its successor. Every step also
//! accumulates its sample count and the hashes of its sample indexes
//! ([`crate::order::sample_hash`]). Both sums are recorded at the end of an epoch and must equal
//! those of the whole dataset. A job that uses only full batches does not see each sample once per
//! epoch, so it counts batch positions (*draws*) instead; see [`crate::sample_plan`].

mod batch_changes;
mod epoch_records;
mod recovery;
mod sources;

use serde::{Deserialize, Serialize};

use crate::ids::{EpochIndex, Generation, StepIndex};
use crate::partition::PlanError;
use crate::sample_plan::{Batching, SamplePlan};
use crate::skipped::SkippedSamples;
use crate::spec::{ForkSpec, is_default};

pub use sources::SourceDraws;

/// One committed generation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LedgerGeneration {
    pub number: Generation,
    /// The generation that this one continued; 0 at the start of the job.
    pub parent: Generation,
    /// Completed steps when the generation started.
    pub start: StepIndex,
    /// Why the job rolled back, if this entry marks a rollback. Such a generation has no workers.
    pub restored: Option<String>,
    /// Whether the rollback adopted a checkpoint after the cluster was recovered.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_recovery: bool,
    /// Steps known to be complete before the rollback.
    pub reached: Option<StepIndex>,
    /// The nodes of its members, sorted. Empty or incomplete where that was not recorded.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<String>,
}

/// The samples that one epoch consumed, summed over its steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EpochSums {
    pub epoch: EpochIndex,
    pub samples: u64,
    /// The wrapping sum of [`crate::order::sample_hash`] over the sample indexes.
    pub hash_sum: u64,
}

/// An entry of the ledger at an epoch's end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LedgerEpoch {
    /// Completed steps.
    pub step: StepIndex,
    pub sums: EpochSums,
}

/// Explains to users how a move to other hardware at `step` limits reproducibility.
#[must_use]
pub fn comparability_note(step: StepIndex) -> String {
    format!(
        "results are bitwise reproducible only up to step {step}, when training moved to other hardware"
    )
}

/// The input of an audit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ledger {
    /// Samples of the training split.
    pub samples: u64,
    /// Whether an epoch's `samples` entries may repeat a sample
    /// (`training.balance_classes = "sampling"`, or `data.sources`).
    #[serde(rename = "is_of_entries")]
    pub is_resampled: bool,
    /// Samples of one step.
    pub global_batch: u64,
    /// Micro-batches of one step.
    pub data_shards: u32,
    /// Epochs of the whole job.
    pub epochs: u32,
    #[serde(default, skip_serializing_if = "is_default")]
    pub batching: Batching,
    /// Whether early stopping is enabled (`training.patience`).
    pub may_end_early: bool,
    /// Whether the job's script may end it after any step.
    #[serde(default, skip_serializing_if = "is_default")]
    pub script_may_stop: bool,
    /// The job's seed, which tells the samples of an epoch that the script has stopped.
    #[serde(skip)]
    pub seed: u64,
    /// The job that this one was forked from, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fork: Option<ForkSpec>,
    /// All generations, oldest first.
    pub generations: Vec<LedgerGeneration>,
    /// The number of epochs pruned from the front of `ends`. All were complete and had equal sums.
    pub forgotten_epochs: u32,
    /// The ends of epochs, oldest first.
    pub ends: Vec<LedgerEpoch>,
    /// Completed steps when the job moved to other hardware, if it did.
    #[serde(default)]
    pub comparable_until: Option<StepIndex>,
    /// Completed steps: final once the job has finished, otherwise the latest known.
    pub reached: StepIndex,
    /// Whether the job has finished, in which case no record may be missing.
    pub is_finished: bool,
    /// The first steps whose update was skipped for non-finite gradients. Their samples still
    /// count.
    pub skipped_steps: Vec<StepIndex>,
    /// Total number of skipped steps.
    pub skipped: u64,
    /// Corrupt samples skipped in each epoch. They still count in its sums.
    #[serde(default)]
    pub skipped_samples: Option<SkippedSamples>,
}

/// The range of steps that one generation contributed to the history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Contribution {
    pub generation: Generation,
    /// Completed steps when the generation started.
    pub start: StepIndex,
    /// Completed steps when its successor started.
    pub end: StepIndex,
}

/// What an audit found.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Audit {
    pub steps_per_epoch: u64,
    /// The steps that the job has if it does not stop early.
    pub total_steps: u64,
    /// Epochs whose sums match the dataset.
    pub proven_epochs: u32,
    /// Complete epochs that are not proven, because a fork has repeated or omitted samples in them.
    #[serde(skip_serializing_if = "is_default")]
    pub inexact_epochs: u32,
    /// Samples consumed by the proven epochs, but see [`Ledger::has_uncounted_draws`].
    pub proven_samples: u64,
    /// The proven samples of a last epoch that the script has cut short.
    #[serde(skip_serializing_if = "is_default")]
    pub cut_epoch_samples: u64,
    /// The history, oldest first; generations without steps of their own are left out.
    pub history: Vec<Contribution>,
    /// Generations that are not part of the history.
    pub abandoned: Vec<Generation>,
    /// Steps repeated because of rollbacks. Each membership change may also have cost the step in
    /// flight.
    pub rework_steps: u64,
    /// The number of rollbacks.
    pub restores: u64,
    /// One message per problem. Empty if the audit passed.
    pub findings: Vec<String>,
    /// Epochs whose records were lost in a recovery of the cluster. If there are any, the last
    /// finding is about them.
    pub lost_epochs: u64,
    /// Left empty by [`Ledger::audit`]; see [`Ledger::source_draws`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub sources: Vec<SourceDraws>,
}

impl Audit {
    /// Whether the audit found no problems.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.findings.is_empty()
    }

    /// Whether there is a finding other than the one about epochs lost in a recovery of the
    /// cluster.
    #[must_use]
    pub fn has_violations(&self) -> bool {
        let recovery_findings = usize::from(self.lost_epochs > 0);
        self.findings.len() > recovery_findings
    }
}

impl Ledger {
    /// # Errors
    /// If the job has too few samples for its batches.
    pub fn plan(&self) -> Result<SamplePlan, PlanError> {
        let plan = SamplePlan::new(
            self.samples,
            self.global_batch,
            self.data_shards,
            self.epochs,
            self.batching,
        )?;
        Ok(plan.for_fork(self.fork.as_ref()))
    }

    /// Verifies that each sample entered the job's history exactly once per epoch.
    ///
    /// # Errors
    /// As [`Self::plan`].
    pub fn audit(&self) -> Result<Audit, PlanError> {
        let plan = self.plan()?;
        let chain = self.chain();
        let mut audit = Audit {
            steps_per_epoch: plan.steps_per_epoch(),
            total_steps: plan.total_steps(),
            abandoned: self.abandoned(&chain),
            ..Audit::default()
        };
        if let Some(fork) = self
            .fork
            .as_ref()
            .filter(|fork| fork.samples != self.samples)
        {
            audit.findings.push(format!(
                "this job has {} samples per epoch, but its parent job {} had {}",
                self.samples, fork.job, fork.samples
            ));
        }
        self.check_chain(&chain, &mut audit);
        self.check_epochs(&plan, &mut audit);
        self.check_cut_epoch(&plan, &mut audit);
        self.discount_batch_changes(&plan, &mut audit);
        // Each rollback repeats the steps between its start and the step that had been reached.
        for restore in self
            .generations
            .iter()
            .filter(|generation| generation.restored.is_some())
        {
            audit.restores += 1;
            let reached = restore.reached.unwrap_or(restore.start);
            audit.rework_steps += reached.0.saturating_sub(self.start_of(restore).0);
        }
        Ok(audit)
    }

    /// The step at which the job started: 0 unless it is a fork.
    fn first_step(&self) -> StepIndex {
        StepIndex(self.fork.as_ref().map_or(0, |fork| fork.step))
    }

    /// The step at which `generation` started. A rollback to the start of the job is recorded as
    /// step 0, which for a fork means its first step.
    fn start_of(&self, generation: &LedgerGeneration) -> StepIndex {
        match generation.restored {
            Some(_) => generation.start.max(self.first_step()),
            None => generation.start,
        }
    }

    /// The latest generation and its ancestors, newest first.
    fn chain(&self) -> Vec<&LedgerGeneration> {
        let parent_of = |child: &&LedgerGeneration| {
            // Requiring a lower number keeps a corrupt ledger from forming a cycle.
            let older = |generation: &&LedgerGeneration| generation.number < child.number;
            let mut candidates = self.generations.iter().filter(older);
            candidates.find(|generation| generation.number == child.parent)
        };
        std::iter::successors(self.generations.last(), parent_of).collect()
    }

    /// The generations that are not in `chain`.
    fn abandoned(&self, chain: &[&LedgerGeneration]) -> Vec<Generation> {
        let all = self.generations.iter();
        let others = all.filter(|generation| {
            !chain
                .iter()
                .any(|ancestor| ancestor.number == generation.number)
        });
        others.map(|generation| generation.number).collect()
    }

    /// Checks that the chain covers all steps from the job's first to its current one, and fills in
    /// `audit.history`.
    fn check_chain(&self, chain: &[&LedgerGeneration], audit: &mut Audit) {
        // Walk from the newest generation to the oldest. Each one ends where its successor started,
        // and the newest ends at the job's current step.
        let mut end = self.reached.max(self.first_step());
        for generation in chain {
            let start = self.start_of(generation);
            if start > end {
                audit.findings.push(format!(
                    "the history is out of order: generation {} begins after {start} steps, but its successor begins after {end}",
                    generation.number
                ));
            }
            if start < end {
                audit.history.push(Contribution {
                    generation: generation.number,
                    start,
                    end,
                });
            }
            end = start;
        }
        audit.history.reverse();
        // The oldest generation must have no parent, and must start at the job's first step.
        let Some(oldest) = chain.last() else {
            if self.reached > StepIndex(0) {
                let reached = self.reached;
                audit.findings.push(format!(
                    "the job reached step {reached}, but no generation is recorded for its steps"
                ));
            }
            return;
        };
        if oldest.parent != Generation(0) {
            audit.findings.push(format!(
                "generation {} continues from generation {}, which is not in the history",
                oldest.number, oldest.parent
            ));
        } else if self.start_of(oldest) != self.first_step() {
            audit.findings.push(format!(
                "the history begins with generation {} after {} steps, not with the first step",
                oldest.number, oldest.start
            ));
        }
    }

    /// Checks that each complete epoch is recorded once, at the right step, with the dataset's
    /// sums.
    fn check_epochs(&self, plan: &SamplePlan, audit: &mut Audit) {
        let steps_per_epoch = plan.steps_per_epoch();
        let complete_epochs = plan.complete_epochs(self.reached);
        // Early stopping may finish a job at the end of any epoch.
        let ends_early = self.may_end_early
            && complete_epochs > 0
            && self.reached.0.is_multiple_of(steps_per_epoch);
        let may_have_ended = ends_early || self.script_may_stop;
        if self.is_finished && complete_epochs < u64::from(self.epochs) && !may_have_ended {
            audit.findings.push(format!(
                "the job finished after {} steps, but its {} epochs require {}",
                self.reached,
                self.epochs,
                plan.total_steps()
            ));
        }
        // Pruned epochs have no records left, but were complete and had equal sums, so they count
        // as proven.
        let pruned_epochs = complete_epochs.min(self.forgotten_epochs.into());
        audit.proven_epochs = u32::try_from(pruned_epochs).unwrap_or(u32::MAX);
        audit.proven_samples = plan.samples_before(StepIndex(pruned_epochs * steps_per_epoch));
        // `gaps` are the ranges of epochs whose records a recovery of the cluster may have lost.
        // The epochs in them that really have no record go into `lost`.
        let gaps = self.recovery_gaps(steps_per_epoch);
        let mut lost = Vec::new();
        for epoch in pruned_epochs..complete_epochs {
            let is_this_epoch = |end: &&LedgerEpoch| u64::from(end.sums.epoch.0) == epoch;
            let ends: Vec<&LedgerEpoch> = self.ends.iter().filter(is_this_epoch).collect();
            if ends.is_empty() && gaps.iter().any(|gap| gap.contains(&epoch)) {
                lost.push(epoch);
                continue;
            }
            let [end] = ends[..] else {
                // The record is missing or duplicated. That is a problem unless it is only the
                // latest epoch's record, which may still be in flight.
                if self.is_finished || epoch + 1 < complete_epochs || ends.len() > 1 {
                    let times = ends.len();
                    audit.findings.push(format!(
                        "the end of epoch {epoch} is recorded {times} times instead of once"
                    ));
                }
                continue;
            };
            let step = StepIndex(plan.epoch_steps(end.sums.epoch).end);
            let sums = EpochSums {
                epoch: end.sums.epoch,
                samples: plan.epoch_samples(end.sums.epoch),
                hash_sum: plan.epoch_hash_sum(end.sums.epoch),
            };
            match end.mismatch(&LedgerEpoch { step, sums }) {
                Some(finding) => audit.findings.push(finding),
                None => {
                    audit.proven_epochs += 1;
                    audit.proven_samples += end.sums.samples;
                }
            }
        }
        audit.lost_epochs = lost.len() as u64;
        audit.findings.extend(recovery::describe_lost_epochs(&lost));
    }
}

#[cfg(test)]
mod tests;
