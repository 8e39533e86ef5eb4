//! Which committed checkpoints are not kept.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use convoy_common::ids::{EpochIndex, StepIndex};
use convoy_common::spec::CheckpointSpec;
use serde::{Deserialize, Serialize};

use crate::records::{Checkpoint, CheckpointKey, Evaluation};

/// What a job's spec wants kept, besides what always is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    /// So many of the newest; 0 is taken for 1.
    pub last: u32,
    /// The first of each epoch whose number of completed epochs is a multiple of this.
    pub every_epochs: Option<u32>,
    /// So many of the best.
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

/// The checkpoints that go, oldest first. Whatever the rule says these stay: the newest, the final one, one without a manifest (it is
/// still to be written, and nobody can restore from it), and those of the steps `in_use`, which members may still read. A job that loses
/// its newest checkpoint restores from the one before: it stays if `last` is 2 or more.
#[must_use]
pub fn superfluous<'c>(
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
    let mut kept = newest(&complete, rule.last);
    if let Some(every) = rule.every_epochs {
        kept.extend(of_epochs(&complete, every));
    }
    if let Some(count) = rule.best {
        kept.extend(best(&complete, evaluations, count));
    }
    kept.extend(in_use);
    complete.retain(|key| !key.last && !kept.contains(&key.step));
    complete
}

/// The best checkpoint; none before one of them was evaluated.
#[must_use]
pub fn best_checkpoint(
    checkpoints: &[Checkpoint],
    evaluations: &[Evaluation],
) -> Option<StepIndex> {
    let keys: Vec<&CheckpointKey> = checkpoints
        .iter()
        .map(|checkpoint| &checkpoint.key)
        .collect();
    best(&keys, evaluations, 1).next()
}

/// The step of the best evaluation, with or without a checkpoint. Of equally good ones it is that
/// of [`best_checkpoint`].
#[must_use]
pub fn best_step(checkpoints: &[Checkpoint], evaluations: &[Evaluation]) -> Option<StepIndex> {
    let kept = best_checkpoint(checkpoints, evaluations);
    let best = evaluations
        .iter()
        .max_by_key(|one| (rank(one), Some(one.step) == kept));
    best.map(|one| one.step)
}

/// Evaluations from before an upgrade of the cluster lack the validation split, and rank lowest.
fn rank(evaluation: &Evaluation) -> (bool, u64) {
    (evaluation.validation.is_some(), evaluation.decisive())
}

fn newest(complete: &[&CheckpointKey], count: u32) -> BTreeSet<StepIndex> {
    let steps = complete.iter().rev().map(|key| key.step);
    steps.take(count.max(1) as usize).collect()
}

/// The first checkpoint after each multiple of so many epochs: that of the epoch's end, unless it was left out.
fn of_epochs(complete: &[&CheckpointKey], every: u32) -> impl Iterator<Item = StepIndex> {
    let mut first: BTreeMap<EpochIndex, StepIndex> = BTreeMap::new();
    for key in complete {
        let epochs = key.epoch.0;
        if epochs > 0 && epochs.is_multiple_of(every) {
            first.entry(key.epoch).or_insert(key.step);
        }
    }
    first.into_values()
}

/// Those with the best evaluations of the same step; of equally good ones the newer.
pub(crate) fn best(
    complete: &[&CheckpointKey],
    evaluations: &[Evaluation],
    count: u32,
) -> impl Iterator<Item = StepIndex> {
    let evaluated = complete.iter().filter_map(|key| {
        let evaluation = evaluations.iter().find(|found| found.step == key.step)?;
        Some((rank(evaluation), key.step))
    });
    let mut ranked: Vec<_> = evaluated.collect();
    ranked.sort_by_key(|rank| Reverse(*rank));
    ranked
        .into_iter()
        .take(count as usize)
        .map(|(.., step)| step)
}
