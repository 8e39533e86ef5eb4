//! Stops this node's restartable command jobs (which run an arbitrary program) once the node has
//! had no leader for [`LEASE`], because the leader may then start them on another node. Training
//! jobs need no lease, since the cluster rejects workers that it has replaced.

use convoy_common::command::LEASE;

use super::Agent;

impl Agent {
    pub(super) fn stop_commands_without_lease(&mut self) {
        if self
            .leader_lost_at
            .is_none_or(|since| since.elapsed() < LEASE)
        {
            return;
        }
        for assignment in self.roster.desired() {
            let spec = self.context.unresolved_spec(&assignment.spec_json).ok();
            let command = spec.and_then(|spec| spec.command);
            // Removing a worker's sender stops it. There is none if it is not running, or is
            // already being stopped.
            if command.is_some_and(|command| command.may_restart())
                && self.stop_senders.remove(&assignment.worker).is_some()
            {
                tracing::warn!(worker = %assignment.worker, "stopping this worker: the lead coordinator has been unreachable for {LEASE:?}, and may restart the job on another node");
            }
        }
    }
}
