//! What the log says: what is applied, and what became of proposals.

use convoy_common::ids::{JobId, NodeId, StepIndex};
use convoy_consensus::ProposalError;
use convoy_state_machine::command::{CommandImpact, Resize};
use convoy_state_machine::{Cluster, Command, CommandResult, Envelope, Outcome};

use super::jobs::LiveJob;
use super::proposals::{Pending, Waiting};
use super::{Leader, Refused, clients, coordinators};
use crate::command_log::{Log, LogEvent, ProposalId};

/// What a command means to the leader loop beside the new state, from the state before it.
struct Aftermath {
    job: Option<JobId>,
    node: Option<NodeId>,
    reach: CommandImpact,
    changes_members: bool,
    changes_accounts: bool,
    is_upgrade: bool,
    /// A node whose agent is given up on.
    lost: Option<NodeId>,
    /// A node whose word on a copy is recorded.
    copied: Option<(NodeId, StepIndex)>,
    is_copy_loss: bool,
    /// Whether a job goes on that nobody worked on.
    revives_job: bool,
}

impl Aftermath {
    fn of(command: &Command, cluster: &Cluster) -> Self {
        let is_resting = |job: &JobId| {
            let job = cluster.job(job);
            job.is_some_and(|job| job.phase.is_over() || job.live_workers().next().is_none())
        };
        let lost = if let Command::NodeLost { agent, .. } = command {
            Some(agent.node.clone())
        } else {
            None
        };
        let copied = if let Command::CopyKept { agent, step, .. }
        | Command::CopyDeleted { agent, step, .. } = command
        {
            Some((agent.node.clone(), *step))
        } else {
            None
        };
        Self {
            job: command.job().cloned(),
            node: command.node().cloned(),
            reach: command.impact(),
            changes_members: matches!(
                command,
                Command::SetCoordinator { .. } | Command::RemoveCoordinator { .. }
            ),
            changes_accounts: matches!(command, Command::ChangeAccounts(_)),
            is_upgrade: matches!(command, Command::SetClusterVersion { .. }),
            lost,
            copied,
            is_copy_loss: matches!(command, Command::CopyLost(_)),
            revives_job: matches!(command, Command::ResumeJob { job, .. } if is_resting(job))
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
    pub(super) fn log_says(&mut self, event: LogEvent) {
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
            LogEvent::Changed(proposal) => {
                let pending = self.proposals.take(proposal);
                if let Some(Waiting::Coordinator(step)) = pending.map(|pending| pending.waiting) {
                    self.coordinators.changed(step, &mut self.proposals);
                }
            }
            LogEvent::Rejected(proposal, why) => self.rejected(proposal, why),
            LogEvent::ReadReady(read, answer) => self.read_ready(read, answer),
            LogEvent::ReplicasChanged(members) => self.coordinators.set_members(members),
            LogEvent::RoleChanged(role) => self.role_changed(role),
            LogEvent::SnapshotWanted(meta) => {
                debug_assert_eq!(self.applied, meta.index, "the state is the one to save");
                self.proposals.log.save(meta, self.cluster.clone());
            }
        }
    }

    fn apply(&mut self, proposal: Option<ProposalId>, envelope: Envelope) {
        let command = &envelope.command;
        if let Err(too_old) = self.cluster.check_build(command) {
            // To skip it would make this replica differ from the others.
            self.failure.end(&too_old.to_string());
            panic!("{too_old}");
        }
        tracing::debug!(?command, "applies");
        let after = Aftermath::of(command, &self.cluster);
        let leads = self.leadership.leads();
        if let Some(node) = after.node.as_ref().filter(|_| leads) {
            self.mark_node(node);
        }
        let members = after.changes_members.then(|| self.member_addresses());
        let answer = self.cluster.apply(envelope);
        if after.changes_accounts {
            self.accounts.send_replace(self.cluster.accounts().clone());
        }
        if let Some(before) = members {
            self.announce_members(&before);
            self.proposals.log.publish_addresses(&self.cluster);
        }
        if let Some(node) = &after.lost {
            self.sessions.call_again(node, &self.cluster);
        }
        if leads {
            self.lead_on(&after, &answer);
            self.update_copies(&after, &answer);
        }
        let pending = proposal.and_then(|proposal| self.proposals.take(proposal));
        let waiting = pending.map_or(Waiting::Nobody, |pending| pending.waiting);
        self.answer(waiting, answer);
        if let Some(job) = after.job.filter(|_| self.leadership.leads())
            && let Some((job, cx)) = self.job(&job)
        {
            job.note_end(&cx);
        }
    }

    fn update_copies(&mut self, after: &Aftermath, answer: &CommandResult) {
        if after.is_upgrade {
            self.cluster
                .jobs_from(0)
                .for_each(|job| self.copies.job_changed(job));
        }
        if let Some(node) = &after.node {
            self.copies.node_changed(node);
            self.inputs.node_changed();
            // Not for a repeated request, or a script that repeats it would never see the end.
            let is_draining = self
                .cluster
                .node(node)
                .is_some_and(|known| known.drain_reason().is_some());
            if is_draining && *answer == Ok(Outcome::Done) {
                self.copies.inventory.verify_partners(node);
            }
        }
        let job = after
            .job
            .as_ref()
            .filter(|_| after.reach == CommandImpact::Decisions);
        let Some(id) = job else {
            return;
        };
        if let Some(job) = self.cluster.job(id) {
            self.copies.job_changed(job);
        }
        if let Some(live) = self.jobs.get_mut(id).filter(|_| after.is_copy_loss) {
            live.copy_lost();
        }
        if let Some((node, step)) = &after.copied {
            self.copies.settled(node, id, *step);
            self.copies
                .sweep(&self.cluster, &self.sessions, self.clock.now());
        }
    }

    /// What a command means to who leads.
    fn lead_on(&mut self, after: &Aftermath, answer: &CommandResult) {
        if after.is_upgrade {
            self.sessions
                .offer_again(&self.cluster, &mut self.proposals);
        }
        let job = after.job.as_ref();
        if let Some(job) = job {
            self.views.mark(job);
        }
        self.attention |= after.reach == CommandImpact::Decisions;
        if let Ok(Outcome::Submitted(job)) = answer {
            self.views.mark(job);
            if self.views.forget_old(&self.cluster) {
                self.jobs.retain(|id, _| self.cluster.job(id).is_some());
            }
        }
        if answer
            .as_ref()
            .is_ok_and(|done| *done != Outcome::Unchanged)
        {
            // For all jobs or for one.
            match job {
                Some(job) => self
                    .jobs
                    .get_mut(job)
                    .into_iter()
                    .for_each(LiveJob::forget_refusal),
                None => self.jobs.values_mut().for_each(LiveJob::forget_refusal),
            }
            if let Some(job) = job.filter(|_| after.revives_job) {
                // What was known of its trouble, or of its end, is of the past.
                self.jobs.remove(job);
            }
        }
    }

    fn answer(&mut self, waiting: Waiting, answer: CommandResult) {
        match (waiting, answer) {
            (Waiting::Submit(reply), answer) => clients::submitted(reply, answer),
            (Waiting::Client(reply), answer) => reply.give(clients::done(answer)),
            (Waiting::Register(attach), answer) => self.registered(*attach, answer),
            (Waiting::Decision(id), answer) => {
                if let Some((job, mut cx)) = self.job(&id) {
                    match answer {
                        Ok(outcome) => job.decided(&cx, &outcome),
                        Err(refusal) => job.decision_refused(&mut cx, &refusal),
                    }
                }
            }
            (Waiting::Formation(formation), answer) => {
                if let Some((job, mut cx)) = self.job(&formation.job) {
                    job.began(&mut cx, *formation, answer);
                }
            }
            (Waiting::Report(worker), answer) => {
                if let Some((job, mut cx)) = self.job(&worker.job) {
                    job.report_answered(&mut cx, &worker, answer);
                }
            }
            (Waiting::Coordinator(step), answer) => {
                coordinators::answered(step, answer, &mut self.proposals);
            }
            (Waiting::Nobody, Err(refusal)) if refusal.is_stale() => {
                tracing::info!(%refusal, "command of the past refused");
            }
            (Waiting::Nobody, Err(refusal)) => tracing::warn!(%refusal, "command refused"),
            (Waiting::Nobody, Ok(_)) => {}
        }
    }

    fn rejected(&mut self, proposal: ProposalId, why: ProposalError) {
        let Some(Pending { waiting, command }) = self.proposals.take(proposal) else {
            return;
        };
        tracing::debug!(%why, "proposal rejected");
        match waiting {
            Waiting::Submit(reply) => reply.give(Err(Refused::by_log(why, &self.directory))),
            Waiting::Client(reply) => reply.give(Err(Refused::by_log(why, &self.directory))),
            Waiting::Register(attach) => {
                // An agent tries again whatever the reason.
                let mut refused = Refused::by_log(why, &self.directory);
                if let Refused::DiskFull { reason } = refused {
                    refused = Refused::NotNow(reason);
                }
                attach.reply.give(Err(refused));
            }
            Waiting::Decision(job) => self.form_anew(&job),
            Waiting::Formation(formation) => self.form_anew(&formation.job),
            Waiting::Coordinator(step) => self.coordinators.rejected(step, why, &self.directory),
            Waiting::Report(_) | Waiting::Nobody => {
                if self.leadership.leads()
                    && let Some(command) = command
                {
                    tracing::warn!(%why, command = ?command.command, "proposed again later");
                    self.proposals.put_off(command, waiting);
                }
            }
        }
    }

    fn form_anew(&mut self, job: &JobId) {
        if let Some(live) = self.jobs.get_mut(job) {
            live.form_anew();
        }
    }
}
