//! Simulated hangs: a worker keeps sending heartbeats, but its training thread is stuck in local
//! work, as on an unresponsive disk.

use super::replicas::{Activity, Wake, WakeCause};
use super::workers::Worker;
use super::{Event, ProcessEvent, World};
use crate::record::{CheckResult, violated};

/// How long a hang lasts.
const HANG_US: u64 = 40_000_000;
/// A hung worker must be evicted before its peers wait this long: the step timeout plus a margin.
const MAX_PEER_WAIT_US: u64 = 15_000_000;

impl World {
    /// Makes a random worker hang. Only one hangs at a time, since a hang is detectable only by
    /// peers that wait for it.
    pub(crate) fn inject_hang(&mut self) {
        if self.workers.values().any(|worker| worker.replica.hangs) {
            return;
        }
        if let Some(process) = self.pick_random(self.workers.keys().copied().collect()) {
            self.cover("workers that got no further");
            self.replica(process).hangs = true;
        }
    }

    /// Blocks the replica thread for [`HANG_US`], after which `activity` completes with `cause`.
    pub(crate) fn start_hang(&mut self, process: u64, activity: Activity, cause: WakeCause) {
        let wait_id = self.replica(process).wait(Activity::Stuck);
        let cause = WakeCause::HangEnded(activity, Box::new(cause));
        let event = ProcessEvent::Wake(Wake { wait_id, cause });
        self.schedule(HANG_US, Event::Process { process, event });
    }

    /// Resumes a hung thread, and checks that no peer was left waiting for it.
    pub(crate) fn on_hang_ended(
        &mut self,
        process: u64,
        activity: Activity,
        cause: WakeCause,
    ) -> CheckResult {
        let now_us = self.now_us;
        let replica = self.replica(process);
        let group = replica.group.as_ref().map(|group| group.attempt);
        let wait_id = replica.wait_id;
        let waited_too_long = |other: &Worker| {
            let replica = &other.replica;
            let is_peer = group.is_some_and(|group| replica.is_in(group));
            is_peer && replica.waits_for_others() && other.waited_us(now_us) > MAX_PEER_WAIT_US
        };
        if let Some(other) = self.workers.values().find(|other| waited_too_long(other)) {
            let other = &other.id;
            return violated(format!("{other} waits for one that gets no further"));
        }
        let replica = self.replica(process);
        (replica.activity, replica.hangs) = (activity, false);
        self.on_replica_wake(process, Wake { wait_id, cause })
    }
}
