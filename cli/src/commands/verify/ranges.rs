//! Chooses the steps that `convoy verify --code` trains.

use std::collections::BTreeSet;

/// The steps from `from_step + 1` to `to_step`. They begin at the job's start or at a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
pub(super) struct StepRange {
    pub(super) from_step: u64,
    pub(super) to_step: u64,
}

pub(super) struct TrainedSteps<'a> {
    /// The completed steps with which the job began, and those that it has now.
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

    /// At least `length` steps from the checkpoint before `step`, and as far as that step.
    pub(super) fn around(&self, step: u64, length: u64) -> Vec<StepRange> {
        let mut late = self.after_checkpoint_before(step, length);
        late.to_step = late.to_step.max(step);
        self.after_first_steps(1, late)
    }

    pub(super) fn first_and_late(&self, length: u64) -> Vec<StepRange> {
        self.after_first_steps(length, self.after_checkpoint_before(self.end, length))
    }

    /// A checkpoint replaces the initial weights and the optimizer's settings, so only the job's
    /// first steps show an edit of these.
    fn after_first_steps(&self, length: u64, late: StepRange) -> Vec<StepRange> {
        let first = self.after_checkpoint_before(self.start, length);
        if late.from_step > first.to_step {
            return vec![first, late];
        }
        let to_step = late.to_step;
        vec![StepRange { to_step, ..first }]
    }

    /// Extends the last range to its next checkpoint, unless some range reaches one. Returns
    /// whether one does then.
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
