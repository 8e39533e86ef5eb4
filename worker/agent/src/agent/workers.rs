//! Starts and stops workers as the roster decides, and handles their starts and exits.

use std::sync::Arc;

use convoy_process::Child;
use convoy_session::agent::{Assignment, ExitReport, RosterAction, StartedWorker};
use tokio::sync::oneshot;

use super::{Agent, Event, health};
use crate::worker_process::run_worker;

impl Agent {
    pub(super) async fn on_worker_started(&mut self, started: StartedWorker, process: Child) {
        tracing::info!(worker = %started.worker, pid = started.pid, log = %started.log_path.display(), "started");
        self.shared_status
            .update(|status| status.workers_started += 1);
        // Suspending a command's supervisor would not slow its ranks, and would keep it from ending
        // them if this agent died.
        if let Some(chaos) = &self.chaos
            && !self.supervisors.contains_key(&started.worker)
        {
            chaos.on_worker_started(process.clone());
        }
        self.processes.insert(started.worker.clone(), process);
        self.pids.insert(started.worker.clone(), started.pid);
        let actions = self.roster.on_started(started);
        self.perform(actions).await;
    }

    pub(super) async fn on_worker_exited(&mut self, mut exit_report: ExitReport) {
        self.processes.remove(&exit_report.worker);
        self.pids.remove(&exit_report.worker);
        // Stopping a worker removes its sender. If the sender is still there, the agent did not
        // request this exit.
        let was_unrequested = self.stop_senders.remove(&exit_report.worker).is_some();
        if let Some(assignment) = self.supervisors.remove(&exit_report.worker) {
            self.on_command_exited(&assignment, &mut exit_report).await;
        }
        tracing::info!(worker = %exit_report.worker, pid = exit_report.pid, how = exit_report.description, "ended");
        self.shared_status
            .update(|status| status.record_exit(&exit_report));
        if was_unrequested {
            self.on_unrequested_exit(&exit_report);
            // If its GPU has failed, the leader must not place the replacement there.
            self.update_withheld_slots().await;
        }
        let actions = self.roster.on_exited(exit_report);
        self.perform(actions).await;
    }

    pub(super) async fn perform(&mut self, actions: Vec<RosterAction>) {
        for action in actions {
            match action {
                RosterAction::Start(assignment) => self.spawn_worker(assignment),
                RosterAction::Stop(worker) => {
                    tracing::info!(%worker, "stopping");
                    // Dropping the sender is the stop signal.
                    self.stop_senders.remove(&worker);
                }
                RosterAction::ReportStarted(started) => {
                    self.report(self.roster.start_report(&started)).await
                }
                RosterAction::ReportExited(exit_report) => {
                    self.report(self.roster.exit_report(exit_report)).await
                }
            }
        }
    }

    /// Whether the worker's job has been assigned every slot of this node.
    fn has_whole_node(&self, assignment: &Assignment) -> bool {
        let desired = self.roster.desired().iter();
        let workers = desired.filter(|other| other.worker.job == assignment.worker.job);
        let spec = self.context.unresolved_spec(&assignment.spec_json);
        let slots_each = spec.map_or(0, |spec| spec.slots_per_worker());
        workers.count() * slots_each as usize == self.context.limits.slots as usize
    }

    fn spawn_worker(&mut self, assignment: Assignment) {
        // A sandboxed worker that gets access to all of the node's GPUs must later be restarted
        // between two steps to give it up. A job that runs an arbitrary command has no steps, so
        // it never gets that access.
        let may_use_whole_node =
            assignment.rendezvous.is_none() && self.has_whole_node(&assignment);
        // Only a job that runs an arbitrary command has a rendezvous.
        if assignment.rendezvous.is_some() {
            self.supervisors
                .insert(assignment.worker.clone(), assignment.clone());
        }
        let (stop, stopped) = oneshot::channel();
        self.stop_senders.insert(assignment.worker.clone(), stop);
        let context = Arc::clone(&self.context);
        let (events, inputs) = (self.events.clone(), Arc::clone(&self.input_state.inputs));
        tokio::spawn(async move {
            // The send can't fail: the loop runs until every worker has exited.
            let send = |event| drop(events.send(event));
            let exit_report = run_worker(
                &context,
                &inputs,
                &assignment,
                may_use_whole_node,
                stopped,
                |started, process| send(Event::WorkerStarted(started, process)),
            )
            .await;
            if exit_report.has_failed() {
                // Check before reporting the exit, so that the leader does not blame the job for a
                // bad disk.
                health::check_disks(&context, &events).await;
            }
            send(Event::WorkerExited(exit_report));
        });
    }
}
