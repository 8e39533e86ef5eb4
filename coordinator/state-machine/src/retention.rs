//! The checkpoint retention policy: decides which committed checkpoints can be deleted.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use convoy_common::ids::{EpochIndex, StepIndex};
use convoy_common::spec::CheckpointSpec;
use serde::{Deserialize, Serialize};

use crate::records::{Checkpoint, CheckpointKey, Evaluation};

/// The checkpoints that a job's spec retains, in addition to those that are always retained.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    /// The number of newest checkpoints; 0 is treated as 1.
    pub last: u32,
    /// Retains the first checkpoint after each multiple of this many epochs.
    pub every_epochs: Option<u32>,
    /// The number of best checkpoints.
    pub best: Option<u32>,
}

impl From<&CheckpointSpec> for Retention {
    fn from(spec: &CheckpointSpec) -> Self {
        Self {
            last: spec.keep_last,
            every_epochs: spec.keep_every,
            best: spec.keep_best,
        }
    }
}

/// The checkpoints to delete, oldest first. Never includes the newest, the final one, one whose
/// manifest is not written yet, or the steps `in_use`, which members may still read. With `last` of
/// 2 or more, a job that loses its newest checkpoint can restore the previous one.
#[must_use]
pub fn expired_checkpoints<'c>(
    checkpoints: &'c [Checkpoint],
    evaluations: &[Evaluation],
    rule: Retention,
    in_use: impl IntoIterator<Item = StepIndex>,
) -> Vec<&'c CheckpointKey> {
    let mut complete: Vec<&CheckpointKey> = checkpoints
        .iter()
        .filter(|checkpoint| checkpoint.manifest_written)
        .map(|checkpoint| &checkpoint.key)
        .collect();
    complete.sort_by_key(|key| key.step);
    let mut retained = newest_steps(&complete, rule.last);
    if let Some(every) = rule.every_epochs {
        retained.extend(epoch_milestones(&complete, every));
    }
    if let Some(count) = rule.best {
        retained.extend(best_steps(&complete, evaluations, count));
    }
    retained.extend(in_use);
    complete.retain(|key| !key.last && !retained.contains(&key.step));
    complete
}

/// The step of the checkpoint with the best evaluation; `None` until a checkpoint has been
/// evaluated.
#[must_use]
pub fn best_checkpoint(
    checkpoints: &[Checkpoint],
    evaluations: &[Evaluation],
) -> Option<StepIndex> {
    let keys: Vec<&CheckpointKey> = checkpoints
        .iter()
        .map(|checkpoint| &checkpoint.key)
        .collect();
    best_steps(&keys, evaluations, 1).next()
}

/// The step of the best evaluation, with or without a checkpoint. [`best_checkpoint`] wins a tie.
#[must_use]
pub fn best_step(checkpoints: &[Checkpoint], evaluations: &[Evaluation]) -> Option<StepIndex> {
    let best_saved = best_checkpoint(checkpoints, evaluations);
    let best = evaluations.iter().max_by_key(|evaluation| {
        let is_saved = Some(evaluation.step) == best_saved;
        (rank(evaluation), is_saved, tie_rank(evaluation))
    });
    best.map(|evaluation| evaluation.step)
}

/// Orders evaluations; higher is better. Those without validation results predate a cluster upgrade
/// and are not comparable, so they rank below all others. So does the end of an epoch that measured
/// nothing.
fn rank(evaluation: &Evaluation) -> (bool, bool, u64) {
    let is_measured = evaluation.samples > 0;
    let has_validation = evaluation.validation.is_some();
    (is_measured, has_validation, evaluation.ranking_score())
}

/// Orders evaluations of the same [`rank`]; higher is better.
fn tie_rank(evaluation: &Evaluation) -> u64 {
    match evaluation.older_wins_tie {
        true => u64::MAX - evaluation.step.0,
        false => evaluation.step.0,
    }
}

fn newest_steps(complete: &[&CheckpointKey], count: u32) -> BTreeSet<StepIndex> {
    let steps = complete.iter().rev().map(|key| key.step);
    steps.take(count.max(1) as usize).collect()
}

/// The first checkpoint after each multiple of `every` epochs: the one at the epoch's end, unless
/// that was skipped.
fn epoch_milestones(complete: &[&CheckpointKey], every: u32) -> impl Iterator<Item = StepIndex> {
    let mut first: BTreeMap<EpochIndex, StepIndex> = BTreeMap::new();
    for key in complete {
        let epochs = key.epoch.0;
        if epochs > 0 && epochs.is_multiple_of(every) {
            first.entry(key.epoch).or_insert(key.step);
        }
    }
    first.into_values()
}

/// The steps of the `count` checkpoints with the best evaluations.
pub(crate) fn best_steps(
    complete: &[&CheckpointKey],
    evaluations: &[Evaluation],
    count: u32,
) -> impl Iterator<Item = StepIndex> {
    let evaluated = complete.iter().filter_map(|key| {
        let evaluation = evaluations
            .iter()
            .find(|candidate| candidate.step == key.step)?;
        Some((rank(evaluation), tie_rank(evaluation), key.step))
    });
    let mut ranked: Vec<_> = evaluated.collect();
    ranked.sort_by_key(|rank| Reverse(*rank));
    ranked
        .into_iter()
        .take(count as usize)
        .map(|(.., step)| step)
}
