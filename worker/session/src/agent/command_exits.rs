//! The exits of commands that the coordinators may not know yet. An agent keeps them on disk and
//! sends them in its hello, so that a command's result survives a restart of the agent.

use convoy_proto::v1;

use super::{ExitReport, Roster};

/// A job can choose the description of its own exit.
const MAX_DESCRIPTION_BYTES: usize = 500;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct CommandExits(pub v1::CommandExits);

impl CommandExits {
    /// Adds an exit. Call it before [`Roster::on_exited`].
    pub fn record(&mut self, roster: &Roster, exit_report: &ExitReport) {
        if roster.is_superseded(&exit_report.worker) {
            return;
        }
        let mut exit = roster.exit_message(exit_report.clone());
        // The log has these lines too, and the exits of all slots must fit into one message.
        exit.last_lines.clear();
        let end = exit.how.floor_char_boundary(MAX_DESCRIPTION_BYTES);
        exit.how.truncate(end);
        self.0.exits.push(exit);
    }

    /// Drops the exits of workers that no longer hold a slot, since the leader has committed those.
    pub fn drop_confirmed(&mut self, desired: &v1::DesiredWorkers) {
        let assigned = desired
            .workers
            .iter()
            .flat_map(|assignment| &assignment.worker);
        let holders = Vec::from_iter(assigned.chain(&desired.departing));
        let holds_slot = |worker: &v1::WorkerRef| holders.contains(&worker);
        let exits = &mut self.0.exits;
        exits.retain(|exit| exit.worker.as_ref().is_some_and(holds_slot));
    }
}
