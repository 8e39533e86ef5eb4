//! Counts a classifier's correct top-1 predictions.

use tch::{TchError, Tensor};

/// Counts on the host in a reused buffer, without allocating tensors.
#[derive(Debug)]
pub(crate) struct Accuracy {
    classes: usize,
    logits: Vec<f32>,
}

impl Accuracy {
    /// `classes` is raised to at least 1.
    pub(crate) fn new(classes: u32) -> Self {
        Self {
            classes: classes.max(1) as usize,
            logits: Vec::new(),
        }
    }

    /// Counts the samples whose label has the highest logit. `logits` is `[n, classes]` in f32, and
    /// `labels` has `n` values.
    ///
    /// Ties go to the first class. NaN is never the highest logit.
    pub(crate) fn count_correct(
        &mut self,
        logits: &Tensor,
        labels: &[i64],
    ) -> Result<u64, TchError> {
        let elements = labels.len() * self.classes;
        if self.logits.len() < elements {
            // Reserve an extra row: micro-batches differ by one sample, and the largest may come
            // later.
            self.logits.resize(elements + self.classes, 0.0);
        }
        logits.f_copy_data(&mut self.logits, elements)?;
        Ok(self.count_correct_rows(&self.logits, labels))
    }

    /// The logits of the `samples` samples that [`Accuracy::count_correct`] has just counted.
    pub(crate) fn latest_logits(&self, samples: usize) -> &[f32] {
        &self.logits[..samples * self.classes]
    }

    /// Like [`Accuracy::count_correct`], for row-major logits on the host.
    pub(crate) fn count_correct_rows(&self, logits: &[f32], labels: &[i64]) -> u64 {
        let rows = logits.chunks_exact(self.classes).zip(labels);
        let is_correct = |(logits, label): &(&[f32], &i64)| {
            argmax(logits).is_some_and(|class| i64::try_from(class) == Ok(**label))
        };
        rows.filter(is_correct).count() as u64
    }
}

/// The class with the highest logit; `None` if all logits are NaN.
pub(crate) fn argmax(logits: &[f32]) -> Option<usize> {
    let numbers = logits
        .iter()
        .enumerate()
        .filter(|(_, logit)| !logit.is_nan());
    let best = numbers.reduce(|best, next| if next.1 > best.1 { next } else { best });
    best.map(|(class, _)| class)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(logits: &[f32], classes: u32, labels: &[i64], expected: u64) {
        let tensor = Tensor::from_slice(logits).view([-1, i64::from(classes)]);
        let mut accuracy = Accuracy::new(classes);
        assert_eq!(accuracy.count_correct(&tensor, labels).unwrap(), expected);
        // A column-major tensor gives the same result.
        let transposed = tensor.transpose(0, 1).contiguous().transpose(0, 1);
        assert_eq!(
            accuracy.count_correct(&transposed, labels).unwrap(),
            expected
        );
    }

    #[test]
    fn highest_score_is_the_prediction() {
        let logits = [0.1, 0.9, 0.0, 3.0, -1.0, 2.0];
        check(&logits, 3, &[1, 0], 2);
        check(&logits, 3, &[1, 2], 1);
        check(&logits, 2, &[1, 1, 0], 2);
    }

    #[test]
    fn ties_go_to_the_first_class_and_nan_never_wins() {
        check(&[1.0, 1.0], 2, &[0], 1);
        check(&[1.0, 1.0], 2, &[1], 0);
        check(&[f32::NAN, 1.0], 2, &[1], 1);
        check(&[f32::NAN, f32::NAN], 2, &[0], 0);
        check(&[f32::NEG_INFINITY, f32::NEG_INFINITY], 2, &[0], 1);
    }
}
