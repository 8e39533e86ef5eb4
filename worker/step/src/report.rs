//! What a step and an evaluation return; the same on every member.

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
