//! Handles the events of the replicated log: applies committed commands, updates the leader's
//! volatile state, and passes each proposal's result to its waiter.

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::{JobId, NodeId, StepIndex};
use convoy_consensus::ProposalError;
use convoy_state_machine::command::{CommandImpact, Resize};
use convoy_state_machine::job::FileCopy;
use convoy_state_machine::version::ClusterVersion;
use convoy_state_machine::{Cluster, Command, CommandResult, Envelope, Outcome};

use super::jobs::LiveJob;
use super::proposals::{PendingProposal, Waiter};
use super::{Leader, LeaderError, clients, coordinators};
use crate::command_log::{Log, LogEvent, ProposalId};

/// How a command affects the leader loop, apart from the state. Computed before the command is
/// applied.
struct CommandEffects {
    job: Option<JobId>,
    node: Option<NodeId>,
    impact: CommandImpact,
    changes_coordinators: bool,
    changes_accounts: bool,
    lost_node: Option<NodeId>,
    /// The node and checkpoint step whose copy or deletion the command records.
    completed_copy: Option<(NodeId, StepIndex)>,
    is_copy_loss: bool,
    file_copy: Option<FileCopy>,
    /// Whether the command starts or resumes a job that had no workers.
    revives_job: bool,
}

impl CommandEffects {
    fn new(command: &Command, cluster: &Cluster) -> Self {
        let is_idle = |job: &JobId| {
            let job = cluster.job(job);
            job.is_some_and(|job| job.phase.is_over() || job.live_workers().next().is_none())
        };
        let lost_node = if let Command::NodeLost { agent, .. } = command {
            Some(agent.node.clone())
        } else {
            None
        };
        let completed_copy = if let Command::CopyKept { agent, step, .. }
        | Command::CopyDeleted { agent, step, .. } = command
        {
            Some((agent.node.clone(), *step))
        } else {
            None
        };
        let file_copy = if let Command::FilesCopied { copy, .. } = command {
            Some(copy.clone())
        } else {
            None
        };
        Self {
            job: command.job().cloned(),
            node: command.node().cloned(),
            impact: command.impact(),
            changes_coordinators: matches!(
                command,
                Command::SetCoordinator { .. } | Command::RemoveCoordinator { .. }
            ),
            changes_accounts: matches!(command, Command::ChangeAccounts(_)),
            lost_node,
            completed_copy,
            is_copy_loss: matches!(command, Command::CopyLost(_)),
            file_copy,
            revives_job: matches!(command, Command::ResumeJob { job, .. } if is_idle(job))
                || matches!(
                    command,
                    Command::PlaceWorkers { .. }
                        | Command::ResizeJob {
                            resize: Resize::Readmit { .. },
                            ..
                        }
                ),
        }
    }
}

impl<L: Log> Leader<L> {
    pub(super) fn on_log_event(&mut self, event: LogEvent) {
        match event {
            LogEvent::Restored(cluster) => {
                // Only a follower's state is ever replaced.
                self.cluster = *cluster;
                self.accounts.send_replace(self.cluster.accounts().clone());
                self.proposals.log.publish_addresses(&self.cluster);
            }
            LogEvent::Committed { proposal, envelope } => self.apply(proposal, envelope),
            LogEvent::Applied(index) => {
                self.applied = index;
                self.serve_reads();
            }
            LogEvent::MembershipCommitted(proposal) => {
                let pending = self.proposals.take(proposal);
                if let Some(Waiter::Coordinator(step)) = pending.map(|pending| pending.waiter) {
                    self.coordinators
                        .on_change_committed(step, &mut self.proposals);
                }
            }
            LogEvent::Rejected(proposal, reason) => self.on_rejected(proposal, reason),
            LogEvent::ReadReady(read, result) => self.on_read_ready(read, result),
            LogEvent::ReplicasChanged(members) => self.coordinators.set_members(members),
            LogEvent::RoleChanged(role) => self.on_role_changed(role),
            LogEvent::SnapshotRequested(meta) => {
                debug_assert_eq!(self.applied, meta.index, "the state is the one to save");
                self.proposals.log.save_snapshot(meta, self.cluster.clone());
            }
        }
    }

    /// Applies a committed command, on followers too, and passes the result to its waiter.
    fn apply(&mut self, proposal: Option<ProposalId>, envelope: Envelope) {
        let command = &envelope.command;
        if let Err(too_old) = self.cluster.check_build(command) {
            // Skipping the command would make this replica diverge.
            self.failure
                .fail(&Diagnostic::error(Code::OLD_VERSION, too_old));
            panic!("{too_old}");
        }
        tracing::debug!(?command, "applies");
        let effects = CommandEffects::new(command, &self.cluster);
        let is_leader = self.leadership.is_leader();
        // Do this first: the command may remove the workers and copies that link jobs to the node.
        if is_leader && let Some(node) = &effects.node {
            self.mark_node(node);
        }
        let previous_addresses = effects
            .changes_coordinators
            .then(|| self.member_addresses());
        let previous_version = self.cluster.version();
        let result = self.cluster.apply(envelope);
        self.save_if_migrated(previous_version);
        if effects.changes_accounts {
            self.accounts.send_replace(self.cluster.accounts().clone());
        }
        if let Some(previous_addresses) = previous_addresses {
            self.announce_members(&previous_addresses);
            self.proposals.log.publish_addresses(&self.cluster);
        }
        if let Some(node) = &effects.lost_node {
            self.sessions.force_reregistration(node, &self.cluster);
        }
        if is_leader {
            self.update_leader_state(&effects, &result);
            self.update_copies(&effects, &result);
        }
        let pending = proposal.and_then(|proposal| self.proposals.take(proposal));
        let waiter = pending.map_or(Waiter::Nobody, |pending| pending.waiter);
        self.deliver_result(waiter, result);
        if let Some(job) = effects.job.filter(|_| self.leadership.is_leader())
            && let Some((job, cx)) = self.job_context(&job)
        {
            job.record_end(&cx);
        }
    }

    /// Asks for a snapshot if the state of an earlier release has just been migrated, so that no
    /// later start replays that release's journal. A new cluster has nothing to save.
    fn save_if_migrated(&mut self, previous: ClusterVersion) {
        let is_migrated =
            previous < ClusterVersion::NEWEST && self.cluster.version() == ClusterVersion::NEWEST;
        if is_migrated && previous > ClusterVersion::FIRST {
            self.proposals.log.request_snapshot();
        }
    }

    /// Updates the replication of checkpoints and inputs after a command was applied.
    fn update_copies(&mut self, effects: &CommandEffects, result: &CommandResult) {
        if let Some(node) = &effects.node {
            self.copies.on_node_changed(node, &self.cluster);
            let has_changed = *result == Ok(Outcome::Done);
            self.inputs.on_node_command(node, has_changed);
            // When a drain begins, verify the copies that will remain. A repeated request
            // (`Outcome::Unchanged`) must not restart that, or a script that polls by repeating it
            // would never see the drain finish.
            let is_draining = self
                .cluster
                .node(node)
                .is_some_and(|record| record.drain_reason().is_some());
            if is_draining && has_changed {
                self.copies.inventory.verify_partners(node);
            }
        }
        if effects.impact != CommandImpact::Decisions {
            return;
        }
        let Some(id) = &effects.job else {
            return;
        };
        if let Some(job) = self.cluster.job(id) {
            self.copies.on_job_changed(job);
        }
        if effects.is_copy_loss
            && let Some(live) = self.jobs.get_mut(id)
        {
            live.on_copy_lost();
        }
        if let Some(copy) = &effects.file_copy {
            self.inputs.on_files_copied(id, copy, &self.cluster);
        }
        if let Some((node, step)) = &effects.completed_copy {
            self.copies.finish_order(node, id, *step);
            self.copies
                .sweep(&self.cluster, &self.sessions, self.clock.now());
        }
    }

    /// Updates the leader's volatile state after a command was applied.
    fn update_leader_state(&mut self, effects: &CommandEffects, result: &CommandResult) {
        let job = effects.job.as_ref();
        if let Some(job) = job {
            self.views.mark_changed(job);
        }
        self.needs_round |= effects.impact == CommandImpact::Decisions;
        if let Ok(Outcome::Submitted(job)) = result {
            self.views.mark_changed(job);
        }
        // The command may have pushed ended jobs out of the state.
        self.views.prune(&self.cluster);
        if self.jobs.len() > self.cluster.job_count() {
            self.jobs.retain(|id, _| self.cluster.job(id).is_some());
        }
        if result
            .as_ref()
            .is_ok_and(|outcome| *outcome != Outcome::Unchanged)
        {
            // The state changed, so rejected decisions may succeed now.
            match job {
                Some(job) => self
                    .jobs
                    .get_mut(job)
                    .into_iter()
                    .for_each(LiveJob::clear_rejection),
                None => self.jobs.values_mut().for_each(LiveJob::clear_rejection),
            }
            if effects.revives_job
                && let Some(job) = job
            {
                // The job's volatile state describes its previous run.
                self.jobs.remove(job);
            }
        }
    }

    fn deliver_result(&mut self, waiter: Waiter, result: CommandResult) {
        match (waiter, result) {
            (Waiter::Submit(reply), result) => clients::reply_to_submit(reply, result),
            (Waiter::Client(reply), result) => reply.send(clients::expect_done(result)),
            (Waiter::Undrain(node, reply), result) => {
                reply.send(clients::expect_done(result).and_then(|()| self.clear_faults(&node)));
            }
            (Waiter::Register(attach), result) => self.on_registered(*attach, result),
            (Waiter::Decision(id), result) => {
                if let Some((job, mut cx)) = self.job_context(&id) {
                    match result {
                        Ok(outcome) => job.on_decision_applied(&cx, &outcome),
                        Err(rejection) => job.on_decision_rejected(&mut cx, &rejection),
                    }
                }
            }
            (Waiter::Formation(formation), result) => {
                if let Some((job, mut cx)) = self.job_context(&formation.job) {
                    job.on_parent_started(&mut cx, *formation, result);
                }
            }
            (Waiter::Report(worker), result) => {
                if let Some((job, mut cx)) = self.job_context(&worker.job) {
                    job.on_report_applied(&mut cx, &worker, result);
                }
            }
            (Waiter::Coordinator(step), result) => {
                coordinators::on_command_applied(step, result, &mut self.proposals);
            }
            (Waiter::Nobody, Err(rejection)) if rejection.is_stale() => {
                tracing::info!(refusal = %rejection, "ignored a stale update to the cluster state");
            }
            (Waiter::Nobody, Err(rejection)) => {
                tracing::warn!(refusal = %rejection, "an internal update was rejected because it conflicts with the cluster's current state")
            }
            (Waiter::Nobody, Ok(_)) => {}
        }
    }

    /// The log rejected a proposal: reports that to its waiter, or arranges for a retry.
    fn on_rejected(&mut self, proposal: ProposalId, log_error: ProposalError) {
        let Some(PendingProposal {
            waiter, command, ..
        }) = self.proposals.take(proposal)
        else {
            return;
        };
        tracing::debug!(why = %log_error, "proposal rejected");
        match waiter {
            Waiter::Submit(reply) => {
                reply.send(Err(LeaderError::from_log_error(log_error, &self.directory)))
            }
            Waiter::Client(reply) | Waiter::Undrain(_, reply) => {
                reply.send(Err(LeaderError::from_log_error(log_error, &self.directory)))
            }
            Waiter::Register(attach) => {
                // An agent should retry whatever the reason, so make the error retryable.
                let mut error = LeaderError::from_log_error(log_error, &self.directory);
                if let LeaderError::DiskFull { reason } = error {
                    error = LeaderError::RetryLater(reason);
                }
                attach.reply.send(Err(error));
            }
            Waiter::Decision(job) => self.restart_forming(&job),
            Waiter::Formation(formation) => self.restart_forming(&formation.job),
            Waiter::Coordinator(step) => {
                self.coordinators
                    .on_rejected(step, log_error, &self.directory)
            }
            // Nobody would send these commands again, so they are retried at the next tick.
            Waiter::Report(_) | Waiter::Nobody => {
                if self.leadership.may_propose()
                    && let Some(command) = command
                {
                    if let ProposalError::DiskFull { reason } = &log_error
                        && self.leadership.is_upgrading()
                    {
                        self.leadership.on_upgrade_blocked(reason);
                    } else {
                        tracing::warn!(why = %log_error, command = ?command.command, "could not commit an update to the cluster state; will retry");
                    }
                    self.proposals.defer(command, waiter);
                }
            }
        }
    }

    fn restart_forming(&mut self, job: &JobId) {
        if let Some(live) = self.jobs.get_mut(job) {
            live.restart_forming();
        }
    }
}
