//! The counters that the members (workers) of a group all-reduce at the end of each step or
//! evaluation. Besides samples and loss, they carry the flags from which all members make the same
//! decisions, such as when to save a checkpoint or switch to a new group.

use convoy_common::ids::Generation;

/// The length of the *control vector*, the array of i64 in which the counters are all-reduced.
pub const CONTROL_ELEMENTS: usize = 12;

/// A loss of 1.0 in fixed point, which makes the sum independent of order. The resolution of 2^-20
/// is finer than any display, and 2^43 samples with a loss of 1 fit.
pub const LOSS_FIXED_ONE: f64 = 1_048_576.0;
/// Each micro-batch's loss is clamped to this, to keep the total within i64.
pub const MAX_LOSS: f64 = 1e9;

/// What a member tells the others in each step, so that all decide alike whether to save.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CheckpointStatus {
    /// Whether the member is still writing a checkpoint.
    pub is_writing: bool,
    /// Whether the member knows of a checkpoint newer than `checkpoints.every_minutes`.
    pub is_recent: bool,
}

/// One member's counters or, after the all-reduce, the group's totals.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub samples: u64,
    /// The wrapping sum of the samples' hashes, which verifies that an epoch uses each sample once.
    pub hash_sum: u64,
    pub correct: u64,
    /// The summed loss, in units of `1 / LOSS_FIXED_ONE`.
    loss_fixed: i64,
    /// Micro-batches that produced a non-finite loss or buffer.
    pub not_finite: u64,
    /// Members whose script has validated inside the step.
    pub validations: u64,
    /// Members whose script wants the job to end with the step.
    pub stop_requests: u64,
    /// Members that are still writing a checkpoint.
    pub writers: u64,
    /// Members that know of a recent checkpoint.
    pub recent_checkpoints: u64,
    /// Corrupt samples.
    pub skipped_samples: u64,
    /// When two members compute the same data to check each other, one adds its hash and the other
    /// subtracts its own. The total is 0 if they agree.
    pub comparison: u64,
    /// The number of the next generation (set of workers), summed over the members that are ready
    /// to switch to it.
    pub next_generation_sum: u64,
}

impl Counts {
    /// A member's counters before its first micro-batch.
    pub fn for_member(checkpoint: CheckpointStatus, next_generation: Generation) -> Self {
        Self {
            writers: u64::from(checkpoint.is_writing),
            recent_checkpoints: u64::from(checkpoint.is_recent),
            next_generation_sum: next_generation.0,
            ..Self::default()
        }
    }

    /// Adds the summed loss of a micro-batch.
    pub fn add_loss(&mut self, loss_sum: f64) {
        if loss_sum.is_finite() {
            self.loss_fixed +=
                (loss_sum.clamp(-MAX_LOSS, MAX_LOSS) * LOSS_FIXED_ONE).round_ties_even() as i64;
        } else {
            self.not_finite += 1;
        }
    }

    /// For totals whose loss lacks the skipped samples. Scales it up, so that its mean is that of
    /// the other samples.
    pub fn average_loss_over_kept_samples(&mut self) {
        let kept = self.samples.saturating_sub(self.skipped_samples).max(1);
        let scaled = i128::from(self.loss_fixed) * i128::from(self.samples) / i128::from(kept);
        self.loss_fixed = scaled.clamp(i64::MIN.into(), i64::MAX.into()) as i64;
    }

    pub fn mean_loss(&self) -> f64 {
        if self.not_finite > 0 {
            f64::NAN
        } else {
            self.loss_fixed as f64 / LOSS_FIXED_ONE / self.samples.max(1) as f64
        }
    }

    /// Packs the counters into the control vector, which is all-reduced by addition.
    pub fn to_control(self) -> [i64; CONTROL_ELEMENTS] {
        let bits = u64::cast_signed;
        [
            bits(self.samples),
            bits(self.hash_sum),
            bits(self.correct),
            self.loss_fixed,
            bits(self.not_finite),
            bits(self.validations),
            bits(self.stop_requests),
            bits(self.writers),
            bits(self.recent_checkpoints),
            bits(self.skipped_samples),
            bits(self.next_generation_sum),
            bits(self.comparison),
        ]
    }

    pub fn from_control(values: &[i64]) -> Self {
        let bits = |index: usize| values[index].cast_unsigned();
        Self {
            samples: bits(0),
            hash_sum: bits(1),
            correct: bits(2),
            loss_fixed: values[3],
            not_finite: bits(4),
            validations: bits(5),
            stop_requests: bits(6),
            writers: bits(7),
            recent_checkpoints: bits(8),
            skipped_samples: bits(9),
            next_generation_sum: bits(10),
            comparison: bits(11),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_counter_returns_to_its_own_word() {
        let words: [i64; CONTROL_ELEMENTS] = std::array::from_fn(|index| -1 - index as i64);
        assert_eq!(Counts::from_control(&words).to_control(), words);
    }
}
