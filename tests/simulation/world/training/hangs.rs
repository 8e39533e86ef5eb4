//! Simulated hangs: a worker keeps sending heartbeats, but its training thread is stuck in local
//! work, as on an unresponsive disk.

use convoy_common::ids::ShardIndex;
use convoy_common::stacks::ProcessStack;
use convoy_proto::v1::worker_report::Report;
use convoy_state_machine::event::EventKind;
use convoy_state_machine::job::JobPhase;

use super::replicas::{Activity, Wake, WakeCause};
use super::workers::Worker;
use super::{Event, ProcessEvent, ToCoordinator, World};
use crate::record::{CheckResult, violated};

/// How long a hang lasts.
const HANG_US: u64 = 40_000_000;
/// A hung worker must be evicted before its peers wait this long: the step timeout plus a margin.
const MAX_PEER_WAIT_US: u64 = 15_000_000;
/// What a hung worker reports as its location.
const HANG_LOCATION: &str = "toy.py, line 7";

impl World {
    /// Makes a random worker hang. Only one hangs at a time.
    pub(crate) fn inject_hang(&mut self) {
        if self.workers.values().any(|worker| worker.replica.hangs) {
            return;
        }
        if let Some(process) = self.pick_random(self.workers.keys().copied().collect()) {
            self.cover("workers that got no further");
            self.replica(process).hangs = true;
        }
    }

    /// Call when a worker starts a step. Makes it hang if that is the plan's hanging step.
    pub(crate) fn hang_if_planned(&mut self, process: u64) {
        let Some(planned) = self.plan.hanging_step else {
            return;
        };
        let replica = self.replica(process);
        let position = replica.agenda.position();
        let owns_first_shard = replica.group.as_ref().is_some_and(|group| {
            let own = &group.members.listed[group.own_index];
            own.shards.contains(&ShardIndex(0))
        });
        let hung = &self.hung_generations;
        let is_over = planned.generations.is_some_and(|limit| hung.len() >= limit)
            && !hung.contains(&position.generation);
        let is_spared = planned.is_in_one_shard && !owns_first_shard;
        if position.step.0 == planned.completed_steps && !is_over && !is_spared {
            self.hung_generations.insert(position.generation);
            self.replica(process).hangs = true;
        }
    }

    pub(crate) fn report_stacks(&mut self, process: u64) {
        let mut stack = ProcessStack::without_frames("in a step");
        if self.replica(process).activity == Activity::Stuck {
            HANG_LOCATION.clone_into(&mut stack.location);
        }
        let heartbeat = convoy_wire::stacks::heartbeat(vec![stack]);
        self.send_report(process, ToCoordinator::Worker(Report::Heartbeat(heartbeat)));
    }

    /// Answers a request for a last save, which simulated workers can't write.
    pub(crate) fn report_no_state(&mut self, process: u64) {
        let heartbeat = convoy_proto::v1::Heartbeat {
            saved_step: Some(0),
            ..Default::default()
        };
        self.send_report(process, ToCoordinator::Worker(Report::Heartbeat(heartbeat)));
    }

    /// Whether the job has failed for a step that always hangs. Any other end is checked as usual.
    pub(crate) fn has_failed_for_hangs(&mut self) -> bool {
        let Some(planned) = self.plan.hanging_step else {
            return false;
        };
        let mut events = self.coordinators.state().events().after(0);
        let is_reported = events.any(|(_, event)| event.kind == EventKind::JobStalled);
        drop(events);
        if is_reported {
            self.cover("stalls reported");
        }
        let JobPhase::Failed { reason } = self.job().phase.clone() else {
            if is_reported && self.is_finished() {
                self.cover("jobs that finished after a stall");
            }
            return false;
        };
        if reason.contains(HANG_LOCATION) {
            self.cover("jobs that failed with the line of their hang");
        }
        planned.generations.is_none() && reason.starts_with("workers hung")
    }

    /// Blocks the replica thread for [`HANG_US`], after which `activity` completes with `cause`.
    pub(crate) fn start_hang(&mut self, process: u64, activity: Activity, cause: WakeCause) {
        let wait_id = self.replica(process).wait(Activity::Stuck);
        let cause = WakeCause::HangEnded(activity, Box::new(cause));
        let event = ProcessEvent::Wake(Wake { wait_id, cause });
        self.schedule(HANG_US, Event::Process { process, event });
    }

    /// Resumes a hung thread, and checks that no peer was left waiting for it, and that a worker
    /// in a hanging step has been given up.
    pub(crate) fn on_hang_ended(
        &mut self,
        process: u64,
        activity: Activity,
        cause: WakeCause,
    ) -> CheckResult {
        let id = &self.workers[&process].id;
        let job = self.job();
        if self.plan.hanging_step.is_some() && job.is_live(id) && !job.phase.is_over() {
            return violated(format!("{id} hangs, and nothing ends it"));
        }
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
