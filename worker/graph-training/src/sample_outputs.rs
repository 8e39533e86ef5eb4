//! Collects the network's logits or loss for each sample of a step, by data shard (part of the
//! batch). The worker writes them to the job's per-sample loss files.
//!
//! **Invariant:** this only reads tensors that the step computes anyway, so it does not affect the
//! results of training.

use convoy_data::Batch;
use convoy_replay::losses::{Scores, ShardOutputs};
use convoy_step::report::OwnShards;
use tch::{TchError, Tensor};

use crate::mixing::MixRatio;
use crate::readback::ReadbackKind;
use crate::trainer::Trainer;

/// The outputs of this worker's shards in the current computation of a step.
#[derive(Default)]
pub(crate) struct SampleOutputs {
    pub(crate) own_shards: OwnShards,
    is_enabled: bool,
    /// Set once the custom loss turns out not to sum one value per sample. Its values could match
    /// one shard's length by chance, but the startup check (`canary`) runs two shards, which
    /// reveals that.
    lacks_sample_losses: bool,
    shards: Vec<ShardOutputs>,
    /// How many of `shards` have their scores. On a GPU, scores arrive later, when the results are
    /// read back.
    scored: usize,
}

impl SampleOutputs {
    pub(crate) fn clear(&mut self) {
        self.shards.clear();
        self.scored = 0;
    }

    /// Adds the logits or losses of the oldest shard that awaits them, if there is one.
    pub(crate) fn add_scores(&mut self, values: &[f32]) {
        if let Some(shard) = self.shards.get_mut(self.scored) {
            let (Scores::Logits(scores) | Scores::Losses { losses: scores, .. }) =
                &mut shard.scores;
            scores.extend_from_slice(values);
            self.scored += 1;
        }
    }
}

impl Trainer {
    /// Turns the collection for [`Trainer::take_shard_outputs`] on or off.
    pub fn record_samples(&mut self, is_enabled: bool) {
        self.sample_outputs.is_enabled = is_enabled;
    }

    /// Whether this member's own shards were finite in the latest step.
    #[must_use]
    pub fn own_shards(&self) -> OwnShards {
        self.sample_outputs.own_shards
    }

    /// The outputs of this member's shards in the latest step.
    pub fn take_shard_outputs(&mut self) -> Vec<ShardOutputs> {
        std::mem::take(&mut self.sample_outputs.shards)
    }

    /// Call this after a shard's forward pass, and before its predictions are counted.
    pub(crate) fn collect_outputs(
        &mut self,
        batch: &Batch,
        mix_ratio: Option<MixRatio>,
    ) -> Result<(), TchError> {
        let (is_classifier, losses) = (self.task().is_classifier, self.sample_losses(batch.len())?);
        if !self.sample_outputs.is_enabled || !(is_classifier || losses.is_some()) {
            return Ok(());
        }
        let outputs = unscored_outputs(batch, mix_ratio, is_classifier);
        self.sample_outputs.shards.push(outputs);
        match losses {
            Some(losses) if self.device_type.is_gpu() => {
                self.readback.push(ReadbackKind::SampleLosses, &losses)?;
            }
            Some(losses) => self.sample_outputs.add_scores(&Vec::try_from(losses)?),
            // A classifier's scores are its logits, which are added when its predictions are
            // counted.
            None => {}
        }
        Ok(())
    }

    /// Each sample's loss in the latest pass, if the custom loss provides it. `None` for a
    /// classifier, whose logits are recorded instead.
    pub(crate) fn sample_losses(&mut self, samples: usize) -> Result<Option<Tensor>, TchError> {
        let Some(losses) = self.model.take_sample_losses()? else {
            return Ok(None);
        };
        self.sample_outputs.lacks_sample_losses |= losses.size() != [samples as i64];
        let is_usable = !self.sample_outputs.lacks_sample_losses && !self.task().is_classifier;
        Ok(is_usable.then_some(losses))
    }
}

/// Creates a shard's outputs, still without scores. After mixup or CutMix, each image is attributed
/// to the sample that has the larger share in it.
pub(crate) fn unscored_outputs(
    batch: &Batch,
    mix_ratio: Option<MixRatio>,
    is_classifier: bool,
) -> ShardOutputs {
    let (labels, scores) = match is_classifier {
        true => (batch.labels.clone(), Scores::Logits(Vec::new())),
        false => (Vec::new(), Scores::losses(Vec::new())),
    };
    let mut outputs = ShardOutputs {
        shard: batch.request.shard.0,
        samples: batch.samples.clone(),
        labels,
        scores,
    };
    // Each image's partner is its counterpart in the reversed batch.
    if mix_ratio.is_some_and(|ratio| ratio.lambda < 0.5) {
        outputs.samples.reverse();
        outputs.labels.reverse();
    }
    outputs
}
