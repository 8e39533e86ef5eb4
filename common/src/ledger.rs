//! What a job's history must come to: the audit of its ledger. Pure.
//!
//! The history is the chain of generations from the newest back to the job's beginning; each contributed the steps from its start to
//! the start of the one that continues it. That alone would prove nothing about samples, so that every step also sums up how many
//! samples it took, and the hashes of their indexes ([`crate::order::sample_hash`]); at an epoch's end both sums are recorded, and
//! must be those of the whole dataset.

mod recovery;

use serde::{Deserialize, Serialize};

use crate::ids::{EpochIndex, Generation, StepIndex};
use crate::order::dataset_hash_sum;
use crate::partition::{EpochPlan, PlanError};
use crate::skipped::SkippedSamples;
use crate::spec::ForkSpec;

pub use recovery::RECOVERY_REASON;

/// One committed generation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LedgerGeneration {
    /// Its number.
    pub number: Generation,
    /// The generation it continued; 0 for the job's beginning.
    pub parent: Generation,
    /// Completed steps at its beginning.
    pub start: StepIndex,
    /// Why the job went back to this point, if it did: then nobody worked in this generation.
    pub restored: Option<String>,
    /// Steps that were known to be complete when the job went back.
    pub reached: Option<StepIndex>,
}

/// What one epoch took, as its steps summed it up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EpochSums {
    /// Which, from 0.
    pub epoch: EpochIndex,
    /// Samples.
    pub samples: u64,
    /// The wrapping sum of [`crate::order::sample_hash`] over their indexes.
    pub hash_sum: u64,
}

/// An entry of the ledger at an epoch's end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LedgerEpoch {
    /// Completed steps.
    pub step: StepIndex,
    /// What the epoch took.
    pub sums: EpochSums,
}

/// What a move to other hardware after `step` steps means for a job's result.
#[must_use]
pub fn comparability(step: StepIndex) -> String {
    format!("bits are comparable only up to step {step}, after which it moved to other hardware")
}

/// Everything that an audit looks at.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ledger {
    /// Samples of the training split.
    pub samples: u64,
    /// Whether an epoch is a list of that many entries, several of which may be the same sample (`training.balance_classes = "sampling"`).
    pub is_of_entries: bool,
    /// Samples of one step.
    pub global_batch: u64,
    /// Micro-batches of one step.
    pub data_shards: u32,
    /// Epochs of the whole job.
    pub epochs: u32,
    /// Whether it may be finished at the end of an earlier one (`training.patience`).
    pub may_end_early: bool,
    /// The job whose first steps are also this one's, if it is a fork.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fork: Option<ForkSpec>,
    /// All generations, oldest first.
    pub generations: Vec<LedgerGeneration>,
    /// So many epochs were complete and alike before the oldest of `ends`, and are not listed any more.
    pub forgotten_epochs: u32,
    /// The ends of epochs, oldest first.
    pub ends: Vec<LedgerEpoch>,
    /// Completed steps when the job moved to other hardware, if it did.
    #[serde(default)]
    pub comparable_until: Option<StepIndex>,
    /// Completed steps: of the job once it is finished, else as far as is known.
    pub reached: StepIndex,
    /// Whether the job is finished, so that nothing may be missing.
    pub is_finished: bool,
    /// The first steps whose gradients were not finite: their samples count, their updates were left out.
    pub skipped_steps: Vec<StepIndex>,
    /// How many there are.
    pub skipped: u64,
    /// Broken samples that each epoch left out. They count among its samples.
    #[serde(default)]
    pub skipped_samples: Option<SkippedSamples>,
}

/// What one generation contributed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Contribution {
    /// Which.
    pub generation: Generation,
    /// Completed steps at its beginning.
    pub start: StepIndex,
    /// Completed steps when the next one went on.
    pub end: StepIndex,
}

/// What an audit found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Audit {
    /// Steps of one epoch.
    pub steps_per_epoch: u64,
    /// Epochs whose sums are those of the dataset.
    pub proven_epochs: u32,
    /// Samples that these epochs took.
    pub proven_samples: u64,
    /// The history, oldest first; generations without steps of their own are left out.
    pub history: Vec<Contribution>,
    /// Generations that are no part of the history.
    pub abandoned: Vec<Generation>,
    /// Steps that were done again because the job went back to a checkpoint; besides these, each change of members may
    /// have cost the step in flight.
    pub rework_steps: u64,
    /// Times that the job went back.
    pub restores: u64,
    /// What is not as it must be, one sentence each; none is proof.
    pub findings: Vec<String>,
    /// Epochs whose records were lost in a recovery of the cluster. If there are any, the last
    /// finding is about them.
    pub lost_epochs: u64,
}

impl Audit {
    /// Whether everything is as it must be.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.findings.is_empty()
    }

    /// Whether there is a finding that no recovery of the cluster explains.
    #[must_use]
    pub fn has_violations(&self) -> bool {
        self.findings.len() > usize::from(self.lost_epochs > 0)
    }
}

impl Ledger {
    /// Proves that each sample entered the job's history exactly once in each epoch, or says what speaks against it.
    ///
    /// # Errors
    /// If the job's numbers make no plan.
    pub fn audit(&self) -> Result<Audit, PlanError> {
        let plan = EpochPlan::new(self.samples, self.global_batch, self.data_shards)?;
        let chain = self.chain();
        let mut audit = Audit {
            steps_per_epoch: plan.steps(),
            proven_epochs: 0,
            proven_samples: 0,
            history: Vec::new(),
            abandoned: self.abandoned(&chain),
            rework_steps: 0,
            restores: 0,
            findings: Vec::new(),
            lost_epochs: 0,
        };
        if let Some(fork) = self
            .fork
            .as_ref()
            .filter(|fork| fork.samples != self.samples)
        {
            audit.findings.push(format!(
                "its epochs have {} samples, and those of job {} had {}",
                self.samples, fork.job, fork.samples
            ));
        }
        self.check_chain(&chain, &mut audit);
        self.check_epochs(plan.steps(), &mut audit);
        for point in self
            .generations
            .iter()
            .filter(|known| known.restored.is_some())
        {
            audit.restores += 1;
            let reached = point.reached.unwrap_or(point.start);
            audit.rework_steps += reached.0.saturating_sub(self.start_of(point).0);
        }
        Ok(audit)
    }

    /// Completed steps at the job's beginning.
    fn first_step(&self) -> StepIndex {
        StepIndex(self.fork.as_ref().map_or(0, |fork| fork.step))
    }

    /// A return to the job's beginning is recorded as one to step 0.
    fn start_of(&self, generation: &LedgerGeneration) -> StepIndex {
        match generation.restored {
            Some(_) => generation.start.max(self.first_step()),
            None => generation.start,
        }
    }

    /// From the newest generation back to the beginning.
    fn chain(&self) -> Vec<&LedgerGeneration> {
        let before = |child: &&LedgerGeneration| {
            let older = |known: &&LedgerGeneration| known.number < child.number;
            let mut known = self.generations.iter().filter(older);
            known.find(|known| known.number == child.parent)
        };
        std::iter::successors(self.generations.last(), before).collect()
    }

    fn abandoned(&self, chain: &[&LedgerGeneration]) -> Vec<Generation> {
        let all = self.generations.iter();
        let others = all.filter(|known| !chain.iter().any(|part| part.number == known.number));
        others.map(|known| known.number).collect()
    }

    /// The contributions follow on each other from its first step to where the job is.
    fn check_chain(&self, chain: &[&LedgerGeneration], audit: &mut Audit) {
        let mut end = self.reached.max(self.first_step());
        for part in chain {
            let start = self.start_of(part);
            if start > end {
                audit.findings.push(format!(
                    "generation {} begins after {start} steps, and what continues it after {end}: the history has no such order",
                    part.number
                ));
            }
            if start < end {
                audit.history.push(Contribution {
                    generation: part.number,
                    start,
                    end,
                });
            }
            end = start;
        }
        audit.history.reverse();
        let oldest = chain.last();
        let Some(oldest) = oldest else {
            if self.reached > StepIndex(0) {
                let reached = self.reached;
                audit.findings.push(format!(
                    "{reached} steps are done, and no generation is known that did them"
                ));
            }
            return;
        };
        if oldest.parent != Generation(0) {
            audit.findings.push(format!(
                "generation {} continues generation {}, of which nothing is known",
                oldest.number, oldest.parent
            ));
        } else if self.start_of(oldest) != self.first_step() {
            audit.findings.push(format!(
                "the history begins with generation {} after {} steps, not with the first step",
                oldest.number, oldest.start
            ));
        }
    }

    /// Each complete epoch is there once, at its step, with the sums of the dataset.
    fn check_epochs(&self, steps_per_epoch: u64, audit: &mut Audit) {
        let complete = (self.reached.0 / steps_per_epoch).min(u64::from(self.epochs));
        let ends_early =
            self.may_end_early && complete > 0 && self.reached.0.is_multiple_of(steps_per_epoch);
        if self.is_finished && complete < u64::from(self.epochs) && !ends_early {
            audit.findings.push(format!(
                "the job is finished after {} steps, its {} epochs have {}",
                self.reached,
                self.epochs,
                steps_per_epoch * u64::from(self.epochs)
            ));
        }
        let forgotten = complete.min(self.forgotten_epochs.into());
        audit.proven_epochs = u32::try_from(forgotten).unwrap_or(u32::MAX);
        audit.proven_samples = forgotten * self.samples;
        let gaps = self.recovery_gaps(steps_per_epoch);
        let mut lost = Vec::new();
        for epoch in forgotten..complete {
            let of_epoch = |end: &&LedgerEpoch| u64::from(end.sums.epoch.0) == epoch;
            let ends: Vec<&LedgerEpoch> = self.ends.iter().filter(of_epoch).collect();
            if ends.is_empty() && gaps.iter().any(|gap| gap.contains(&epoch)) {
                lost.push(epoch);
                continue;
            }
            let [end] = ends[..] else {
                // The end of the newest epoch is reported a moment after its last step.
                if self.is_finished || epoch + 1 < complete || ends.len() > 1 {
                    let times = ends.len();
                    audit.findings.push(format!(
                        "the end of epoch {epoch} is recorded {times} times instead of once"
                    ));
                }
                continue;
            };
            match self.epoch_finding(end, steps_per_epoch) {
                Some(finding) => audit.findings.push(finding),
                None => {
                    audit.proven_epochs += 1;
                    audit.proven_samples += end.sums.samples;
                }
            }
        }
        audit.lost_epochs = lost.len() as u64;
        audit.findings.extend(recovery::finding(&lost));
    }

    fn epoch_finding(&self, end: &LedgerEpoch, steps_per_epoch: u64) -> Option<String> {
        let EpochSums {
            epoch,
            samples,
            hash_sum,
        } = end.sums;
        let step = StepIndex(u64::from(epoch.next().0) * steps_per_epoch);
        let whole = dataset_hash_sum(self.samples);
        if end.step != step {
            return Some(format!(
                "the end of epoch {epoch} is recorded after {} steps, it lies after {step}",
                end.step
            ));
        }
        if samples != self.samples {
            let what = if samples > self.samples {
                "some were counted more than once"
            } else {
                "some were left out"
            };
            return Some(format!(
                "epoch {epoch} took {samples} samples of {}: {what}",
                self.samples
            ));
        }
        (hash_sum != whole).then(|| {
            format!(
                "epoch {epoch} took as many samples as there are, but not each once: the sum of their hashes is {hash_sum:016x}, not {whole:016x}"
            )
        })
    }
}

#[cfg(test)]
mod tests;
