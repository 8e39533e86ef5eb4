//! A job's history: which generation (a fixed set of workers that train together) contributed which
//! steps.
//!
//! Each generation continues from some step of its parent. The history is the chain of parents from
//! the newest generation back to the first. All other work was discarded and left no trace in the
//! weights.

use std::collections::BTreeSet;
use std::sync::Arc;

use convoy_common::ids::{Generation, JobId, NodeId, StepIndex, UserName};
use convoy_common::ledger::{LedgerEpoch, LedgerGeneration};
use convoy_common::limits::MAX_LISTED_SKIPPED_STEPS;
use convoy_common::not_finite::{MAX_NOT_FINITE_STEPS, NotFiniteStep};
use convoy_common::skipped::SkippedSamples;

use crate::job::{Job, JobPhase, PhaseName};
use crate::members::Members;
use crate::numerics::NumericsClass;
use crate::records::{DatasetFingerprint, Evaluation, GenerationRecord};

/// The data that `convoy audit` checks. The expected values follow from the spec.
#[derive(Clone, Debug, PartialEq)]
pub struct JobLedger {
    pub state: PhaseName,
    pub job: JobId,
    /// Samples of the training split; 0 until a generation fixed the dataset.
    pub samples: u64,
    /// Identifies the job's dataset, which the first generation fixed.
    pub dataset: Option<DatasetFingerprint>,
    /// Identifies the hardware and software that determine the job's exact results.
    pub numerics: Option<NumericsClass>,
    /// The explanations of steps that were skipped because of NaN or infinite values.
    pub not_finite_steps: Vec<NotFiniteStep>,
    /// Oldest first.
    pub generations: Vec<LedgerGeneration>,
    /// The number of leading epochs that are not listed in `ends`; see [`Job`].
    pub forgotten_epochs: u32,
    /// The ends of epochs, oldest first.
    pub ends: Vec<LedgerEpoch>,
    /// Completed steps: exact for a finished job, otherwise the highest recorded.
    pub reached: StepIndex,
    /// The earliest of the skipped steps; see [`crate::records::Progress`].
    pub skipped_steps: Vec<StepIndex>,
    /// The number of skipped steps; see [`crate::records::Progress`].
    pub skipped: u64,
    /// The samples skipped over the whole job.
    pub skipped_samples: Option<SkippedSamples>,
    /// See [`Job::comparable_until`].
    pub comparable_until: Option<StepIndex>,
    pub spec_json: Arc<str>,
    /// The user who submitted the job.
    pub owner: Option<UserName>,
}

/// What one generation contributed to a job's history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Contribution<'a> {
    pub generation: &'a GenerationRecord,
    /// The step at which the next generation in the history started; `None` for the newest.
    pub end: Option<StepIndex>,
}

impl Contribution<'_> {
    /// Whether this generation started with or produced the state after `step` steps.
    #[must_use]
    pub fn contains(&self, step: StepIndex) -> bool {
        step >= self.generation.start && self.reaches(step)
    }

    /// Whether the state after `step` steps belongs to this generation or an ancestor.
    #[must_use]
    pub fn reaches(&self, step: StepIndex) -> bool {
        self.end.is_none_or(|end| step <= end)
    }
}

impl Job {
    /// The generations in the job's history, newest first.
    pub fn history(&self) -> impl Iterator<Item = Contribution<'_>> {
        let newest = self.newest_generation().map(|generation| Contribution {
            generation,
            end: None,
        });
        std::iter::successors(newest, |child| self.parent_contribution(child.generation))
    }

    fn parent_contribution(&self, child: &GenerationRecord) -> Option<Contribution<'_>> {
        Some(Contribution {
            generation: self.generation(child.parent)?,
            end: Some(child.start),
        })
    }

    /// `None` if the generation is not part of the history.
    #[must_use]
    pub fn contribution(&self, number: Generation) -> Option<Contribution<'_>> {
        // Parents are older than their children.
        let mut newest_first = self.history();
        let reached = newest_first.find(|part| part.generation.number <= number)?;
        (reached.generation.number == number).then_some(reached)
    }

    /// The highest completed step that the state records.
    #[must_use]
    pub fn reached(&self) -> StepIndex {
        let progress = self.unless_rolled_back(self.progress.as_ref());
        let steps = [
            progress.map(|progress| progress.position.step),
            self.newest_generation().map(|newest| newest.start),
            self.evaluations.last().map(|last| last.step),
            self.checkpoints.last().map(|last| last.key.step),
            self.removed.as_ref().map(|removal| removal.reached),
        ];
        steps.into_iter().flatten().max().unwrap_or_default()
    }

    /// Call this before dropping the evaluation at `index`. If its epoch has the same sample count
    /// and hash sum as the next epoch, it is counted in `forgotten_epochs`, because auditing the
    /// next epoch then covers both.
    pub(crate) fn compact_epoch(&mut self, index: usize) {
        let sums = |index: usize| self.evaluations.get(index)?.epoch;
        let (Some(current), Some(next)) = (sums(index), sums(index + 1)) else {
            return;
        };
        let has_same_sums = (current.samples, current.hash_sum) == (next.samples, next.hash_sum);
        // Only a gapless prefix of epochs can be forgotten. Epochs count from 0, so the next one
        // that can be forgotten has the number `forgotten_epochs`.
        let follows =
            current.epoch.0 == self.forgotten_epochs && next.epoch == current.epoch.next();
        // The short batches of a Trainer make its epochs differ if it trains by steps. Its workers
        // have compared each epoch with the plan before they reported it.
        let is_covered = has_same_sums || self.spec.runs_trainer_loop();
        if is_covered && follows {
            self.forgotten_epochs += 1;
        }
    }

    /// Lowers `forgotten_epochs` for a rollback to step `start`, since later epochs will run again.
    pub(crate) fn rewind_compacted_epochs(&mut self, start: StepIndex) {
        if start == StepIndex(0) {
            // Only a fork has epochs before step 0: those of its parent.
            self.forgotten_epochs = self.spec.inherited_epochs().unwrap_or(0);
            return;
        }
        // Derive the length of an epoch from the oldest evaluation that is still stored.
        let oldest = self.evaluations.first();
        let steps_per_epoch = oldest.and_then(|oldest| {
            let epochs = u64::from(oldest.epoch?.epoch.next().0);
            oldest.step.0.checked_div(epochs)
        });
        if let Some(complete) = steps_per_epoch.and_then(|steps| start.0.checked_div(steps)) {
            let complete = u32::try_from(complete).unwrap_or(u32::MAX);
            self.forgotten_epochs = self.forgotten_epochs.min(complete);
        }
    }

    /// The earliest skipped steps of the job. Workers know only the steps skipped since the last
    /// rollback (`listed`), so this adds the recorded steps from before the rollback.
    #[must_use]
    pub fn skipped_steps(&self, listed: &[StepIndex]) -> Vec<StepIndex> {
        let rollback = self.last_rollback().map(|rollback| rollback.start);
        let recorded = self
            .progress
            .iter()
            .flat_map(|report| &report.skipped_steps);
        let before = recorded.filter(|step| rollback.is_some_and(|rollback| **step < rollback));
        let all: BTreeSet<StepIndex> = before.chain(listed).copied().collect();
        all.into_iter().take(MAX_LISTED_SKIPPED_STEPS).collect()
    }

    /// Where an explanation of `step` belongs in `not_finite_steps`; `None` if it has one already,
    /// or the list is full.
    #[must_use]
    pub fn not_finite_index(&self, step: StepIndex) -> Option<usize> {
        let steps = &self.not_finite_steps;
        let index = steps.binary_search_by_key(&step, |known| known.step).err();
        index.filter(|_| steps.len() < MAX_NOT_FINITE_STEPS)
    }

    /// The nodes of those `members` that have not been replaced since.
    pub(crate) fn nodes_of(&self, members: &Members) -> BTreeSet<&NodeId> {
        let nodes = members.iter().filter_map(|member| {
            let assigned = self.workers.get(&member.worker.worker)?;
            (assigned.incarnation == member.worker.incarnation).then_some(&assigned.node)
        });
        nodes.collect()
    }

    /// The names of the nodes that the generation ran on. Before cluster version 6 they were not
    /// recorded, so the nodes of members that are still current are added.
    fn generation_nodes(&self, generation: &GenerationRecord) -> Vec<String> {
        let mut nodes = self.nodes_of(&generation.members);
        nodes.extend(generation.nodes.iter());
        nodes.iter().map(ToString::to_string).collect()
    }

    /// Collects the data that `convoy audit` checks.
    #[must_use]
    pub fn ledger(&self) -> JobLedger {
        let generation = |record: &GenerationRecord| LedgerGeneration {
            number: record.number,
            parent: record.parent,
            start: record.start,
            restored: record.restored.clone(),
            is_recovery: record.is_recovery,
            reached: record.reached,
            nodes: self.generation_nodes(record),
        };
        // An evaluation is listed only if it has the sums of an epoch that is not forgotten.
        let end = |record: &Evaluation| {
            Some(LedgerEpoch {
                step: record.step,
                sums: record
                    .epoch
                    .filter(|sums| sums.epoch.0 >= self.forgotten_epochs)?,
            })
        };
        let reached = if let JobPhase::Finished { checkpoint, .. } = self.phase {
            checkpoint
        } else {
            self.reached()
        };
        let progress = self.progress.as_ref();
        let skipped = |record: &Evaluation| record.skipped_samples.as_deref().copied();
        JobLedger {
            state: self.state(),
            job: self.id.clone(),
            dataset: self.dataset.clone(),
            numerics: self.numerics.clone(),
            not_finite_steps: self.not_finite_steps.clone(),
            samples: self
                .dataset
                .as_ref()
                .map_or(0, |dataset| dataset.train_samples),
            generations: self.generations.iter().map(generation).collect(),
            forgotten_epochs: self.forgotten_epochs,
            ends: self.evaluations.iter().filter_map(end).collect(),
            reached,
            skipped_steps: progress.map_or_else(Vec::new, |report| report.skipped_steps.clone()),
            skipped: progress.map_or(0, |report| report.skipped),
            skipped_samples: SkippedSamples::from_epochs(
                self.evaluations.iter().filter_map(skipped),
            ),
            comparable_until: self.comparable_until(),
            spec_json: Arc::clone(self.spec.json()),
            owner: self.owner_name().cloned(),
        }
    }

    /// The empty generation that marks the last rollback, if any. Worker states of older
    /// generations are invalid.
    #[must_use]
    pub fn last_rollback(&self) -> Option<&GenerationRecord> {
        let mut newest_first = self.generations.iter().rev();
        newest_first.find(|generation| generation.restored.is_some())
    }

    /// The number of [`Self::last_rollback`], or 0 without one.
    pub(crate) fn oldest_valid_generation(&self) -> Generation {
        self.last_rollback()
            .map_or(Generation(0), |rollback| rollback.number)
    }
}
