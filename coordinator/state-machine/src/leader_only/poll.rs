//! Collects one value from each of a job's workers for a given step, so that the leader can compare
//! them. The values are not replicated: a new leader starts with the reports for a later step.

use std::collections::BTreeMap;

use convoy_common::ids::{Generation, StepIndex, WorkerId};

use crate::limits::MAX_OPEN_POLLS;

/// Incomplete sets of reports, by generation and step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Poll<T> {
    open: BTreeMap<(Generation, StepIndex), BTreeMap<WorkerId, T>>,
}

impl<T> Default for Poll<T> {
    fn default() -> Self {
        let open = BTreeMap::new();
        Self { open }
    }
}

impl<T> Poll<T> {
    /// Records one member's report. Returns all reports once every member has sent one.
    ///
    /// Members report in step order, so completing a step drops all older ones. Beyond
    /// [`MAX_OPEN_POLLS`] incomplete steps, the oldest is dropped.
    pub fn record(
        &mut self,
        key: (Generation, StepIndex),
        worker: WorkerId,
        report: T,
        member_count: usize,
    ) -> Option<BTreeMap<WorkerId, T>> {
        let reports = self.open.entry(key).or_default();
        reports.insert(worker, report);
        if reports.len() >= member_count {
            // `split_off` moves this step and all later ones into `later`. The older ones are
            // dropped.
            let mut later = self.open.split_off(&key);
            let complete = later.remove(&key);
            self.open = later;
            return complete;
        }
        while self.open.len() > MAX_OPEN_POLLS {
            self.open.pop_first();
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(poll: &mut Poll<u32>, step: u64, worker: u32) -> Option<Vec<u32>> {
        let key = (Generation(1), StepIndex(step));
        let all = poll.record(key, WorkerId(worker), 10 * worker, 2)?;
        Some(all.into_values().collect())
    }

    #[test]
    fn reports_are_returned_once_all_members_have_reported() {
        let mut poll = Poll::default();
        assert_eq!(report(&mut poll, 5, 0), None);
        assert_eq!(report(&mut poll, 5, 0), None, "said again");
        assert_eq!(report(&mut poll, 6, 0), None);
        assert_eq!(report(&mut poll, 5, 1), Some(vec![0, 10]));
        assert_eq!(report(&mut poll, 6, 1), Some(vec![0, 10]));
    }

    #[test]
    fn step_that_a_member_never_reports_is_dropped() {
        let mut poll = Poll::default();
        for step in 0..100 {
            assert_eq!(report(&mut poll, step, 0), None);
        }
        assert_eq!(poll.open.len(), MAX_OPEN_POLLS);
        assert_eq!(report(&mut poll, 99, 1), Some(vec![0, 10]));
        assert!(poll.open.is_empty());
    }
}
