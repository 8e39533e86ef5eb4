//! Fails a job that skips over a tenth of its steps because they are not finite. An overflow of f16
//! does not count, since that step is computed again with a lower loss scale.
//!
//! **Invariant:** all members of a group have the same counts, since each generation starts at 0.

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::{JobId, StepIndex};

/// This many applied steps make up for a skipped one, so a job may skip a tenth of its steps.
const APPLIED_PER_SKIPPED: u64 = 9;
/// A job fails once it has not made up for this many skipped steps. Bad samples rarely fill as
/// many batches, and diverged weights never recover.
const MAX_EXCESS: u64 = 50;
/// The limit after a job's last step, when it can no longer recover.
const MAX_FINAL_EXCESS: u64 = 10;
/// A checkpoint is requested at this excess, so that it is complete before the job fails.
const SAVING_EXCESS: u64 = 5;

/// The latest stretch of steps of which over a tenth were skipped.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SkippedStretch {
    skipped: u64,
    applied: u64,
}

impl SkippedStretch {
    pub(super) fn record(&mut self, is_skipped: bool) {
        match is_skipped {
            true => self.skipped += 1,
            false => self.applied += 1,
        }
        if self.excess() == 0 {
            *self = Self::default();
        }
    }

    pub(super) fn calls_for_checkpoint(self) -> bool {
        self.excess() == SAVING_EXCESS
    }

    /// Whether the job fails, after `completed` of its `total` steps.
    pub(super) fn is_fatal(self, completed: u64, total: u64) -> bool {
        let limit = match completed == total {
            true => MAX_FINAL_EXCESS.min(total / 2 + 1),
            false => MAX_EXCESS,
        };
        self.excess() >= limit
    }

    fn excess(self) -> u64 {
        self.skipped
            .saturating_sub(self.applied / APPLIED_PER_SKIPPED)
    }

    /// The error of a job for which the stretch up to `step` is fatal.
    pub(super) fn failure(self, job: &JobId, step: StepIndex) -> Diagnostic {
        let Self { skipped, applied } = self;
        let steps = skipped + applied;
        let headline = format!(
            "{skipped} of the {steps} steps up to step {step} were skipped, because their loss or \
             gradients were not finite"
        );
        Diagnostic::error(Code::NOT_FINITE, headline)
            .hint(format!("`convoy describe {job}` shows the likely cause"))
            .hint("if training has diverged, lower the learning rate or clip the gradients")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stretch_after(pattern: &[bool], repeats: usize) -> SkippedStretch {
        let mut stretch = SkippedStretch::default();
        for is_skipped in pattern.repeat(repeats) {
            stretch.record(is_skipped);
        }
        stretch
    }

    #[test]
    fn job_fails_if_it_skips_over_a_tenth_of_its_steps_even_with_good_ones_between() {
        let fails =
            |pattern: &[bool], repeats| stretch_after(pattern, repeats).is_fatal(5_000, 9_000);
        assert!(!fails(&[true], 49));
        assert!(fails(&[true], 50));
        assert!(fails(&[true, true, true, false], 100));
        assert!(fails(&[true, false, false], 100));
        let one_in_ten = [&[true], [false; 9].as_slice()].concat();
        assert!(!fails(&one_in_ten, 1_000));
    }

    #[test]
    fn job_that_ends_in_a_shorter_run_of_skipped_steps_fails_too() {
        let fails = |skipped, total| stretch_after(&[true], skipped).is_fatal(total, total);
        assert!(fails(10, 1_200) && !fails(9, 1_200));
        assert!(fails(5, 8) && !fails(4, 8));
    }
}
