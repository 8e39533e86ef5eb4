//! Statistics for benchmark results: medians, confidence intervals and quantiles.

use serde::Serialize;

/// The median and range of a sample.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(crate) struct Spread {
    pub(crate) median: f64,
    pub(crate) min: f64,
    pub(crate) max: f64,
}

impl Spread {
    /// `None` if `values` is empty.
    pub(crate) fn from_values(values: &[f64]) -> Option<Self> {
        let mut sorted = values.to_vec();
        sorted.sort_by(f64::total_cmp);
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
    pub(crate) fn from_ratios(numerators: &[f64], denominators: &[f64]) -> Option<Self> {
        let ratios: Vec<f64> = numerators
            .iter()
            .zip(denominators)
            .map(|(a, b)| a / b)
            .collect();
        Self::from_values(&ratios)
    }
}

/// A median with its distribution-free 95 % confidence interval, bounded by two order statistics.
/// Fewer than six values can't reach that confidence, and give the full range.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(crate) struct ConfidenceInterval {
    pub(crate) median: f64,
    pub(crate) low: f64,
    pub(crate) high: f64,
}

/// The probability that the true median is outside a [`ConfidenceInterval`].
const ALPHA: f64 = 0.05;

impl ConfidenceInterval {
    /// `None` if `values` is empty.
    pub(crate) fn from_values(values: &[f64]) -> Option<Self> {
        let median = Spread::from_values(values)?.median;
        let mut sorted = values.to_vec();
        sorted.sort_by(f64::total_cmp);
        let trim = trim_count(sorted.len());
        Some(Self {
            median,
            low: *sorted.get(trim)?,
            high: *sorted.get(sorted.len() - 1 - trim)?,
        })
    }

    /// The interval of the per-round ratios.
    pub(crate) fn from_ratios(numerators: &[f64], denominators: &[f64]) -> Option<Self> {
        let ratios: Vec<f64> = numerators
            .iter()
            .zip(denominators)
            .map(|(a, b)| a / b)
            .collect();
        Self::from_values(&ratios)
    }
}

/// How many of `count` sorted values the interval excludes at each end. The number of values below
/// the true median is binomially distributed.
fn trim_count(count: usize) -> usize {
    if count > 1_000 {
        // Use the normal approximation; the exact probabilities would underflow.
        return (count as f64 / 2.0 - 0.98 * (count as f64).sqrt()) as usize;
    }
    let mut probability = 0.5_f64.powi(count as i32);
    let mut cumulative = 0.0;
    for below in 0..count {
        cumulative += probability;
        if 2.0 * cumulative > ALPHA {
            return below.saturating_sub(1);
        }
        probability *= (count - below) as f64 / (below + 1) as f64;
    }
    0
}

/// The nearest-rank quantile for a `fraction` from 0 to 1; 0 if `sorted` is empty.
pub(crate) fn quantile(sorted: &[f64], fraction: f64) -> f64 {
    let rank = (fraction * sorted.len() as f64).ceil() as usize;
    let value = sorted.get(rank.clamp(1, sorted.len().max(1)) - 1);
    value.copied().unwrap_or(0.0)
}

/// The element-wise maximum of the members' times, since all wait for the slowest.
pub(crate) fn slowest(members: &[Vec<f64>]) -> Vec<f64> {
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
pub(crate) fn rotation(count: usize, round: usize) -> impl Iterator<Item = usize> {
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
    fn confidence_interval_matches_published_tables() {
        // Conover, Practical Nonparametric Statistics: for 20 values the 6th and the 15th.
        let cases = [
            (5, 0),
            (6, 0),
            (8, 0),
            (9, 1),
            (20, 5),
            (50, 17),
            (100, 39),
            (10_000, 4_902),
        ];
        for (count, trim) in cases {
            assert_eq!(trim_count(count), trim, "{count}");
        }
        let values: Vec<f64> = (1..=20).map(f64::from).collect();
        let interval = ConfidenceInterval::from_values(&values).unwrap();
        assert_eq!(
            (interval.low, interval.median, interval.high),
            (6.0, 10.5, 15.0)
        );
        assert_eq!(ConfidenceInterval::from_values(&[]), None);
        let single = ConfidenceInterval::from_ratios(&[3.0], &[2.0]).unwrap();
        assert_eq!((single.low, single.median, single.high), (1.5, 1.5, 1.5));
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
