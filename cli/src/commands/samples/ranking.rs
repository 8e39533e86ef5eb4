//! Summarises the recorded losses of each training sample in constant memory, and ranks the samples
//! by mean loss for `convoy samples`.

use convoy_replay::losses::SampleLoss;

/// How many distinct predicted classes are counted per sample. If there are more, the Space-Saving
/// algorithm (Metwally et al., 2005) still keeps every class that makes up more than a quarter of
/// the predictions.
const COUNTED_CLASSES: usize = 4;

/// What happened to one sample in training. A *visit* is one occurrence of it in a step.
#[derive(Clone, Debug, Default)]
pub(super) struct SampleHistory {
    pub(super) visits: u32,
    /// The visits with a finite loss. The loss and prediction statistics count only these, since
    /// one bad sample can turn the losses of all samples in its data shard into NaN.
    finite_visits: u32,
    loss_sum: f64,
    last_loss: f32,
    pub(super) label: Option<u32>,
    /// Classes with their counts, the most frequent first.
    predictions: [(u32, u32); COUNTED_CLASSES],
    /// The number of visits in which the prediction matched the label.
    pub(super) correct: u32,
    /// Wrong predictions that followed a correct one (Toneva et al., 2019).
    pub(super) forgotten: u32,
    was_correct: bool,
}

impl SampleHistory {
    /// Records a visit. Visits must be added in training order.
    pub(super) fn add(&mut self, visit: SampleLoss) {
        self.visits += 1;
        self.label = visit.label.or(self.label);
        if !visit.loss.is_finite() {
            return;
        }
        self.finite_visits += 1;
        self.loss_sum += f64::from(visit.loss);
        self.last_loss = visit.loss;
        if let Some((label, prediction)) = visit.label.zip(visit.prediction) {
            let is_correct = label == prediction;
            self.correct += u32::from(is_correct);
            self.forgotten += u32::from(self.was_correct && !is_correct);
            self.was_correct = is_correct;
            self.count_prediction(prediction);
        }
    }

    fn count_prediction(&mut self, class: u32) {
        let counted = self.predictions.iter().position(|entry| entry.0 == class);
        // A class that is not counted yet replaces the least frequent one, and inherits its count.
        let slot = counted.unwrap_or(COUNTED_CLASSES - 1);
        let count = self.predictions[slot].1 + 1;
        self.predictions[slot] = (class, count);
        // Move the entry ahead of all whose count is not greater, to keep the order. Ties thus
        // favour the latest prediction, since the model improves.
        let rank = self.predictions[..slot].partition_point(|entry| entry.1 > count);
        self.predictions[rank..=slot].rotate_right(1);
    }

    pub(super) fn usual_prediction(&self) -> Option<u32> {
        let (class, count) = self.predictions[0];
        (count > 0).then_some(class)
    }

    /// `None` if the loss was never finite.
    pub(super) fn mean_loss(&self) -> Option<f64> {
        (self.finite_visits > 0).then(|| self.loss_sum / f64::from(self.finite_visits))
    }

    pub(super) fn last_loss(&self) -> Option<f64> {
        (self.finite_visits > 0).then_some(f64::from(self.last_loss))
    }

    /// The ranking score. A sample whose loss was never finite ranks last, since another sample may
    /// have been the cause.
    fn suspicion(&self) -> f64 {
        self.mean_loss().unwrap_or(f64::NEG_INFINITY)
    }
}

/// The indexes of all visited samples, the most suspect first.
pub(super) fn rank(histories: &[SampleHistory]) -> Vec<usize> {
    let visited = (0..histories.len()).filter(|index| histories[*index].visits > 0);
    let mut scores = Vec::from_iter(visited.map(|index| (histories[index].suspicion(), index)));
    scores.sort_by(|a, b| b.0.total_cmp(&a.0));
    scores.into_iter().map(|(_, index)| index).collect()
}
