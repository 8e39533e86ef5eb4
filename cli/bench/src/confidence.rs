//! Confidence intervals for the medians of measurements.

use convoy_testbed::statistics::{median, ratios, sorted};

/// A median with its distribution-free 95 % confidence interval, bounded by two order statistics.
/// Fewer than six values can't reach that confidence, and give the full range.
#[derive(Clone, Copy, Debug, PartialEq)]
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
        let median = median(values)?;
        let sorted = sorted(values.iter().copied());
        let trim = trim_count(sorted.len());
        Some(Self {
            median,
            low: *sorted.get(trim)?,
            high: *sorted.get(sorted.len() - 1 - trim)?,
        })
    }

    /// The interval of the per-round ratios.
    pub(crate) fn from_ratios(numerators: &[f64], denominators: &[f64]) -> Option<Self> {
        Self::from_values(&ratios(numerators, denominators))
    }
}

/// The table cell `1.25 [1.10 - 1.31]` for the interval of the per-round ratios; empty without any.
pub(crate) fn format_ratio(numerators: &[f64], denominators: &[f64]) -> String {
    let interval = ConfidenceInterval::from_ratios(numerators, denominators);
    interval.map_or_else(String::new, |ConfidenceInterval { median, low, high }| {
        format!("{median:.2} [{low:.2} - {high:.2}]")
    })
}

/// How many of `count` sorted values the interval excludes at each end. The number of values below
/// the true median is binomially distributed.
fn trim_count(count: usize) -> usize {
    if count > 1_000 {
        // Use the normal approximation; the exact probabilities would underflow. 0.98 is half of
        // 1.96, the z-score for 95 %.
        return (count as f64 / 2.0 - 0.98 * (count as f64).sqrt()) as usize;
    }
    // The probability that exactly `below` values are below the true median.
    let mut probability = 0.5_f64.powi(count as i32);
    let mut cumulative = 0.0;
    for below in 0..count {
        cumulative += probability;
        // With `below` values trimmed from each end, the interval misses the true median with
        // probability `cumulative` on each side. Once that is too much, trim one fewer.
        if 2.0 * cumulative > ALPHA {
            return below.saturating_sub(1);
        }
        // The next term of the binomial distribution follows from this one.
        probability *= (count - below) as f64 / (below + 1) as f64;
    }
    0
}

#[cfg(test)]
mod tests {
    use super::*;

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
}
