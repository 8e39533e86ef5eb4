//! Recall at k: how often one of the k most similar other samples of the split, by cosine, is of a sample's own class.

use crate::{Measure, Subject, ratio};

const RANKS: [usize; 3] = [1, 5, 10];
/// The length of embeddings as they are kept: in 16 bits, so that products are exact and quick.
const LENGTH: f64 = 32_000.0;

pub(crate) fn measure(Subject { kind, values, .. }: Subject<'_>) -> Option<Box<dyn Measure>> {
    kind.is_none().then(|| Box::new(Recall { values }) as _)
}

pub(crate) struct Recall {
    /// Of an embedding.
    pub(crate) values: usize,
}

impl Measure for Recall {
    fn names(&self) -> &'static [&'static str] {
        &["recall@1", "recall@5", "recall@10"]
    }

    /// A row is the class, from 1, and the embedding.
    fn room(&self) -> (usize, usize) {
        (0, 1 + self.values)
    }

    fn add(&self, embedding: &[f32], target: &[f32], _: &mut [i64], row: &mut [i64]) {
        let values = embedding.iter().map(|value| f64::from(*value));
        let length = values
            .clone()
            .map(|value| value * value)
            .sum::<f64>()
            .sqrt();
        row[0] = target[0] as i64 + 1;
        for (kept, value) in row[1..].iter_mut().zip(values) {
            *kept = (LENGTH * value / length).round() as i64;
        }
    }

    fn values(&self, _: &[i64], rows: &[i64]) -> Vec<Vec<f64>> {
        let labelled = rows.chunks_exact(1 + self.values).filter(|row| row[0] > 0);
        let samples: Vec<(i64, Vec<i16>)> = labelled
            .map(|row| (row[0], row[1..].iter().map(|value| *value as i16).collect()))
            .collect();
        let ranks: Vec<usize> = (0..samples.len())
            .filter_map(|query| rank(&samples, query))
            .collect();
        let recall = |most: usize| {
            ratio(
                ranks.iter().filter(|rank| **rank < most).count() as i64,
                ranks.len() as i64,
            )
        };
        RANKS.map(|most| vec![recall(most)]).into()
    }
}

/// How many of other classes are as similar as the most similar of its own; none for the only sample of a class.
fn rank(samples: &[(i64, Vec<i16>)], query: usize) -> Option<usize> {
    let (class, embedding) = &samples[query];
    let similarity = |other: &[i16]| {
        let products = embedding
            .iter()
            .zip(other)
            .map(|(one, other)| i32::from(*one) * i32::from(*other));
        products.fold(0, i32::wrapping_add)
    };
    let own = samples
        .iter()
        .enumerate()
        .filter(|(index, (other, _))| *index != query && other == class);
    let best = own.map(|(_, (_, other))| similarity(other)).max()?;
    let before = samples
        .iter()
        .filter(|(other, values)| other != class && similarity(values) >= best);
    Some(before.take(RANKS[RANKS.len() - 1]).count())
}
