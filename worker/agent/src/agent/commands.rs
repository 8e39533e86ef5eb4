//! Stops this node's command jobs (which run an arbitrary program) when the agent itself must
//! decide that, and handles their exits.

use std::time::Duration;

use convoy_common::command::LEASE;
use convoy_common::exit::ExitCause;
use convoy_common::spec::CommandSpec;
use convoy_process::Signal;
use convoy_session::agent::{Assignment, CommandStop, ExitReport};
use tokio::time::Instant;

use super::Agent;

/// How long a drained agent stays after a command's end, so that clients can read the end of its
/// log. They ask twice a second.
const LOG_READ_TIME: Duration = Duration::from_secs(2);

impl Agent {
    /// Stops the restartable commands once the node has had no leader for [`LEASE`], because the
    /// leader may then start them on another node. Training jobs need no lease, since the cluster
    /// rejects workers that it has replaced.
    pub(super) fn stop_commands_without_lease(&mut self) {
        if self
            .leader_lost_at
            .is_none_or(|since| since.elapsed() < LEASE)
        {
            return;
        }
        for assignment in self.roster.desired() {
            let command = self.command_of(assignment);
            // Removing a worker's sender stops it. There is none if it is not running, or is
            // already being stopped.
            if command.is_some_and(|command| command.may_restart())
                && self.stop_senders.remove(&assignment.worker).is_some()
            {
                tracing::warn!(worker = %assignment.worker, "stopping this worker: the lead coordinator has been unreachable for {LEASE:?}, and may restart the job on another node");
            }
        }
    }

    /// Ends all commands while there is still time to copy their files off this node.
    pub(super) fn stop_commands_for_drain(&mut self) {
        let Some(stop) = self.drain.command_stop(Instant::now()) else {
            return;
        };
        for worker in self.supervisors.keys() {
            if self.stop_senders.remove(worker).is_some() {
                tracing::info!(%worker, "stopping a command, so that its files can be copied");
            }
            if stop == CommandStop::Kill
                && let Some(process) = self.processes.remove(worker)
            {
                tracing::warn!(%worker, "killing a command that has not exited in time");
                // The process may have exited meanwhile.
                let _ = process.signal(Signal::KILL);
            }
        }
    }

    pub(super) async fn on_command_exited(
        &mut self,
        assignment: &Assignment,
        exit_report: &mut ExitReport,
    ) {
        self.last_command_exit = Some(Instant::now());
        // The leader would take this for a failure, since it may find the node in service again.
        if exit_report.cause.is_not_started()
            && self.leader_lost_at.is_some()
            && self
                .command_of(assignment)
                .is_some_and(|command| command.resumable)
        {
            exit_report.cause = ExitCause::Killed;
        }
        if exit_report.cause == ExitCause::Killed
            && let Some(reason) = self.reason_to_stop_commands()
        {
            exit_report.description = format!("it was stopped because {reason}");
        }
        self.exits_file.exits.record(&self.roster, exit_report);
        self.save_command_exits().await;
    }

    fn command_of(&self, assignment: &Assignment) -> Option<CommandSpec> {
        let spec = self.context.unresolved_spec(&assignment.spec_json).ok()?;
        spec.command
    }

    /// Passes the unconfirmed exits on to the next agent and to the next session.
    pub(super) async fn save_command_exits(&mut self) {
        self.exits_file.save().await;
        let exits = self.exits_file.exits.0.clone();
        self.hello
            .send_modify(|hello| hello.command_exits = Some(exits));
    }

    /// Why this agent is ending all commands, if it is.
    fn reason_to_stop_commands(&self) -> Option<&str> {
        if let Some(shutdown) = &self.shutdown {
            return Some(&shutdown.reason);
        }
        self.drain.command_stop(Instant::now())?;
        self.drain.reason()
    }

    pub(super) fn may_have_unread_output(&self) -> bool {
        self.last_command_exit
            .is_some_and(|exit| exit.elapsed() < LOG_READ_TIME)
    }
}
