//! Tallies an evaluation's predictions on the host. They are downloaded in large chunks, so that
//! the device does not wait for the host after each micro-batch.

use convoy_common::task::Task;
use convoy_data::Batch;
use convoy_metrics::MetricAccumulator;
use tch::{Device, Kind, TchError, Tensor};

use crate::accuracy::argmax;

/// The most classes for a dense confusion matrix, which is quadratic in them and takes 8 MB here.
const MAX_CONFUSION_CLASSES: usize = 1_000;
/// Up to 16 MB of predictions and targets are buffered before counting.
const MAX_PENDING_VALUES: usize = 1 << 22;

/// One worker's prediction counts for an evaluation.
pub struct PredictionCounts {
    /// For the standard metrics.
    pub tally: MetricAccumulator,
    /// A row for each true class, a column for each predicted one. Empty unless the network is a
    /// classifier of at most 1,000 classes.
    pub confusions: Vec<i64>,
    /// Replaces `confusions` for a classifier with more classes. It is indexed by sample, up to
    /// this worker's last one. Each entry is the index of the sample's cell in the matrix plus 1,
    /// or 0 if this worker did not count the sample. The workers' vectors can thus be merged by
    /// addition.
    pub cells: Option<Vec<i64>>,
    classes: usize,
    pending: Vec<PendingBatch>,
    pending_values: usize,
}

/// A micro-batch that is not counted yet.
struct PendingBatch {
    samples: Vec<u64>,
    predictions: Tensor,
    fields: Vec<Vec<f32>>,
}

impl PredictionCounts {
    pub(crate) fn new(task: &Task) -> Self {
        let classes = task.classes as usize;
        let has_matrix = task.is_classifier && classes <= MAX_CONFUSION_CLASSES;
        Self {
            tally: MetricAccumulator::new(task),
            confusions: vec![0; if has_matrix { classes * classes } else { 0 }],
            cells: (task.is_classifier && !has_matrix).then(Vec::new),
            classes,
            pending: Vec::new(),
            pending_values: 0,
        }
    }

    /// `predictions` holds one row per sample, flattened.
    pub(crate) fn add(&mut self, batch: &Batch, predictions: &Tensor) -> Result<(), TchError> {
        let fields = match batch.fields.as_slice() {
            // A classifier has no fields; its labels are the only target.
            [] => vec![batch.labels.iter().map(|label| *label as f32).collect()],
            fields => fields.to_vec(),
        };
        self.pending_values += predictions.numel() + fields.iter().map(Vec::len).sum::<usize>();
        self.pending.push(PendingBatch {
            samples: batch.samples.clone(),
            // Copy, since the predictions may be a view of inputs that the next micro-batch
            // overwrites.
            predictions: predictions.f_to_dtype(Kind::Float, false, true)?,
            fields,
        });
        if self.pending_values >= MAX_PENDING_VALUES {
            self.flush()?;
        }
        Ok(())
    }

    /// Downloads and counts all pending batches.
    pub(crate) fn flush(&mut self) -> Result<(), TchError> {
        let pending = std::mem::take(&mut self.pending);
        self.pending_values = 0;
        if pending.is_empty() {
            return Ok(());
        }
        let parts = Vec::from_iter(pending.iter().map(|batch| &batch.predictions));
        let all = Vec::<f32>::try_from(Tensor::f_cat(&parts, 0)?.f_to_device(Device::Cpu)?)?;
        let mut rest = all.as_slice();
        for batch in &pending {
            let rows;
            (rows, rest) = rest.split_at(batch.predictions.numel());
            self.tally.add(&batch.samples, rows, &batch.fields);
            self.add_confusions(rows, batch);
        }
        Ok(())
    }

    /// Adds a classifier's batch to `confusions` or `cells`. Skips unlabelled (negative) samples.
    fn add_confusions(&mut self, logits: &[f32], batch: &PendingBatch) {
        if self.confusions.is_empty() && self.cells.is_none() {
            return;
        }
        let rows = logits.chunks_exact(self.classes).zip(&batch.fields[0]);
        let labelled = rows.enumerate().filter(|(_, (_, label))| **label >= 0.0);
        for (index, (logits, label)) in labelled {
            let cell = *label as usize * self.classes + argmax(logits).unwrap_or(0);
            match (&mut self.cells, batch.samples.get(index)) {
                (None, _) => self.confusions[cell] += 1,
                (Some(cells), Some(&sample)) => {
                    cells.resize(cells.len().max(sample as usize + 1), 0);
                    cells[sample as usize] = cell as i64 + 1;
                }
                // A batch without sample indexes has no position in `cells`.
                (Some(_), None) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use convoy_data::NO_LABEL;

    use super::*;
    use crate::tests::labelled_batch;

    #[test]
    fn predictions_are_counted_by_class() {
        let mut counts = PredictionCounts::new(&Task::classifier([1, 8, 8], 3));
        let logits = Tensor::from_slice(&[0.1_f32, 0.9, 0.0, 3.0, -1.0, 2.0, 0.0, 1.0, 0.0]);
        for labels in [[1, 2, 2], [1, 2, 2], [NO_LABEL; 3]] {
            counts.add(&labelled_batch(&labels), &logits).unwrap();
        }
        counts.flush().unwrap();
        assert_eq!(counts.confusions, [0, 0, 0, 0, 2, 0, 2, 2, 0]);
        assert_eq!(counts.tally.results()[0].value, Some(2.0 / 6.0));
    }

    #[test]
    fn predictions_for_many_classes_are_stored_per_sample() {
        let mut counts = PredictionCounts::new(&Task::classifier([1, 8, 8], 1_001));
        let mut logits = vec![0.0_f32; 3 * 1_001];
        (logits[1_000], logits[2 * 1_001 + 7]) = (1.0, 1.0);
        let batch = labelled_batch(&[1_000, NO_LABEL, 2]);
        counts.add(&batch, &Tensor::from_slice(&logits)).unwrap();
        counts.flush().unwrap();
        assert!(counts.confusions.is_empty());
        assert_eq!(counts.cells.unwrap(), [1_001 * 1_001, 0, 2 * 1_001 + 8]);
    }
}
