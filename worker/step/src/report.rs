//! The results of a training step and of an evaluation, as an engine returns them to the worker's
//! training loop. Totals are summed over the *members*, the workers that train together.

use crate::counts::Counts;

/// Whether one member's own data shards (parts of the batch) gave finite values, before the
/// all-reduce. It tells which member should diagnose a NaN.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OwnShards {
    #[default]
    Finite,
    /// A loss or a buffer is not finite.
    BadLoss,
    BadGradients,
    /// The losses are finite, and the gradients are not measured.
    Unknown,
}

impl OwnShards {
    /// Both arguments describe this member alone. `are_gradients_finite` is `None` if the gradients
    /// were not measured.
    pub fn new(counts: &Counts, are_gradients_finite: Option<bool>) -> Self {
        match are_gradients_finite {
            _ if counts.not_finite > 0 => Self::BadLoss,
            Some(true) => Self::Finite,
            Some(false) => Self::BadGradients,
            None => Self::Unknown,
        }
    }
}

/// The result of a step, summed over all members.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct StepReport {
    pub samples: u64,
    /// Correct top-1 predictions; `None` unless the network is a classifier.
    pub correct: Option<u64>,
    /// Mean loss per sample.
    pub loss: f64,
    /// The gradients were not finite: the samples are consumed, nothing else changed.
    pub skipped: bool,
    /// How many times the step was computed: more than once if gradients overflowed their scales.
    pub runs: u32,
    /// Members that were still writing a checkpoint when the step began.
    pub writers: u64,
    /// Members that knew of a recent checkpoint when the step began.
    pub recent_checkpoints: u64,
    /// The number of the next generation (set of workers), summed over the members that are ready
    /// to switch to it.
    pub next_generation_sum: u64,
}

/// Exact counts of an evaluation, over all members.
#[derive(Clone, Debug, PartialEq)]
pub struct EvaluationCounts {
    pub samples: u64,
    /// Correct top-1 predictions.
    pub correct: u64,
    /// Mean per sample: cross-entropy without label smoothing for a classifier, otherwise the
    /// task's loss.
    pub loss: f64,
    /// The values of all other metrics, in the order of their names. A script with a Trainer
    /// appends its accuracy as it reported it, which may be a percentage, to rank epochs by.
    pub metrics: Vec<f64>,
}
