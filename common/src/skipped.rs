//! Counts of the undecodable samples that a job skipped because of `data.on_broken = "skip"`.

use std::fmt;

use serde::{Deserialize, Serialize};

/// How many samples one epoch and its evaluation skipped (`train`), and how many each split has
/// (`train_samples`). The field names are stored in the Raft log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SkippedSamples {
    pub train: u64,
    pub train_samples: u64,
    pub test: u64,
    pub test_samples: u64,
    pub validation: u64,
    pub validation_samples: u64,
    /// Whether `train` may be too low, because it omits the steps before a checkpoint that the job
    /// resumed from, or those that an older release ran.
    pub is_lower_bound: bool,
}

impl SkippedSamples {
    /// The counts to report for a whole job, given its epochs oldest first: the latest exact count,
    /// or else the latest.
    pub fn from_epochs(epochs: impl IntoIterator<Item = Self>) -> Option<Self> {
        // Exact counts win, and `max_by_key` returns the last of equal elements.
        epochs.into_iter().max_by_key(|epoch| !epoch.is_lower_bound)
    }

    /// Whether any sample was skipped.
    #[must_use]
    pub fn any(&self) -> bool {
        [self.train, self.test, self.validation] != [0; 3]
    }
}

/// Formats as `3 of 48 training and 1 of 12 held-out samples`. A single such split may serve for
/// validation or as a test.
impl fmt::Display for SkippedSamples {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_lower_bound {
            f.write_str("at least ")?;
        }
        write!(f, "{} of {} training", self.train, self.train_samples)?;
        let mut split = "held-out";
        if self.validation_samples > 0 {
            split = "test";
            let (skipped, total) = (self.validation, self.validation_samples);
            write!(f, ", {skipped} of {total} validation")?;
        }
        write!(
            f,
            " and {} of {} {split} samples",
            self.test, self.test_samples
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_reports_its_latest_fully_counted_epoch() {
        let epoch = |train, is_lower_bound| SkippedSamples {
            train,
            train_samples: 48,
            test_samples: 12,
            is_lower_bound,
            ..SkippedSamples::default()
        };
        let text = |epochs: &[_]| {
            SkippedSamples::from_epochs(epochs.to_vec()).map(|skipped| skipped.to_string())
        };
        assert_eq!(text(&[]), None);
        assert_eq!(
            text(&[epoch(4, false), epoch(3, false), epoch(1, true)]).unwrap(),
            "3 of 48 training and 0 of 12 held-out samples"
        );
        assert_eq!(
            text(&[epoch(1, true)]).unwrap(),
            "at least 1 of 48 training and 0 of 12 held-out samples"
        );
    }
}
