//! The faults of a scenario that have not happened yet.

use tokio::time::Instant;

use super::record::{Missed, Record};
use super::schedule::Planned;
use super::standstill::Standstill;

/// The faults that are still to come, and what was noted so far.
pub(super) struct Course {
    pub(super) waiting: Vec<Waiting>,
    pub(super) record: Record,
    pub(super) standstill: Standstill,
    /// The short form leaves out faults after the job's last step; otherwise they are errors.
    pub(super) is_short: bool,
}

impl Course {
    pub(super) fn new(schedule: Vec<Planned>, is_short: bool) -> Self {
        Self {
            standstill: Standstill::of(&schedule, Instant::now()),
            waiting: schedule.into_iter().map(Waiting::new).collect(),
            record: Record::default(),
            is_short,
        }
    }
}

/// A fault that is due and could not be caused yet.
pub(super) struct Waiting {
    pub(super) planned: Planned,
    pub(super) reason: String,
    pub(super) next_try: Instant,
}

impl Waiting {
    fn new(planned: Planned) -> Self {
        Self {
            planned,
            reason: "the job was over before its time came; job.epochs makes the job longer"
                .to_owned(),
            next_try: Instant::now(),
        }
    }

    pub(super) fn is_at_start(&self) -> bool {
        self.planned.fault.at_start
    }

    /// It waited until the job was over.
    pub(super) fn missed(self) -> Missed {
        self.planned.missed(self.reason)
    }
}

impl Planned {
    pub(super) fn missed(&self, reason: String) -> Missed {
        Missed {
            action: self.fault.action,
            reason,
            at_step: self.fault.at_step,
            is_random: self.is_random,
        }
    }
}
