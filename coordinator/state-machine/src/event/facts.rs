//! Derives the event, if any, that an applied command adds to the event log. An event consists of a
//! `Fact` (what happened) and an `EventSubject` (to which job, node or worker).

mod jobs;

use convoy_common::accounts::{AccountChange, RotationStep};

use super::{EventSubject, Fact};
use crate::Cluster;
use crate::command::{Command, Outcome, Resize};
use crate::limits::MAX_EVENT_BYTES;
use crate::node::NodeOffer;
use crate::text::{first_line, saturating_u32, truncate_text};
use crate::version::ClusterVersion;

use jobs::{
    checkpoint_saved, count_members, generation_formed, job_ended, metrics, replacements_placed,
    worker_ended, worker_evicted, workers_and_spares,
};

/// An event without its timestamp.
type EventContent = (Fact, EventSubject);

/// Matches the commands that create no event, because they are frequent and visible elsewhere.
macro_rules! no_event {
    () => {
        Command::AnnotateJob { .. }
            | Command::AdvanceWebhook { .. }
            | Command::EndLongWait { .. }
            | Command::RecordUsage { .. }
            | Command::RecordHangs { .. }
            | Command::PinInputs { .. }
            | Command::AcceptCode { .. }
            | Command::RestartWorker { .. }
            | Command::RecordProgress { .. }
            | Command::RecordCurves { .. }
            | Command::RecordUpload { .. }
            | Command::RecordVerified { .. }
            | Command::RecordClasses { .. }
            | Command::CommitCheckpoint { .. }
            | Command::CommitCopies { .. }
            | Command::CopyKept { .. }
            | Command::CopyDeleted { .. }
            | Command::FilesCopied { .. }
            | Command::ReleaseCheckpoint { .. }
            | Command::CheckpointDeleted { .. }
    };
}

/// Whether the command can create an event.
pub(crate) fn is_event(command: &Command) -> bool {
    !matches!(command, no_event!())
}

/// The event of a registration that changes only which slots of a connected node are usable. It
/// replaces that of [`from_command`]. `cluster` is the state before `command` is applied.
pub(crate) fn slot_change(cluster: &Cluster, command: &Command) -> Option<EventContent> {
    let Command::RegisterNode { agent, offer } = command else {
        return None;
    };
    let node = cluster.node(&agent.node)?;
    let with_new_slots = NodeOffer {
        withheld: offer.withheld.clone(),
        ..node.offer.clone()
    };
    let is_slot_change = cluster.version() >= ClusterVersion::SLOT_EVENTS
        && node.is_alive()
        && node.incarnation == agent.incarnation
        && with_new_slots == *offer;
    let fact = Fact::NodeSlotsChanged {
        slots: offer.slots,
        withheld: with_new_slots.withheld,
    };
    is_slot_change.then(|| (fact, EventSubject::node(&agent.node)))
}

/// Returns the event for an applied command. `cluster` is the state after `command` was applied.
#[expect(clippy::too_many_lines, reason = "one arm for each command")]
pub(crate) fn from_command(
    cluster: &Cluster,
    command: &Command,
    outcome: &Outcome,
) -> Option<EventContent> {
    if let Some(job) = jobs::finished_in_queue(cluster, command) {
        return job_ended(cluster, job);
    }
    Some(match command {
        Command::SubmitJob { workers, .. } => {
            let Outcome::Submitted(job) = outcome else {
                return None;
            };
            (
                Fact::JobSubmitted { workers: *workers },
                EventSubject::job(job),
            )
        }
        Command::CancelJob { job, .. }
        | Command::FailJob { job, .. }
        | Command::FinishJob { job, .. } => job_ended(cluster, job)?,
        Command::ChangeJob { job, .. } => {
            let entry = cluster.job(job)?;
            let (workers, priority) = (entry.worker_range(), entry.request.priority);
            (
                Fact::JobChanged { workers, priority },
                EventSubject::job(job),
            )
        }
        Command::ResizeJob { job, resize } => {
            let (workers, spares) = workers_and_spares(cluster, cluster.job(job)?);
            let fact = match resize {
                Resize::Shrink { reason, .. } => Fact::JobResized {
                    workers,
                    reason: Some(summary(reason)),
                    spares,
                },
                Resize::Grow { .. } => Fact::JobResized {
                    workers,
                    reason: None,
                    spares,
                },
                Resize::Readmit { .. } => Fact::JobPlaced {
                    slots: (workers + spares) * cluster.job(job)?.spec.slots_per_worker(),
                },
            };
            (fact, EventSubject::job(job))
        }
        Command::SetQuota { user, slots } => {
            let (user, slots) = (user.clone(), *slots);
            (Fact::QuotaSet { user, slots }, EventSubject::default())
        }
        Command::RecordLongWait {
            job,
            waited_ms,
            reason,
        } => {
            let (waited_ms, reason) = (*waited_ms, summary(reason));
            let fact = Fact::JobWaitsLong { waited_ms, reason };
            (fact, EventSubject::job(job))
        }
        Command::ChangeRun { job, change, .. } => jobs::run_changed(cluster, job, change)?,
        Command::SetLimits { user, .. } => {
            let limits = cluster.limits(user.as_ref());
            let user = user.clone();
            (Fact::LimitsSet { user, limits }, EventSubject::default())
        }
        Command::RecordStall { job, reason } => {
            let reason = summary(reason);
            (Fact::JobStalled { reason }, EventSubject::job(job))
        }
        Command::PauseJob { job, reason } => {
            let reason = summary(reason);
            (Fact::JobPaused { reason }, EventSubject::job(job))
        }
        Command::ResumeJob {
            job, from_start, ..
        } => {
            let from_start = from_start.is_some();
            (Fact::JobResumed { from_start }, EventSubject::job(job))
        }
        Command::RemoveJob { job, models } => {
            (Fact::JobRemoved { models: *models }, EventSubject::job(job))
        }
        Command::PlaceWorkers { job, slots } => {
            let slots = saturating_u32(slots.len()) * cluster.job(job)?.spec.slots_per_worker();
            (Fact::JobPlaced { slots }, EventSubject::job(job))
        }
        Command::ReplaceWorkers { job, placements } => replacements_placed(job, placements),
        Command::WorkerStarted {
            agent, worker, pid, ..
        } => {
            let subject = EventSubject::worker(worker, &agent.node);
            (Fact::WorkerStarted { pid: *pid }, subject)
        }
        Command::WorkerEnded {
            agent,
            worker,
            exit_report,
        } => worker_ended(cluster, worker, &agent.node, exit_report),
        Command::EvictWorker { worker, reason } => worker_evicted(cluster, worker, reason)?,
        Command::ExcludeNode { worker, reason, .. } => {
            let (_, assigned) = cluster.current_worker(worker).ok()?;
            let reason = summary(reason);
            let subject = EventSubject::worker(worker, &assigned.node);
            (Fact::NodeBarred { reason }, subject)
        }
        Command::MoveJob { job, numerics, .. } => {
            let saved = cluster.job(job)?.restorable_checkpoint(None);
            let step = saved.map(|saved| saved.key.step).unwrap_or_default();
            let to = summary(&numerics.declared);
            (Fact::JobMoved { to }, EventSubject::job(job).at_step(step))
        }
        Command::AttemptFailed { job, suspected, .. } => {
            let unreachable = suspected.clone();
            (Fact::AttemptFailed { unreachable }, EventSubject::job(job))
        }
        Command::FormGeneration(formation) => generation_formed(cluster, &formation.job, outcome)?,
        Command::PlanGeneration(formation) => {
            let Outcome::Planned(number) = outcome else {
                return None;
            };
            let (workers, spares) = count_members(&formation.members);
            let subject = EventSubject::generation(&formation.job, *number);
            (Fact::GenerationPlanned { workers, spares }, subject)
        }
        Command::GenerationStarted { by: fence, .. } => {
            let (job, number) = (&fence.worker.job, fence.generation);
            let generation = cluster.job(job)?.generation(number)?;
            let workers = saturating_u32(generation.members.len());
            let subject = EventSubject::generation(job, number).at_step(generation.start);
            (Fact::GenerationStarted { workers }, subject)
        }
        Command::AdoptCheckpoint(found) => {
            // Adopting a checkpoint is recorded as a rollback: an empty generation that starts at
            // the checkpoint's step, and whose `restored` field holds the reason.
            let Outcome::Formed(rollback) = outcome else {
                return None;
            };
            let rollback = cluster.job(&found.job)?.generation(*rollback)?;
            let reason = rollback.restored.clone()?;
            (
                Fact::JobRestored { reason },
                EventSubject::job(&found.job).at_step(rollback.start),
            )
        }
        Command::RestoreFrom {
            job,
            checkpoint,
            reason,
            ..
        } => {
            let reason = summary(reason);
            let subject = EventSubject::job(job).at_step(checkpoint.unwrap_or_default());
            (Fact::JobRestored { reason }, subject)
        }
        Command::RecordEvaluation {
            by: fence,
            evaluation,
        } => {
            let fact = Fact::Evaluated {
                correct: (!evaluation.without_accuracy).then_some(evaluation.correct),
                samples: evaluation.samples,
                metrics: metrics(cluster, Some(evaluation)),
            };
            (
                fact,
                EventSubject::job(&fence.worker.job).at_step(evaluation.step),
            )
        }
        Command::ManifestWritten { by: fence, step } => checkpoint_saved(cluster, fence, *step)?,
        Command::RegisterNode { agent, offer } => {
            // Read `withheld` from the state, not from the command, because older cluster versions
            // don't store this field.
            let entry = cluster.node(&agent.node);
            let withheld = entry.and_then(|entry| entry.offer.withheld.clone());
            let fact = Fact::NodeJoined {
                slots: offer.slots,
                host: offer.advertised_host.clone(),
                withheld,
            };
            (fact, EventSubject::node(&agent.node))
        }
        Command::NodeLost { agent, reason } => {
            let reason = summary(reason);
            (Fact::NodeLost { reason }, EventSubject::node(&agent.node))
        }
        Command::RecordNodeFault { agent, fault } => {
            // A fault that has cleared creates no event.
            let reason = summary(fault.as_deref()?);
            (Fact::NodeFaulty { reason }, EventSubject::node(&agent.node))
        }
        Command::AgentLeaves { agent, reason } => {
            let reason = summary(reason);
            (Fact::NodeDrains { reason }, EventSubject::node(&agent.node))
        }
        Command::DrainNode { node, reason } => {
            let fact = match reason.as_deref().map(summary) {
                Some(reason) => Fact::NodeDrains { reason },
                None => Fact::NodeReturned,
            };
            (fact, EventSubject::node(node))
        }
        Command::RemoveNode { node } => (Fact::NodeRemoved, EventSubject::node(node)),
        Command::ForgetNode(removal) => (Fact::NodeRemoved, EventSubject::node(&removal.node)),
        Command::RequeueJob(requeue) => {
            let reason = Some(summary(&requeue.reason));
            (
                Fact::JobResized {
                    workers: 0,
                    reason,
                    spares: 0,
                },
                EventSubject::job(&requeue.job),
            )
        }
        Command::RecordNotFinite { worker, step } => {
            // The event gets the explanation as the job has stored it, not the one in the command.
            let (job, assigned) = cluster.current_worker(worker).ok()?;
            let mut steps = job.not_finite_steps.iter();
            let recorded = steps.find(|recorded| recorded.step == step.step)?;
            let subject = EventSubject::worker(worker, &assigned.node).at_step(step.step);
            (Fact::StepNotFinite(Box::new(recorded.clone())), subject)
        }
        Command::WorkerSlow(slow) => {
            let (_, assigned) = cluster.current_worker(&slow.worker).ok()?;
            (
                // A worker that is fast again creates no event.
                Fact::WorkerSlow(slow.slowness?),
                EventSubject::worker(&slow.worker, &assigned.node),
            )
        }
        Command::CopyLost(loss) => {
            // A replaced disk may have held thousands of copies, so only losing the last copy is an
            // event.
            let lost_checkpoints = cluster.job(&loss.job)?.lost_checkpoints();
            if !lost_checkpoints.contains_key(&loss.step) {
                return None;
            }
            let mut subject = EventSubject::job(&loss.job).at_step(loss.step);
            subject.node = Some(loss.node.clone());
            let reason = summary(&loss.reason);
            (Fact::CheckpointLost { reason }, subject)
        }
        Command::ChangeAccounts(change) => account_fact(change)?,
        Command::LeaderElected { replica, term } => {
            let fact = Fact::LeaderElected {
                coordinator: *replica,
                term: *term,
            };
            (fact, EventSubject::default())
        }
        Command::SetCoordinator {
            replica,
            description,
        } => {
            let fact = Fact::CoordinatorChanged {
                coordinator: *replica,
                address: description.api_address.to_string(),
                build: description.build.clone(),
            };
            (fact, EventSubject::default())
        }
        Command::RemoveCoordinator { replica } => {
            let coordinator = *replica;
            (
                Fact::CoordinatorRemoved { coordinator },
                EventSubject::default(),
            )
        }
        Command::SetClusterVersion { version } => {
            let version = *version;
            (Fact::VersionChanged { version }, EventSubject::default())
        }
        no_event!() => return None,
    })
}

fn account_fact(change: &AccountChange) -> Option<EventContent> {
    let fact = match change {
        AccountChange::AddUser { name, user } => Fact::UserAdded {
            user: name.clone(),
            role: user.role,
        },
        AccountChange::RevokeUser { name } => Fact::UserRevoked { user: name.clone() },
        AccountChange::AddJoinToken(token) => Fact::JoinTokenCreated { role: token.role },
        AccountChange::RevokeJoinTokens => Fact::JoinTokensRevoked,
        AccountChange::RevokeNode { node } => {
            return Some((Fact::NodeRevoked, EventSubject::node(node)));
        }
        // Completing `Sign` begins the last step, which retires the old authority.
        AccountChange::CompleteRotationStep(rotation) if rotation.step == RotationStep::Sign => {
            Fact::AuthorityRotated
        }
        AccountChange::ReserveCoordinator { .. }
        | AccountChange::BeginRotation { .. }
        | AccountChange::CompleteRotationStep(_) => return None,
    };
    Some((fact, EventSubject::default()))
}

/// The first line of `reason`, truncated to fit an event.
fn summary(reason: &str) -> String {
    truncate_text(first_line(reason).to_owned(), MAX_EVENT_BYTES)
}
