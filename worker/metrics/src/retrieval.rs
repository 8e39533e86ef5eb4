//! Recall@k for embeddings: how often a sample's k nearest neighbours in the split, by cosine
//! similarity, include one of its own class.

use crate::{Metric, PredictionInfo, ratio};

const K_VALUES: [usize; 3] = [1, 5, 10];
/// Embeddings are scaled to this norm and stored in 16 bits, so that dot products are exact and
/// fast.
const QUANTIZED_NORM: f64 = 32_000.0;

pub(crate) fn metric_for(
    PredictionInfo { kind, values, .. }: PredictionInfo<'_>,
) -> Option<Box<dyn Metric>> {
    // A prediction without a target kind is an embedding.
    kind.is_none().then(|| Box::new(Recall { values }) as _)
}

pub(crate) struct Recall {
    /// Number of dimensions of an embedding.
    pub(crate) values: usize,
}

impl Metric for Recall {
    fn names(&self) -> &'static [&'static str] {
        &["recall@1", "recall@5", "recall@10"]
    }

    /// Each sample's row holds its class + 1 (0 if it is unlabelled), then its embedding.
    fn state_size(&self) -> (usize, usize) {
        (0, 1 + self.values)
    }

    fn add(&self, embedding: &[f32], target: &[f32], _: &mut [i64], row: &mut [i64]) {
        let values = embedding.iter().map(|value| f64::from(*value));
        let norm = values
            .clone()
            .map(|value| value * value)
            .sum::<f64>()
            .sqrt();
        row[0] = target[0] as i64 + 1;
        for (quantized, value) in row[1..].iter_mut().zip(values) {
            *quantized = (QUANTIZED_NORM * value / norm).round() as i64;
        }
    }

    fn values(&self, _: &[i64], rows: &[i64]) -> Vec<Vec<f64>> {
        let labelled = rows.chunks_exact(1 + self.values).filter(|row| row[0] > 0);
        // The class and the quantised embedding of each labelled sample.
        let samples: Vec<(i64, Vec<i16>)> = labelled
            .map(|row| (row[0], row[1..].iter().map(|value| *value as i16).collect()))
            .collect();
        let ranks: Vec<usize> = (0..samples.len())
            .filter_map(|query| first_hit_rank(&samples, query))
            .collect();
        let recall = |k: usize| {
            ratio(
                ranks.iter().filter(|rank| **rank < k).count() as i64,
                ranks.len() as i64,
            )
        };
        K_VALUES.map(|k| vec![recall(k)]).into()
    }
}

/// The number of other-class samples at least as similar to `query` as its nearest same-class
/// sample. `None` if its class has no other sample.
fn first_hit_rank(samples: &[(i64, Vec<i16>)], query: usize) -> Option<usize> {
    let (class, embedding) = &samples[query];
    let similarity = |other: &[i16]| {
        let products = embedding
            .iter()
            .zip(other)
            .map(|(value, other)| i32::from(*value) * i32::from(*other));
        products.fold(0, i32::wrapping_add)
    };
    let same_class = samples
        .iter()
        .enumerate()
        .filter(|(index, (other_class, _))| *index != query && other_class == class);
    let best = same_class.map(|(_, (_, other))| similarity(other)).max()?;
    let closer = samples
        .iter()
        .filter(|(other_class, other)| other_class != class && similarity(other) >= best);
    // Counting beyond the largest k would change no recall.
    Some(closer.take(K_VALUES[K_VALUES.len() - 1]).count())
}
