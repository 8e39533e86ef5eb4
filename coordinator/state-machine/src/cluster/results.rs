//! Commands that record a job's training results: progress, evaluations and checkpoints.
//!
//! Each report carries a *fence*, which names the worker and its generation (the set of workers
//! that it trains with), so that stale reports can be rejected. An *elastic* cluster is one whose
//! version lets jobs survive the loss of workers.

use convoy_common::ids::{JobId, Rank, StepIndex, WorkerRef};
use convoy_common::not_finite::NotFiniteStep;

use super::Cluster;
use super::generation_checks::find_miscounted;
use crate::command::{CommandResult, Fence, Outcome};
use crate::job::Job;
use crate::limits::{MAX_CHECKPOINTS, MAX_EVALUATIONS};
use crate::records::{
    Checkpoint, CheckpointKey, ClassResults, Digest, Evaluation, GenerationRecord, Progress,
    SliceReport,
};
use crate::rejection::Rejection;
use crate::retention::{best_step, best_steps};
use crate::version::ClusterVersion;

impl Cluster {
    pub(super) fn record_progress(&mut self, fence: &Fence, progress: Progress) -> CommandResult {
        self.check_fence_is_newest(fence)?;
        self.track_time(&fence.worker.job, |tracker, job, unix_ms| {
            tracker.on_progress(job, &progress, unix_ms);
        });
        let keeps_rate = self.version >= ClusterVersion::SCHEDULING;
        let job = self.job_mut(&fence.worker.job)?;
        if keeps_rate {
            job.measure_rate(&progress);
        }
        job.set_progress(progress);
        job.hardware.is_move_requested = false;
        Ok(Outcome::Done)
    }

    /// Inserts an evaluation in step order. A repeated report must match the recorded one.
    pub(super) fn record_evaluation(
        &mut self,
        fence: &Fence,
        mut evaluation: Evaluation,
    ) -> CommandResult {
        evaluation.truncate_to_limits();
        let job = if self.is_elastic() {
            let job = self.check_fence_in_history(fence, evaluation.step)?;
            check_sums(job, &evaluation)?;
            job
        } else {
            self.check_fence_is_newest(fence)?
        };
        let is_duplicate = check_evaluation(job, &evaluation, self.is_elastic())?;
        if is_duplicate {
            return Ok(Outcome::Unchanged);
        }
        let compacts_epochs = self.version >= ClusterVersion::COMPACTED_EPOCHS;
        let keeps_best = self.version() >= ClusterVersion::BEST_RESULTS;
        let job = self.job_mut(&fence.worker.job)?;
        evaluation.older_wins_tie = job.spec.edition().is_some();
        let evaluations = &mut job.evaluations;
        let index = evaluations.partition_point(|existing| existing.step < evaluation.step);
        evaluations.insert(index, evaluation);
        // Drop the oldest evaluations beyond the limit. `last_expired` is the index of the newest
        // of them.
        if let Some(last_expired) = evaluations.len().checked_sub(MAX_EVALUATIONS + 1) {
            if compacts_epochs {
                job.compact_epoch(last_expired);
            }
            // Keep the best evaluation and those of retained checkpoints. Without its evaluation a
            // checkpoint can't be ranked, and `keep_best` would delete it.
            let best = best_step(&job.checkpoints, &job.evaluations);
            let has_checkpoint = |step| {
                job.checkpoints
                    .iter()
                    .any(|existing| existing.key.step == step)
            };
            let is_needed = |step| keeps_best && (Some(step) == best || has_checkpoint(step));
            let old = job
                .evaluations
                .extract_if(..=last_expired, |old| !is_needed(old.step));
            // `extract_if` removes elements only as it is iterated.
            old.for_each(drop);
        }
        Ok(Outcome::Done)
    }

    pub(super) fn record_classes(
        &mut self,
        fence: &Fence,
        mut results: ClassResults,
    ) -> CommandResult {
        self.check_fence_in_history(fence, results.step)?;
        results.truncate_to_limits();
        self.job_mut(&fence.worker.job)?.classes = Some(Box::new(results));
        Ok(Outcome::Done)
    }

    /// Records a step with NaN or infinite values. This needs no fence: no decision depends on the
    /// record, and it stays true if the step is rolled back.
    pub(super) fn record_not_finite(
        &mut self,
        worker: &WorkerRef,
        step: NotFiniteStep,
    ) -> CommandResult {
        let (job, assigned) = self.current_worker(worker)?;
        let Some(index) = job.not_finite_index(step.step) else {
            return Ok(Outcome::Unchanged);
        };
        let step = NotFiniteStep {
            node: Some(assigned.node.clone()),
            ..step.truncated()
        };
        let job = self.job_mut(&worker.job)?;
        job.not_finite_steps.insert(index, step);
        Ok(Outcome::Done)
    }

    /// Commits a checkpoint of which each member wrote one slice (file), or one member the whole.
    ///
    /// A checkpoint after k steps belongs to the generation that ran step k-1. That need not be the
    /// current one, or slow checkpoints would never commit while workers come and go.
    pub(super) fn commit_checkpoint(
        &mut self,
        worker: WorkerRef,
        key: CheckpointKey,
        slices: Vec<SliceReport>,
    ) -> CommandResult {
        let fence = key.fence(worker);
        let (job, generation) = self.check_fence(&fence)?;
        let allow_start_step = self.is_elastic();
        check_step_in_generation(job, generation, key.step, allow_start_step)?;
        let is_whole = slices.len() == 1 && self.version >= ClusterVersion::SINGLE_COPIES;
        let writers = match is_whole {
            true => 1,
            false => generation.members.len(),
        };
        let weights_sha256 = check_slices(&key, &slices, writers)?;
        let mut slices: Vec<_> = slices.into_iter().map(|report| report.slice).collect();
        slices.sort_by_key(|slice| slice.rank);
        // One holder if all writers are on one node, and none for a shared folder.
        let holders = Vec::from_iter(self.sole_holder(job, &generation.members, &key.folder));
        let committed = Checkpoint {
            key,
            slices,
            weights_sha256,
            manifest_written: false,
            holders,
        };
        self.add_checkpoint(&fence.worker.job, committed)
    }

    /// Commits a validated checkpoint. An existing one at the same step must have the same weights.
    pub(super) fn add_checkpoint(&mut self, id: &JobId, new: Checkpoint) -> CommandResult {
        let step = new.key.step;
        let mut existing = self.require_job(id)?.checkpoints.iter();
        if let Some(committed) = existing.find(|other| other.key.step == step) {
            if committed.weights_sha256 != new.weights_sha256 {
                return Err(Rejection::CheckpointDiffers {
                    step,
                    given: new.weights_sha256,
                    committed: committed.weights_sha256.clone(),
                });
            }
            return Ok(Outcome::Unchanged);
        }
        let newest = self.require_job(id)?.checkpoints.last();
        let releases_checkpoints = self.version >= ClusterVersion::CHECKPOINT_RETENTION;
        if releases_checkpoints && newest.map(|newest| newest.key.step) > Some(step) {
            // This is a repeated report of a checkpoint that was since released, and whose files
            // may already be deleted.
            return Ok(Outcome::Unchanged);
        }
        let keeps_best = self.version() >= ClusterVersion::BEST_RESULTS;
        self.job_mut(id)?.insert_checkpoint(new, keeps_best);
        Ok(Outcome::Done)
    }

    /// Marks a checkpoint as complete, and also the copy on the reporter's node if there is one.
    pub(super) fn on_manifest_written(&mut self, fence: &Fence, step: StepIndex) -> CommandResult {
        // The checkpoint's writers may be gone, so any worker may write the manifest.
        let (job, generation) = if self.is_elastic() {
            self.check_fence_of_any_worker(fence)?
        } else {
            self.check_fence(fence)?
        };
        let number = generation.number;
        let mut checkpoints = job.checkpoints.iter();
        let index = checkpoints.position(|checkpoint| checkpoint.id() == (number, step));
        let index = index.ok_or_else(|| job.unknown_checkpoint(number, step))?;
        let (_, writer) = self.current_worker(&fence.worker)?;
        let node = writer.node.clone();
        let is_written = |checkpoint: &Checkpoint| {
            let mut copies = checkpoint.holders.iter();
            let is_pending_on_node =
                copies.any(|holder| holder.node == node && !holder.manifest_written);
            checkpoint.manifest_written && !is_pending_on_node
        };
        if job.checkpoints.get(index).is_some_and(is_written) {
            return Ok(Outcome::Unchanged);
        }
        let checkpoints = &mut self.job_mut(&fence.worker.job)?.checkpoints;
        if let Some(checkpoint) = checkpoints.get_mut(index) {
            checkpoint.manifest_written = true;
            let mut holders = checkpoint.holders.iter_mut();
            if let Some(writer_copy) = holders.find(|holder| holder.node == node) {
                writer_copy.manifest_written = true;
            }
        }
        Ok(Outcome::Done)
    }
}

impl Job {
    /// Adds a checkpoint. Beyond [`MAX_CHECKPOINTS`], drops the oldest record (with `keeps_best`,
    /// the oldest that is not among the best), but leaves its files on disk.
    pub(crate) fn insert_checkpoint(&mut self, new: Checkpoint, keeps_best: bool) {
        self.checkpoints.push(new);
        self.checkpoints.sort_by_key(|existing| existing.key.step);
        if self.checkpoints.len() > MAX_CHECKPOINTS {
            let configured = self.spec.retention().and_then(|rule| rule.best);
            let best_count = if keeps_best {
                configured.unwrap_or(1)
            } else {
                0
            };
            let keys = Vec::from_iter(self.checkpoints.iter().map(|existing| &existing.key));
            let best = Vec::from_iter(best_steps(&keys, &self.evaluations, best_count));
            let oldest = keys.iter().position(|key| !best.contains(&key.step));
            self.checkpoints.remove(oldest.unwrap_or(0));
        }
    }
}

/// Checks that a repeated report of an epoch has the sums that were recorded first.
fn check_sums(job: &Job, evaluation: &Evaluation) -> Result<(), Rejection> {
    let mut recorded = job.evaluations.iter();
    let first = recorded.find(|first| first.step == evaluation.step);
    match (first.and_then(|first| first.epoch), evaluation.epoch) {
        (Some(recorded), Some(given)) if recorded != given => Err(Rejection::EpochDiffers {
            step: evaluation.step,
            given,
            recorded,
        }),
        (Some(_) | None, Some(_) | None) => Ok(()),
    }
}

/// Validates an evaluation, which must cover the whole test split, and returns whether it is
/// already recorded. `may_be_late` (elastic clusters only) accepts it after a later epoch's, which
/// happens if its first reporter was lost.
fn check_evaluation(
    job: &Job,
    evaluation: &Evaluation,
    may_be_late: bool,
) -> Result<bool, Rejection> {
    let Evaluation {
        step,
        samples,
        correct,
        ..
    } = *evaluation;
    let expected = job
        .dataset
        .as_ref()
        .map_or(samples, |dataset| dataset.test_samples);
    // A Trainer may skip a validation. If its data has no length, `expected` is a lower bound.
    let is_trainers_count = job.spec.runs_trainer_loop() && (samples == 0 || samples > expected);
    if samples != expected && !is_trainers_count {
        return Err(Rejection::EvaluationIncomplete {
            step,
            given: samples,
            expected,
        });
    }
    if correct > samples {
        return Err(Rejection::EvaluationImpossible {
            step,
            correct,
            samples,
        });
    }
    let mut newest_first = job.evaluations.iter().rev();
    if let Some(first) = newest_first.find(|first| first.step == step) {
        let recorded = first.correct;
        if recorded != correct {
            return Err(Rejection::EvaluationDiffers {
                step,
                given: correct,
                recorded,
            });
        }
        return Ok(true);
    }
    match job.evaluations.last() {
        Some(newest) if newest.step > step && !may_be_late => Err(Rejection::EvaluationTooLate {
            given: step,
            newest: newest.step,
        }),
        Some(_) | None => Ok(false),
    }
}

/// Checks that `step` is in the range that the generation contributed to the job's history.
///
/// `allow_start_step` (elastic clusters only) lets a generation start by writing a checkpoint that
/// its predecessor did not finish.
pub(super) fn check_step_in_generation(
    job: &Job,
    generation: &GenerationRecord,
    step: StepIndex,
    allow_start_step: bool,
) -> Result<(), Rejection> {
    let Some(contribution) = job.contribution(generation.number) else {
        // The whole generation was rolled back.
        return Err(job.stale_generation(generation.number));
    };
    let is_past_start = allow_start_step || step > generation.start;
    if is_past_start && contribution.contains(step) {
        return Ok(());
    }
    Err(Rejection::CheckpointOutside {
        step,
        generation: generation.number,
        start: generation.start,
        end: contribution.end,
    })
}

/// Checks that there is exactly one slice per rank, and that all report the same weights digest,
/// which it returns.
fn check_slices(
    key: &CheckpointKey,
    slices: &[SliceReport],
    members: usize,
) -> Result<Digest, Rejection> {
    let (step, generation) = (key.step, key.generation);
    let incomplete = |rank, rank_slices| Rejection::SlicesIncomplete {
        step,
        generation,
        given: slices.len(),
        members,
        rank,
        slices: rank_slices,
    };
    let ranks = slices.iter().map(|report| report.slice.rank.0);
    if let Some((rank, count)) = find_miscounted(ranks, members) {
        return Err(incomplete(Rank(rank), count));
    }
    let first = slices.first().ok_or_else(|| incomplete(Rank(0), 0))?;
    match slices
        .iter()
        .find(|other| other.weights_sha256 != first.weights_sha256)
    {
        None => Ok(first.weights_sha256.clone()),
        Some(other) => Err(Rejection::WeightsDiffer {
            step,
            first: first.slice.rank,
            first_digest: first.weights_sha256.clone(),
            other: other.slice.rank,
            other_digest: other.weights_sha256.clone(),
        }),
    }
}
