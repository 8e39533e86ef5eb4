//! What a step and an evaluation return.

use crate::counts::Counts;

/// What one member knows of its own shards before they are reduced.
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
    /// `counts` and the verdict on the gradients are this member's own.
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
    /// The sum of the generations that the members are ready to switch to.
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
    /// The values of all other metrics, in the order of their names.
    pub metrics: Vec<f64>,
}
