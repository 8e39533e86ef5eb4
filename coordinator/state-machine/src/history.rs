//! A job's history: which generation contributed which steps.
//!
//! Each generation continues one before it, its parent, from some step on. The chain of parents from the newest generation
//! back to the beginning is the job's history; whatever else was committed is rework, which left no trace in the weights.

use std::collections::BTreeSet;
use std::sync::Arc;

use convoy_common::ids::{Generation, StepIndex, UserName};
use convoy_common::ledger::{LedgerEpoch, LedgerGeneration};
use convoy_common::limits::MAX_LISTED_SKIPPED_STEPS;
use convoy_common::skipped::SkippedSamples;

use crate::job::{Job, JobPhase};
use crate::records::{Evaluation, GenerationRecord};

/// What an audit of a job looks at; the numbers of its plan are in its spec.
#[derive(Clone, Debug, PartialEq)]
pub struct JobLedger {
    /// Where the job stands.
    pub phase: JobPhase,
    /// Samples of the training split; 0 until a generation fixed the dataset.
    pub samples: u64,
    /// Oldest first.
    pub generations: Vec<LedgerGeneration>,
    /// As in [`Job`].
    pub forgotten_epochs: u32,
    /// Oldest first.
    pub ends: Vec<LedgerEpoch>,
    /// Completed steps: of the job once it is finished, else as far as the state tells.
    pub reached: StepIndex,
    /// As in [`crate::records::Progress`].
    pub skipped_steps: Vec<StepIndex>,
    /// As in [`crate::records::Progress`].
    pub skipped: u64,
    /// See [`SkippedSamples::of_job`].
    pub skipped_samples: Option<SkippedSamples>,
    /// See [`Job::comparable_until`].
    pub comparable_until: Option<StepIndex>,
    /// The job's spec.
    pub spec_json: Arc<str>,
    /// The user who submitted it.
    pub owner: Option<UserName>,
}

/// What one generation contributed to a job's history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Contribution<'a> {
    /// Which.
    pub generation: &'a GenerationRecord,
    /// Completed steps when the next generation of the history went on; none for the newest, which may go on itself.
    pub end: Option<StepIndex>,
}

impl Contribution<'_> {
    /// Whether the state after `step` steps is one that this generation held: the one it began with, or one that it made.
    #[must_use]
    pub fn holds(&self, step: StepIndex) -> bool {
        step >= self.generation.start && self.has_passed(step)
    }

    /// Whether that state is one of its own, or one from which its own came.
    #[must_use]
    pub fn has_passed(&self, step: StepIndex) -> bool {
        self.end.is_none_or(|end| step <= end)
    }
}

impl Job {
    /// What its generations contributed to its history, newest first.
    pub fn history(&self) -> impl Iterator<Item = Contribution<'_>> {
        let newest = self.newest_generation().map(|generation| Contribution {
            generation,
            end: None,
        });
        std::iter::successors(newest, |child| self.before(child.generation))
    }

    fn before(&self, child: &GenerationRecord) -> Option<Contribution<'_>> {
        Some(Contribution {
            generation: self.generation(child.parent)?,
            end: Some(child.start),
        })
    }

    /// What this generation contributed; none if it is no part of the history.
    #[must_use]
    pub fn contribution(&self, number: Generation) -> Option<Contribution<'_>> {
        // Parents are older than their children.
        let mut newest_first = self.history();
        let reached = newest_first.find(|part| part.generation.number <= number)?;
        (reached.generation.number == number).then_some(reached)
    }

    /// Completed steps, as far as the state tells.
    #[must_use]
    pub fn reached(&self) -> StepIndex {
        let since = self
            .newest_restored()
            .map_or(Generation(0), |point| point.number);
        let progress = self.progress.as_ref().map(|progress| progress.position);
        let progress = progress.filter(|position| position.generation >= since);
        let known = [
            progress.map(|position| position.step),
            self.newest_generation().map(|newest| newest.start),
            self.evaluations.last().map(|last| last.step),
            self.checkpoints.last().map(|last| last.key.step),
            self.removed.as_ref().map(|removed| removed.reached),
        ];
        known.into_iter().flatten().max().unwrap_or_default()
    }

    /// The evaluation at this index is not among the newest any more. An audit believes of it what it finds of the next.
    pub(crate) fn forget_epoch(&mut self, index: usize) {
        let sums = |index: usize| self.evaluations.get(index)?.epoch;
        let (Some(took), Some(next)) = (sums(index), sums(index + 1)) else {
            return;
        };
        let is_alike = (took.samples, took.hash_sum) == (next.samples, next.hash_sum);
        let follows = took.epoch.0 == self.forgotten_epochs && next.epoch == took.epoch.next();
        if is_alike && follows {
            self.forgotten_epochs += 1;
        }
    }

    /// The job goes back to `start`: epochs that end later are to come again.
    pub(crate) fn forget_epochs_after(&mut self, start: StepIndex) {
        if start == StepIndex(0) {
            self.forgotten_epochs = self.spec.inherited_epochs().unwrap_or(0);
            return;
        }
        let oldest = self.evaluations.first();
        let steps = oldest.and_then(|oldest| {
            let epochs = u64::from(oldest.epoch?.epoch.next().0);
            oldest.step.0.checked_div(epochs)
        });
        if let Some(complete) = steps.and_then(|steps| start.0.checked_div(steps)) {
            let complete = u32::try_from(complete).unwrap_or(u32::MAX);
            self.forgotten_epochs = self.forgotten_epochs.min(complete);
        }
    }

    /// The first steps that were skipped, where workers list these. After a return to a checkpoint they know only of later ones.
    #[must_use]
    pub fn skipped_steps(&self, listed: &[StepIndex]) -> Vec<StepIndex> {
        let point = self.newest_restored().map(|point| point.start);
        let recorded = self.progress.iter().flat_map(|at| &at.skipped_steps);
        let before = recorded.filter(|step| point.is_some_and(|point| **step < point));
        let all: BTreeSet<StepIndex> = before.chain(listed).copied().collect();
        all.into_iter().take(MAX_LISTED_SKIPPED_STEPS).collect()
    }

    /// What an audit of the job looks at; its plan follows from its spec.
    #[must_use]
    pub fn ledger(&self) -> JobLedger {
        let generation = |known: &GenerationRecord| LedgerGeneration {
            number: known.number,
            parent: known.parent,
            start: known.start,
            restored: known.restored.clone(),
            reached: known.reached,
        };
        let end = |known: &Evaluation| {
            Some(LedgerEpoch {
                step: known.step,
                sums: known
                    .epoch
                    .filter(|sums| sums.epoch.0 >= self.forgotten_epochs)?,
            })
        };
        let reached = match self.phase {
            JobPhase::Finished { checkpoint, .. } => checkpoint,
            JobPhase::Waiting
            | JobPhase::Forming
            | JobPhase::Training
            | JobPhase::Failed { .. }
            | JobPhase::Cancelled { .. } => self.reached(),
        };
        let progress = self.progress.as_ref();
        let skipped = |known: &Evaluation| known.skipped_samples.as_deref().copied();
        JobLedger {
            phase: self.phase.clone(),
            samples: self
                .dataset
                .as_ref()
                .map_or(0, |dataset| dataset.train_samples),
            generations: self.generations.iter().map(generation).collect(),
            forgotten_epochs: self.forgotten_epochs,
            ends: self.evaluations.iter().filter_map(end).collect(),
            reached,
            skipped_steps: progress.map_or_else(Vec::new, |at| at.skipped_steps.clone()),
            skipped: progress.map_or(0, |at| at.skipped),
            skipped_samples: SkippedSamples::from_epochs(
                self.evaluations.iter().filter_map(skipped),
            ),
            comparable_until: self.comparable_until(),
            spec_json: Arc::clone(self.spec.json()),
            owner: self.owner_name().cloned(),
        }
    }

    /// The newest point that the job went back to; 0 if it never did. Nothing of an older generation counts.
    #[must_use]
    pub fn newest_restored(&self) -> Option<&GenerationRecord> {
        let mut newest_first = self.generations.iter().rev();
        newest_first.find(|generation| generation.restored.is_some())
    }
}
