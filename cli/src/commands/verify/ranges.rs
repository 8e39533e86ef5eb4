//! Chooses which steps `convoy verify --code` retrains to compare edited code with a job's original
//! code. By default these are the job's first steps and some steps after a late checkpoint.

use std::collections::BTreeSet;

/// The steps from `from_step + 1` to `to_step`. They begin at the job's start or at a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
pub(super) struct StepRange {
    pub(super) from_step: u64,
    pub(super) to_step: u64,
}

pub(super) struct TrainedSteps<'a> {
    /// The job has trained the steps from `start + 1` to `end`. `start` is 0 unless it is a fork.
    pub(super) start: u64,
    pub(super) end: u64,
    pub(super) checkpoints: &'a BTreeSet<u64>,
}

impl TrainedSteps<'_> {
    pub(super) fn all(&self) -> StepRange {
        StepRange {
            from_step: self.start,
            to_step: self.end,
        }
    }

    /// Returns the job's first step, and a range that starts at the checkpoint before `step`. That
    /// range includes `step`, and has at least `length` steps if the job has trained that far.
    pub(super) fn around(&self, step: u64, length: u64) -> Vec<StepRange> {
        let mut late = self.after_checkpoint_before(step, length);
        late.to_step = late.to_step.max(step);
        self.after_first_steps(1, late)
    }

    pub(super) fn first_and_late(&self, length: u64) -> Vec<StepRange> {
        self.after_first_steps(length, self.after_checkpoint_before(self.end, length))
    }

    /// Returns the job's first `length` steps and the `late` range, merged if they overlap. The
    /// first steps are always needed: restoring a checkpoint overwrites the initial weights and the
    /// optimizer's settings, which would hide an edit to them.
    fn after_first_steps(&self, length: u64, late: StepRange) -> Vec<StepRange> {
        // No checkpoint is before `start`, so this range begins at the job's start.
        let first = self.after_checkpoint_before(self.start, length);
        if late.from_step > first.to_step {
            return vec![first, late];
        }
        let to_step = late.to_step;
        vec![StepRange { to_step, ..first }]
    }

    /// Makes sure that some range includes a checkpoint, if necessary by extending the last range
    /// that has a checkpoint after it. Returns whether that succeeded.
    #[must_use]
    pub(super) fn extend_to_checkpoint(&self, ranges: &mut [StepRange]) -> bool {
        let next = |range: &StepRange| self.checkpoints.range(range.from_step + 1..).next();
        let reaches = |range: &StepRange| next(range).is_some_and(|step| *step <= range.to_step);
        if ranges.iter().any(reaches) {
            return true;
        }
        if let Some(range) = ranges.iter_mut().rfind(|range| next(range).is_some()) {
            range.to_step = next(range).copied().unwrap_or(range.to_step);
        }
        ranges.iter().any(reaches)
    }

    /// Returns up to `length` steps, starting at the last checkpoint before `step`, or else at the
    /// job's start.
    fn after_checkpoint_before(&self, step: u64, length: u64) -> StepRange {
        let checkpoint = self.checkpoints.range(..step).next_back();
        let from_step = checkpoint.copied().unwrap_or(self.start);
        StepRange {
            from_step,
            to_step: from_step.saturating_add(length).min(self.end),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bounds(ranges: &[StepRange]) -> Vec<(u64, u64)> {
        let bounds = |range: &StepRange| (range.from_step, range.to_step);
        ranges.iter().map(bounds).collect()
    }

    #[test]
    fn long_job_is_checked_at_its_start_and_after_a_late_checkpoint() {
        let trained = TrainedSteps {
            start: 0,
            end: 1_000,
            checkpoints: &[600, 800, 1_000].into(),
        };
        let mut ranges = trained.first_and_late(50);
        assert_eq!(bounds(&ranges), [(0, 50), (800, 850)]);
        assert!(trained.extend_to_checkpoint(&mut ranges));
        assert_eq!(bounds(&ranges), [(0, 50), (800, 1_000)]);
        assert_eq!(bounds(&trained.first_and_late(800)), [(0, 1_000)]);
        assert_eq!(bounds(&trained.around(700, 50)), [(0, 1), (600, 700)]);
    }

    #[test]
    fn fork_without_checkpoints_is_checked_from_its_start() {
        let trained = TrainedSteps {
            start: 30,
            end: 40,
            checkpoints: &BTreeSet::new(),
        };
        let mut ranges = trained.first_and_late(50);
        assert!(!trained.extend_to_checkpoint(&mut ranges));
        assert_eq!(bounds(&ranges), [(30, 40)]);
    }
}
