//! Makes the members of a group agree on their time account.
//!
//! Any member's report may be the one that is recorded, and the last ten minutes are the difference
//! of two reports. So the accounts must not drift apart, as they would if one member were always
//! blocked by its checkpoint while the others wait for it in their next step or evaluation.

use convoy_common::goodput::TimeSpent;

/// Running sums of an account's parts, in microseconds, which the members reduce by `Max`. The
/// maxima of the parts themselves would count a delay twice: in the late member's checkpoint, and
/// in the evaluation of a member that waits for it.
#[derive(Debug)]
pub(super) struct AccountSums {
    checkpoints: u64,
    with_evaluation: u64,
    with_recovery: u64,
    with_waiting: u64,
    /// Only rank 0 contributes this, since always taking the latest member's time would add up to
    /// more than the wall time.
    with_steps: u64,
}

impl AccountSums {
    pub(super) fn new(spent: TimeSpent, rank: usize) -> Self {
        let with_evaluation = spent.checkpoints_us.saturating_add(spent.evaluation_us);
        let with_recovery = with_evaluation.saturating_add(spent.recovery_us);
        let with_waiting = with_recovery.saturating_add(spent.waiting_us);
        let with_steps = with_waiting.saturating_add(spent.steps_us);
        Self {
            checkpoints: spent.checkpoints_us,
            with_evaluation,
            with_recovery,
            with_waiting,
            with_steps: if rank == 0 { with_steps } else { 0 },
        }
    }

    pub(super) fn values(&mut self) -> [&mut u64; 5] {
        [
            &mut self.checkpoints,
            &mut self.with_evaluation,
            &mut self.with_recovery,
            &mut self.with_waiting,
            &mut self.with_steps,
        ]
    }

    /// The group's account, once the sums are reduced. Only coordinators know of rework.
    pub(super) fn time_spent(&self) -> TimeSpent {
        TimeSpent {
            checkpoints_us: self.checkpoints,
            evaluation_us: self.with_evaluation.saturating_sub(self.checkpoints),
            recovery_us: self.with_recovery.saturating_sub(self.with_evaluation),
            waiting_us: self.with_waiting.saturating_sub(self.with_recovery),
            steps_us: self.with_steps.saturating_sub(self.with_waiting),
            rework_us: 0,
        }
    }
}
