//! The periodic work of the leader loop: checks timeouts, retries deferred commands, and advances
//! background work such as copying and uploading checkpoints.

use super::{Leader, LeaderError};
use crate::command_log::Log;

impl<L: Log> Leader<L> {
    pub(super) fn tick(&mut self) {
        let now = self.clock.now();
        if self.sessions.redirect_timed_out(now) {
            self.sessions
                .close_stale(&LeaderError::NotLeader { leader: None });
        }
        self.proposals.retry_deferred();
        if !self.leadership.is_leader() {
            return;
        }
        self.sessions.adjust_slowdown(&self.cluster);
        self.coordinators
            .tick(&self.cluster, &self.directory, &mut self.proposals);
        self.clients.expire(&self.cluster, &self.sessions, now);
        for (peer, silent_ms) in self.sessions.take_timed_out(now) {
            self.on_peer_timeout(peer, silent_ms);
        }
        for attach in self.sessions.admit_waiting(&self.cluster, now) {
            self.register(attach);
        }
        let jobs = self.jobs.iter().filter(|(_, job)| job.needs_ticks());
        for id in jobs.map(|(id, _)| id.clone()).collect::<Vec<_>>() {
            if let Some((job, mut cx)) = self.job_context(&id) {
                job.tick(&mut cx);
            }
        }
        self.copies.sweep(&self.cluster, &self.sessions, now);
        self.sweep_uploads();
        self.forget_ephemeral_nodes();
        self.lost_commands
            .tick(&self.cluster, &mut self.proposals, now);
        self.usage_reports
            .tick(&self.cluster, &mut self.proposals, now);
        if !self.is_single_run {
            self.copies
                .inventory
                .poll(&self.cluster, &self.sessions, now);
        }
        self.views.on_tick();
        // Every tick starts a round of decisions, so that time-based ones are made without an
        // event.
        (self.needs_round, self.next_round_at) = (true, now);
    }
}
