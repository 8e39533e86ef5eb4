//! The faults of a chaos scenario that are still to be injected.

use tokio::time::Instant;

use super::record::{ChaosRecord, MissedFault};
use super::schedule::ScheduledFault;
use super::stall::StallDetector;

/// The pending faults, and the record of the run so far.
pub(super) struct FaultQueue {
    pub(super) pending: Vec<PendingFault>,
    pub(super) record: ChaosRecord,
    pub(super) stall_detector: StallDetector,
    /// With `--short`, faults scheduled after the job's last step are dropped; otherwise they are
    /// errors.
    pub(super) is_short: bool,
}

impl FaultQueue {
    /// For following a job without injecting faults.
    pub(super) fn empty() -> Self {
        Self::new(Vec::new(), false)
    }

    pub(super) fn new(schedule: Vec<ScheduledFault>, is_short: bool) -> Self {
        Self {
            stall_detector: StallDetector::new(&schedule, Instant::now()),
            pending: schedule.into_iter().map(PendingFault::new).collect(),
            record: ChaosRecord::default(),
            is_short,
        }
    }
}

/// A fault that is not due yet or awaits a retry.
pub(super) struct PendingFault {
    pub(super) scheduled: ScheduledFault,
    /// Why the fault has not been injected.
    pub(super) reason: String,
    pub(super) next_try: Instant,
}

impl PendingFault {
    fn new(scheduled_fault: ScheduledFault) -> Self {
        Self {
            scheduled: scheduled_fault,
            reason:
                "the job ended before the fault was due; raise job.epochs to make the job longer"
                    .to_owned(),
            next_try: Instant::now(),
        }
    }

    pub(super) fn is_at_start(&self) -> bool {
        self.scheduled.fault.at_start
    }

    /// For a fault that is still pending when the job ends.
    pub(super) fn into_missed(self) -> MissedFault {
        self.scheduled.to_missed(self.reason)
    }
}

impl ScheduledFault {
    pub(super) fn to_missed(&self, reason: String) -> MissedFault {
        MissedFault {
            action: self.fault.action,
            reason,
            at_step: self.fault.at_step,
            is_random: self.is_random,
        }
    }
}
