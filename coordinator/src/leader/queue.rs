//! Runs the scheduler, and proposes the commands of its plan.

use convoy_state_machine::Command;
use convoy_state_machine::command::Resize;
use convoy_state_machine::scheduler::{Conditions, Plan, schedule};
use convoy_state_machine::time::Moment;

use super::Leader;
use super::jobs::LiveJob;
use super::proposals::Waiting;
use crate::command_log::Log;
use crate::config::ms;

/// For so many open jobs and nodes, a millisecond passes between two plans. A plan takes about a
/// microsecond for each, on the thread that Raft needs too.
const ITEMS_PER_MS: usize = 50;

/// The newest plan.
#[derive(Debug, Default)]
pub(super) struct Queue {
    pub(super) plan: Plan,
    /// Whether it was made for the state as it is, so that slots may be given out by it.
    pub(super) is_current: bool,
    next_at: Moment,
}

impl<L: Log> Leader<L> {
    /// Makes a new plan, unless a large cluster has had one a moment ago.
    pub(super) fn replan(&mut self) {
        let now = self.clock.now();
        self.queue.is_current = now >= self.queue.next_at;
        if !self.queue.is_current {
            return;
        }
        let items = self.cluster.open_job_count() + self.cluster.node_count();
        self.queue.next_at = now.plus_ms((items / ITEMS_PER_MS) as u64);
        let conditions = Conditions {
            now_unix_ms: self.proposals.unix_ms(),
            resize_ms: ms(self.timings.resize),
            holders: self.inputs.holders(),
        };
        let offers = self.sessions.agents();
        let offers = offers.map(|(node, agent)| (node, &agent.offer));
        self.queue.plan = schedule(&self.cluster.as_offered(offers), conditions);
        self.views.mark_queued(&self.cluster);
    }

    /// A command that is left out here is in the next plan again, if it is still due.
    pub(super) fn enact(&mut self) {
        for command in self.queue.plan.commands.clone() {
            let Some(job) = command.job().cloned() else {
                continue;
            };
            let grows = matches!(
                command,
                Command::ResizeJob {
                    resize: Resize::Grow { .. },
                    ..
                }
            );
            let is_busy = grows && !self.jobs.get(&job).is_none_or(LiveJob::is_steady);
            if !is_busy && !self.proposals.is_deciding(&job) {
                self.proposals.propose(command, Waiting::Decision(job));
            }
        }
    }
}
