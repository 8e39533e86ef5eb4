//! Statistics for benchmark results: medians, ranges and quantiles.

use std::fmt;

use serde::Serialize;

/// The median and range of a sample.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Spread {
    pub median: f64,
    pub min: f64,
    pub max: f64,
}

impl Spread {
    /// `None` if `values` is empty.
    pub fn from_values(values: &[f64]) -> Option<Self> {
        let sorted = sorted(values.iter().copied());
        let (min, max) = (*sorted.first()?, *sorted.last()?);
        let middle = sorted.len() / 2;
        let median = if sorted.len().is_multiple_of(2) {
            f64::midpoint(sorted[middle - 1], sorted[middle])
        } else {
            sorted[middle]
        };
        Some(Self { median, min, max })
    }

    /// The spread of the per-round ratios. Pairing by round cancels noise that both sides share.
    pub fn from_ratios(numerators: &[f64], denominators: &[f64]) -> Option<Self> {
        Self::from_values(&ratios(numerators, denominators))
    }
}

/// Formats as `1.25 [1.10 - 1.31]`.
impl fmt::Display for Spread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.2} [{:.2} - {:.2}]", self.median, self.min, self.max)
    }
}

/// In ascending order.
pub fn sorted(values: impl IntoIterator<Item = f64>) -> Vec<f64> {
    let mut sorted = Vec::from_iter(values);
    sorted.sort_by(f64::total_cmp);
    sorted
}

/// `None` if `values` is empty.
pub fn median(values: &[f64]) -> Option<f64> {
    Spread::from_values(values).map(|spread| spread.median)
}

/// Divides element by element.
pub fn ratios(numerators: &[f64], denominators: &[f64]) -> Vec<f64> {
    let pairs = numerators.iter().zip(denominators);
    pairs
        .map(|(numerator, denominator)| numerator / denominator)
        .collect()
}

/// The nearest-rank quantile for a `fraction` from 0 to 1; 0 if `sorted` is empty.
pub fn quantile(sorted: &[f64], fraction: f64) -> f64 {
    let rank = (fraction * sorted.len() as f64).ceil() as usize;
    let value = sorted.get(rank.clamp(1, sorted.len().max(1)) - 1);
    value.copied().unwrap_or(0.0)
}

/// The element-wise maximum of the members' times, since all wait for the slowest.
pub fn slowest(members: &[Vec<f64>]) -> Vec<f64> {
    let length = members.iter().map(Vec::len).min().unwrap_or(0);
    let slowest_at = |index: usize| {
        members
            .iter()
            .map(|member| member[index])
            .fold(0.0, f64::max)
    };
    (0..length).map(slowest_at).collect()
}

/// `0..count` rotated by `round`, so that each competitor takes every position in turn.
pub fn rotation(count: usize, round: usize) -> impl Iterator<Item = usize> {
    (0..count).map(move |index| (index + round) % count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_of_an_even_number_lies_between_the_middle_two() {
        let spread = Spread::from_values(&[4.0, 1.0, 3.0, 2.0]).unwrap();
        assert_eq!((spread.min, spread.median, spread.max), (1.0, 2.5, 4.0));
        assert_eq!(Spread::from_values(&[5.0]).unwrap().median, 5.0);
        assert_eq!(Spread::from_values(&[]), None);
    }

    #[test]
    fn ratios_are_taken_round_by_round() {
        let spread = Spread::from_ratios(&[2.0, 30.0, 8.0], &[1.0, 10.0, 2.0]).unwrap();
        assert_eq!((spread.min, spread.median, spread.max), (2.0, 3.0, 4.0));
    }

    #[test]
    fn quantile_is_a_value_that_was_measured() {
        let values: Vec<f64> = (1..=200).map(f64::from).collect();
        assert_eq!(quantile(&values, 0.5), 100.0);
        assert_eq!(quantile(&values, 0.99), 198.0);
        assert_eq!(quantile(&values, 1.0), 200.0);
        assert_eq!(quantile(&[7.0], 0.01), 7.0);
        assert_eq!(quantile(&[], 0.5), 0.0);
    }

    #[test]
    fn slowest_takes_the_elementwise_maximum() {
        assert_eq!(slowest(&[vec![1.0, 5.0], vec![2.0, 4.0]]), [2.0, 5.0]);
        assert_eq!(slowest(&[]), [0.0; 0]);
    }

    #[test]
    fn rotation_shifts_the_order_each_round() {
        let order = |round| rotation(3, round).collect::<Vec<_>>();
        assert_eq!(
            [order(0), order(1), order(5)],
            [[0, 1, 2], [1, 2, 0], [2, 0, 1]]
        );
    }
}
