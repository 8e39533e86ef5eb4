//! Stops the commands that the leader may start again elsewhere, once this node has been cut off
//! for [`LEASE`]. Training jobs need no lease, since their generations fence old workers.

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
            if command.is_some_and(|command| command.may_restart())
                && self.stop_senders.remove(&assignment.worker).is_some()
            {
                tracing::warn!(worker = %assignment.worker, "stopping: no leader for {LEASE:?}");
            }
        }
    }
}
