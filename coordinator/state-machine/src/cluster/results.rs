//! What a running generation brings: progress, evaluations, checkpoints.

use convoy_common::ids::{JobId, Rank, StepIndex, WorkerRef};

use super::Cluster;
use crate::command::{Answer, Fence, Outcome};
use crate::job::Job;
use crate::limits::{MAX_CHECKPOINTS, MAX_EVALUATIONS};
use crate::records::{
    Checkpoint, CheckpointKey, ClassResults, Digest, Evaluation, GenerationRecord, Progress,
    SliceReport,
};
use crate::refusal::Refusal;
use crate::retention::{best, best_step};
use crate::version::ClusterVersion;

impl Cluster {
    pub(super) fn record_progress(&mut self, by: &Fence, mut progress: Progress) -> Answer {
        self.fenced_newest(by)?;
        if !self.is_elastic() {
            // Older builds don't keep it, and replicas must not differ.
            progress.time = None;
        }
        let keeps_rate = self.version >= ClusterVersion::PORTABLE;
        let job = self.changed_job(&by.worker.job)?;
        if keeps_rate {
            job.measure_rate(&progress);
        }
        job.set_progress(progress);
        job.hardware.is_move_requested = false;
        Ok(Outcome::Done)
    }

    pub(super) fn record_evaluation(&mut self, by: &Fence, mut evaluation: Evaluation) -> Answer {
        evaluation.cut();
        let job = if self.is_elastic() {
            let job = self.fenced_history(by, evaluation.step)?;
            check_sums(job, &evaluation)?;
            job
        } else {
            self.fenced_newest(by)?
        };
        if is_recorded(job, &evaluation, self.is_elastic())? {
            return Ok(Outcome::Unchanged);
        }
        let is_elastic = self.is_elastic();
        let keeps_best = self.version() >= ClusterVersion::PORTABLE;
        let job = self.changed_job(&by.worker.job)?;
        let evaluations = &mut job.evaluations;
        let place = evaluations.partition_point(|known| known.step < evaluation.step);
        evaluations.insert(place, evaluation);
        if let Some(last_old) = evaluations.len().checked_sub(MAX_EVALUATIONS + 1) {
            if is_elastic {
                job.forget_epoch(last_old);
            }
            // Without its evaluation a checkpoint has no rank, and `keep_best` would delete it.
            let best = best_step(&job.checkpoints, &job.evaluations);
            let saved = |step| job.checkpoints.iter().any(|known| known.key.step == step);
            let is_needed = |step| keeps_best && (Some(step) == best || saved(step));
            let old = job
                .evaluations
                .extract_if(..=last_old, |old| !is_needed(old.step));
            old.for_each(drop);
        }
        Ok(Outcome::Done)
    }

    pub(super) fn record_classes(&mut self, by: &Fence, mut results: ClassResults) -> Answer {
        self.fenced_history(by, results.step)?;
        results.cut();
        self.changed_job(&by.worker.job)?.classes = Some(Box::new(results));
        Ok(Outcome::Done)
    }

    /// A checkpoint after k steps belongs to the generation that ran step k-1, which need not be the current one: slow
    /// checkpoints would starve under churn otherwise.
    pub(super) fn commit_checkpoint(
        &mut self,
        worker: WorkerRef,
        key: CheckpointKey,
        slices: Vec<SliceReport>,
    ) -> Answer {
        let by = Fence {
            worker,
            generation: key.generation,
            attempt: key.attempt,
        };
        let (job, generation) = self.fenced(&by)?;
        check_reach(job, generation, key.step, self.is_elastic())?;
        let weights_sha256 = check_slices(&key, &slices, generation.members.len())?;
        let mut slices: Vec<_> = slices.into_iter().map(|report| report.slice).collect();
        slices.sort_by_key(|slice| slice.rank);
        let holders = self.only_holder(job, &generation.members, &key.folder);
        let committed = Checkpoint {
            key,
            slices,
            weights_sha256,
            manifest_written: false,
            holders,
        };
        self.add_checkpoint(&by.worker.job, committed)
    }

    /// Commits a checkpoint that was checked; one of the same step is the same.
    pub(super) fn add_checkpoint(&mut self, id: &JobId, new: Checkpoint) -> Answer {
        let step = new.key.step;
        let mut known = self.known_job(id)?.checkpoints.iter();
        if let Some(committed) = known.find(|other| other.key.step == step) {
            if committed.weights_sha256 != new.weights_sha256 {
                return Err(Refusal::CheckpointDiffers {
                    step,
                    given: new.weights_sha256,
                    committed: committed.weights_sha256.clone(),
                });
            }
            return Ok(Outcome::Unchanged);
        }
        let newest = self.known_job(id)?.checkpoints.last();
        if self.is_elastic() && newest.map(|newest| newest.key.step) > Some(step) {
            // Said again, of one that was not kept: its files may be gone.
            return Ok(Outcome::Unchanged);
        }
        let keeps_best = self.version() >= ClusterVersion::PORTABLE;
        self.changed_job(id)?.list_checkpoint(new, keeps_best);
        Ok(Outcome::Done)
    }

    pub(super) fn manifest_written(&mut self, by: &Fence, step: StepIndex) -> Answer {
        // Not all who wrote it may be left, so that any worker may do the last part.
        let (job, generation) = if self.is_elastic() {
            self.fenced_worker(by)?
        } else {
            self.fenced(by)?
        };
        let number = generation.number;
        let newest = job.checkpoints.last().map(|checkpoint| checkpoint.key.step);
        let mut checkpoints = job.checkpoints.iter();
        let place = checkpoints.position(|checkpoint| {
            checkpoint.key.step == step && checkpoint.key.generation == number
        });
        let Some(place) = place else {
            return Err(Refusal::UnknownCheckpoint {
                generation: number,
                step,
                newest,
            });
        };
        let (_, writer) = self.current_worker(&by.worker)?;
        let node = writer.node.clone();
        let written = |checkpoint: &Checkpoint| {
            let mut others = checkpoint.holders.iter();
            let is_new = others.any(|holder| holder.node == node && !holder.manifest_written);
            checkpoint.manifest_written && !is_new
        };
        if job.checkpoints.get(place).is_some_and(written) {
            return Ok(Outcome::Unchanged);
        }
        let checkpoints = &mut self.changed_job(&by.worker.job)?.checkpoints;
        if let Some(checkpoint) = checkpoints.get_mut(place) {
            checkpoint.manifest_written = true;
            let mut holders = checkpoint.holders.iter_mut();
            if let Some(own) = holders.find(|holder| holder.node == node) {
                own.manifest_written = true;
            }
        }
        Ok(Outcome::Done)
    }
}

impl Job {
    /// Beyond [`MAX_CHECKPOINTS`] the oldest is forgotten; with `keeps_best`, the oldest that is not
    /// among the best. Its files stay.
    pub(crate) fn list_checkpoint(&mut self, new: Checkpoint, keeps_best: bool) {
        self.checkpoints.push(new);
        self.checkpoints.sort_by_key(|known| known.key.step);
        if self.checkpoints.len() > MAX_CHECKPOINTS {
            let count = self.spec.retention().and_then(|rule| rule.best);
            let count = if keeps_best { count.unwrap_or(1) } else { 0 };
            let keys = Vec::from_iter(self.checkpoints.iter().map(|known| &known.key));
            let best = Vec::from_iter(best(&keys, &self.evaluations, count));
            let oldest = keys.iter().position(|key| !best.contains(&key.step));
            self.checkpoints.remove(oldest.unwrap_or(0));
        }
    }
}

/// Who reports an epoch that was recorded already says the same of it.
fn check_sums(job: &Job, evaluation: &Evaluation) -> Result<(), Refusal> {
    let mut recorded = job.evaluations.iter();
    let first = recorded.find(|first| first.step == evaluation.step);
    match (first.and_then(|first| first.epoch), evaluation.epoch) {
        (Some(recorded), Some(given)) if recorded != given => Err(Refusal::EpochDiffers {
            step: evaluation.step,
            given,
            recorded,
        }),
        (Some(_) | None, Some(_) | None) => Ok(()),
    }
}

/// Whether an evaluation with the same counts is there already; it covers the whole test split. `may_be_late`: whoever reported it
/// first may be gone, so that another's word comes after the next epoch's; clusters that are not elastic know no such.
fn is_recorded(job: &Job, evaluation: &Evaluation, may_be_late: bool) -> Result<bool, Refusal> {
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
    if samples != expected {
        return Err(Refusal::EvaluationIncomplete {
            step,
            given: samples,
            expected,
        });
    }
    if correct > samples {
        return Err(Refusal::EvaluationImpossible {
            step,
            correct,
            samples,
        });
    }
    let mut newest_first = job.evaluations.iter().rev();
    if let Some(first) = newest_first.find(|first| first.step == step) {
        let recorded = first.correct;
        if recorded != correct {
            return Err(Refusal::EvaluationDiffers {
                step,
                given: correct,
                recorded,
            });
        }
        return Ok(true);
    }
    match job.evaluations.last() {
        Some(newest) if newest.step > step && !may_be_late => Err(Refusal::EvaluationTooLate {
            given: step,
            newest: newest.step,
        }),
        Some(_) | None => Ok(false),
    }
}

/// The state after `step` steps is one that the generation held, as a part of the job's history.
///
/// A generation may begin with a checkpoint that the one before it did not finish; clusters that are not elastic know no such.
pub(super) fn check_reach(
    job: &Job,
    generation: &GenerationRecord,
    step: StepIndex,
    may_begin_with_it: bool,
) -> Result<(), Refusal> {
    let Some(contribution) = job.contribution(generation.number) else {
        // The job went back behind all of it.
        return Err(Refusal::StaleGeneration {
            job: job.id.clone(),
            given: generation.number,
            current: job.current_generation(),
        });
    };
    let is_past_start = may_begin_with_it || step > generation.start;
    if is_past_start && contribution.holds(step) {
        return Ok(());
    }
    Err(Refusal::CheckpointOutside {
        step,
        generation: generation.number,
        start: generation.start,
        end: contribution.end,
    })
}

/// Exactly one slice per rank, and all writers name the same weights. Returns their digest.
fn check_slices(
    key: &CheckpointKey,
    slices: &[SliceReport],
    members: usize,
) -> Result<Digest, Refusal> {
    let (step, generation) = (key.step, key.generation);
    let ranks = (0u32..).map(Rank).take(members);
    let beyond = slices.iter().map(|report| report.slice.rank);
    for rank in ranks.chain(beyond) {
        let of_rank = slices
            .iter()
            .filter(|report| report.slice.rank == rank)
            .count();
        if of_rank != 1 || rank.0 as usize >= members {
            let given = slices.len();
            return Err(Refusal::SlicesIncomplete {
                step,
                generation,
                given,
                members,
                rank,
                slices: of_rank,
            });
        }
    }
    let Some(first) = slices.first() else {
        let rank = Rank(0);
        return Err(Refusal::SlicesIncomplete {
            step,
            generation,
            given: 0,
            members,
            rank,
            slices: 0,
        });
    };
    match slices
        .iter()
        .find(|other| other.weights_sha256 != first.weights_sha256)
    {
        None => Ok(first.weights_sha256.clone()),
        Some(other) => Err(Refusal::WeightsDiffer {
            step,
            first: first.slice.rank,
            first_digest: first.weights_sha256.clone(),
            other: other.slice.rank,
            other_digest: other.weights_sha256.clone(),
        }),
    }
}
