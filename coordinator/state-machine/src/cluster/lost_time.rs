//! Updates the jobs' [time trackers](crate::time_tracker), and charges their lost time to the usage
//! history. Active from [`ClusterVersion::LOST_TIME`] on.

use convoy_common::ids::JobId;
use convoy_common::job_kind::JobKind;

use super::Cluster;
use crate::job::Job;
use crate::time_tracker::TimeTracker;
use crate::version::ClusterVersion;

impl Cluster {
    /// Call when the job's workers may have changed. A training job gets its tracker with its first
    /// slots.
    pub(super) fn track_slots(&mut self, id: &JobId, slots: u32) {
        let needs_tracker = |job: &Job| match job.kind() {
            JobKind::Training => job.time_tracker.is_none() && slots > 0,
            JobKind::Command(_) => false,
        };
        if self.version >= ClusterVersion::LOST_TIME
            && self.jobs.get(id).is_some_and(needs_tracker)
            && let Some(job) = self.jobs.get_mut(id)
        {
            job.time_tracker = Some(Box::default());
        }
        self.track_time(id, |tracker, job, unix_ms| {
            tracker.on_slots(job, slots, unix_ms);
        });
    }

    /// Calls `update` with the job's tracker, if it has one, and the time of the current command.
    pub(super) fn track_time(
        &mut self,
        id: &JobId,
        update: impl FnOnce(&mut TimeTracker, &Job, u64),
    ) {
        let Some(job) = self.jobs.get(id) else { return };
        let Some(mut tracker) = job.time_tracker.clone() else {
            return;
        };
        let unix_ms = self.events.latest_unix_ms();
        update(&mut tracker, job, unix_ms);
        let lost = tracker.take_lost_slot_time(job);
        if lost.total_ms() > 0 {
            self.usage.add_lost_time(job, lost, unix_ms);
        }
        if let Some(job) = self.jobs.get_mut(id) {
            job.time_tracker = Some(tracker);
        }
    }
}
