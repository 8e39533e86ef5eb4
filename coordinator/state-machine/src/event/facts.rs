//! What a command that was carried out amounts to, as an event.

use convoy_common::accounts::AccountChange;
use convoy_common::ids::{JobId, NodeId, SlotIndex, StepIndex, WorkerId, WorkerRef};
use convoy_common::limits::MAX_METRIC_NAME_BYTES;

use super::{About, Fact};
use crate::Cluster;
use crate::command::{Command, Fence, Outcome, Resize};
use crate::job::{JobPhase, Obituary};
use crate::limits::{MAX_EVENT_BYTES, MAX_EVENT_METRICS};
use crate::records::{Checkpoint, Evaluation};
use crate::text::cut;
use crate::version::ClusterVersion;

/// An event without its moment.
type Found = (Fact, About);

/// Commands that are no events: they come often, and are seen in other ways.
macro_rules! no_event {
    () => {
        Command::AnnotateJob { .. }
            | Command::PinInputs { .. }
            | Command::RecordProgress { .. }
            | Command::RecordVerified { .. }
            | Command::RecordClasses { .. }
            | Command::CommitCheckpoint { .. }
            | Command::CommitCopies { .. }
            | Command::CopyKept { .. }
            | Command::CopyDeleted { .. }
            | Command::ReleaseCheckpoint { .. }
            | Command::CheckpointDeleted { .. }
    };
}

/// Whether the command may be an event.
pub(crate) fn is_event(command: &Command) -> bool {
    !matches!(command, no_event!())
}

/// What happened by `command`, after which the state is `cluster`.
#[expect(clippy::too_many_lines, reason = "one arm for each command")]
pub(crate) fn fact_of(cluster: &Cluster, command: &Command, outcome: &Outcome) -> Option<Found> {
    Some(match command {
        Command::SubmitJob { workers, .. } => {
            let Outcome::Submitted(job) = outcome else {
                return None;
            };
            (Fact::JobSubmitted { workers: *workers }, About::job(job))
        }
        Command::CancelJob { job, .. }
        | Command::FailJob { job, .. }
        | Command::FinishJob { job, .. } => over(cluster, job)?,
        Command::ChangeJob { job, .. } => {
            let known = cluster.job(job)?;
            let (workers, priority) = (known.worker_range(), known.request.priority);
            (Fact::JobChanged { workers, priority }, About::job(job))
        }
        Command::ResizeJob { job, resize } => {
            let workers = cluster.job(job)?.size();
            let fact = match resize {
                Resize::Shrink { reason, .. } => Fact::JobResized {
                    workers,
                    reason: Some(line(reason)),
                },
                Resize::Grow { .. } => Fact::JobResized {
                    workers,
                    reason: None,
                },
                Resize::Readmit { .. } => Fact::JobPlaced {
                    slots: workers * cluster.job(job)?.spec.slots_per_worker(),
                },
            };
            (fact, About::job(job))
        }
        Command::SetQuota { user, slots } => {
            let (user, slots) = (user.clone(), *slots);
            (Fact::QuotaSet { user, slots }, About::default())
        }
        Command::PauseJob { job, reason } => {
            let reason = line(reason);
            (Fact::JobPaused { reason }, About::job(job))
        }
        Command::ResumeJob { job, anew, .. } => {
            let from_start = anew.is_some();
            (Fact::JobResumed { from_start }, About::job(job))
        }
        Command::RemoveJob { job, models } => {
            (Fact::JobRemoved { models: *models }, About::job(job))
        }
        Command::PlaceWorkers { job, slots } => {
            let slots = short(slots.len()) * cluster.job(job)?.spec.slots_per_worker();
            (Fact::JobPlaced { slots }, About::job(job))
        }
        Command::ReplaceWorkers { job, places } => replaced(job, places),
        Command::WorkerStarted {
            agent, worker, pid, ..
        } => {
            let about = About::worker(worker, &agent.node);
            (Fact::WorkerStarted { pid: *pid }, about)
        }
        Command::WorkerEnded {
            agent,
            worker,
            obituary,
        } => ended(cluster, worker, &agent.node, obituary),
        Command::EvictWorker { worker, reason } => evicted(cluster, worker, reason)?,
        Command::BarNode { worker, reason, .. } => {
            let (_, assigned) = cluster.current_worker(worker).ok()?;
            let reason = line(reason);
            let about = About::worker(worker, &assigned.node);
            (Fact::NodeBarred { reason }, about)
        }
        Command::MoveJob { job, numerics, .. } => {
            let saved = cluster.job(job)?.checkpoint_by(None);
            let step = saved.map(|saved| saved.key.step).unwrap_or_default();
            let to = line(&numerics.declared);
            (Fact::JobMoved { to }, About::job(job).at(step))
        }
        Command::AttemptFailed { job, accused, .. } => {
            let unreachable = accused.clone();
            (Fact::AttemptFailed { unreachable }, About::job(job))
        }
        Command::FormGeneration(formation) => formed(cluster, &formation.job, outcome)?,
        Command::PlanGeneration(formation) => {
            let Outcome::Planned(number) = outcome else {
                return None;
            };
            let workers = short(formation.members.len());
            let about = About::generation(&formation.job, *number);
            (Fact::GenerationPlanned { workers }, about)
        }
        Command::GenerationStarted { by, .. } => {
            let (job, number) = (&by.worker.job, by.generation);
            let generation = cluster.job(job)?.generation(number)?;
            let workers = short(generation.members.len());
            let about = About::generation(job, number).at(generation.start);
            (Fact::GenerationStarted { workers }, about)
        }
        Command::AdoptCheckpoint(found) => {
            let Outcome::Formed(point) = outcome else {
                return None;
            };
            let point = cluster.job(&found.job)?.generation(*point)?;
            let reason = point.restored.clone()?;
            (
                Fact::JobRestored { reason },
                About::job(&found.job).at(point.start),
            )
        }
        Command::RestoreFrom {
            job,
            checkpoint,
            reason,
            ..
        } => {
            let reason = line(reason);
            let about = About::job(job).at(checkpoint.unwrap_or_default());
            (Fact::JobRestored { reason }, about)
        }
        Command::RecordEvaluation { by, evaluation } => {
            let fact = Fact::Evaluated {
                correct: (!evaluation.without_accuracy).then_some(evaluation.correct),
                samples: evaluation.samples,
                metrics: metrics(cluster, Some(evaluation)),
            };
            (fact, About::job(&by.worker.job).at(evaluation.step))
        }
        Command::ManifestWritten { by, step } => saved(cluster, by, *step)?,
        Command::RegisterNode { agent, offer } => {
            // As the state keeps it, which depends on the cluster version.
            let known = cluster.node(&agent.node);
            let withheld = known.and_then(|known| known.offer.withheld.clone());
            let fact = Fact::NodeJoined {
                slots: offer.slots,
                host: offer.advertised_host.clone(),
                withheld,
            };
            (fact, About::node(&agent.node))
        }
        Command::NodeLost { agent, reason } => {
            let reason = line(reason);
            (Fact::NodeLost { reason }, About::node(&agent.node))
        }
        Command::AgentLeaves { agent, reason } => {
            let reason = line(reason);
            (Fact::NodeDrains { reason }, About::node(&agent.node))
        }
        Command::DrainNode { node, reason } => {
            let fact = match reason.as_deref().map(line) {
                Some(reason) => Fact::NodeDrains { reason },
                None => Fact::NodeReturned,
            };
            (fact, About::node(node))
        }
        Command::RemoveNode { node } => (Fact::NodeRemoved, About::node(node)),
        Command::ForgetNode(removal) => (Fact::NodeRemoved, About::node(&removal.node)),
        Command::RequeueJob(requeue) => {
            let reason = Some(line(&requeue.reason));
            (
                Fact::JobResized { workers: 0, reason },
                About::job(&requeue.job),
            )
        }
        Command::WorkerSlow(slow) => {
            let (_, assigned) = cluster.current_worker(&slow.worker).ok()?;
            let percent = slow.percent;
            (
                Fact::WorkerSlow { percent },
                About::worker(&slow.worker, &assigned.node),
            )
        }
        Command::CopyLost(loss) => {
            // A replaced disk may have held thousands of copies, so only a last one is an event.
            cluster.job(&loss.job)?.lost_checkpoints().get(&loss.step)?;
            let mut about = About::job(&loss.job).at(loss.step);
            about.node = Some(loss.node.clone());
            let reason = line(&loss.reason);
            (Fact::CheckpointLost { reason }, about)
        }
        Command::ChangeAccounts(change) => account_fact(change)?,
        Command::LeaderElected { replica, term } => {
            let fact = Fact::LeaderElected {
                coordinator: *replica,
                term: *term,
            };
            (fact, About::default())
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
            (fact, About::default())
        }
        Command::RemoveCoordinator { replica } => {
            let coordinator = *replica;
            (Fact::CoordinatorRemoved { coordinator }, About::default())
        }
        Command::SetClusterVersion { version } => {
            let version = *version;
            (Fact::VersionChanged { version }, About::default())
        }
        no_event!() => return None,
    })
}

fn account_fact(change: &AccountChange) -> Option<Found> {
    let fact = match change {
        AccountChange::AddUser { name, user } => Fact::UserAdded {
            user: name.clone(),
            role: user.role,
        },
        AccountChange::RevokeUser { name } => Fact::UserRevoked { user: name.clone() },
        AccountChange::AddJoinToken(token) => Fact::JoinTokenCreated { role: token.role },
        AccountChange::RevokeJoinTokens => Fact::JoinTokensRevoked,
        AccountChange::RevokeNode { node } => return Some((Fact::NodeRevoked, About::node(node))),
        AccountChange::ReserveCoordinator { .. } => return None,
    };
    Some((fact, About::default()))
}

fn metrics(cluster: &Cluster, evaluation: Option<&Evaluation>) -> Vec<(String, u64)> {
    let evaluation = evaluation.filter(|_| cluster.version() >= ClusterVersion::PORTABLE);
    let all = evaluation.into_iter().flat_map(|one| one.measured().all);
    let first = all.take(MAX_EVENT_METRICS);
    first
        .map(|one| (cut(one.name, MAX_METRIC_NAME_BYTES), one.value.to_bits()))
        .collect()
}

fn over(cluster: &Cluster, id: &JobId) -> Option<Found> {
    let job = cluster.job(id)?;
    let fact = match &job.phase {
        JobPhase::Waiting | JobPhase::Forming | JobPhase::Training => return None,
        JobPhase::Finished { .. } => Fact::JobFinished {
            epochs: job.epochs(),
            tested: job
                .evaluations
                .last()
                .filter(|last| !last.without_accuracy)
                .map(|last| (last.correct, last.samples)),
            metrics: metrics(cluster, job.evaluations.last()),
        },
        JobPhase::Failed { reason } => Fact::JobFailed {
            reason: line(reason),
        },
        JobPhase::Cancelled { reason } => Fact::JobCancelled {
            reason: line(reason),
        },
    };
    Some((fact, About::job(id).at(job.reached())))
}

fn ended(cluster: &Cluster, worker: &WorkerRef, node: &NodeId, obituary: &Obituary) -> Found {
    let how = line(&obituary.how);
    let known = cluster.current_worker(worker).ok();
    // Who was evicted before is lost already, and whom its node let go was not lost.
    let is_known = known.is_none_or(|(job, assigned)| {
        assigned.is_evicted || assigned.is_drained || job.phase.is_over()
    });
    let fact = match obituary.clean || is_known {
        true => Fact::WorkerEnded { how },
        false => Fact::WorkerLost { how },
    };
    (fact, About::worker(worker, node))
}

fn evicted(cluster: &Cluster, worker: &WorkerRef, reason: &str) -> Option<Found> {
    let (_, assigned) = cluster.current_worker(worker).ok()?;
    let how = line(reason);
    let fact = match assigned.is_drained {
        true => Fact::WorkerEnded { how },
        false => Fact::WorkerLost { how },
    };
    Some((fact, About::worker(worker, &assigned.node)))
}

fn formed(cluster: &Cluster, id: &JobId, outcome: &Outcome) -> Option<Found> {
    let Outcome::Formed(number) = outcome else {
        return None;
    };
    let job = cluster.job(id)?;
    let formed = job.generation(*number)?;
    let fact = Fact::GenerationFormed {
        workers: short(formed.members.len()),
        wanted: job.size(),
    };
    Some((fact, About::generation(id, *number).at(formed.start)))
}

/// A checkpoint is saved with its first copy. Each node that keeps another one writes its manifest too.
fn saved(cluster: &Cluster, by: &Fence, step: StepIndex) -> Option<Found> {
    let id = &by.worker.job;
    let is_it =
        |known: &&Checkpoint| known.key.step == step && known.key.generation == by.generation;
    let checkpoint = cluster.job(id)?.checkpoints.iter().find(is_it)?;
    let holders = checkpoint.holders.iter();
    let copies = holders.filter(|holder| holder.manifest_written).count();
    if copies > 1 && cluster.version() >= ClusterVersion::RESUMABLE {
        return None;
    }
    Some((Fact::CheckpointSaved, About::job(id).at(step)))
}

fn replaced(job: &JobId, places: &[(WorkerId, NodeId, SlotIndex)]) -> Found {
    let mut about = About::job(job);
    if let [(worker, node, _)] = places {
        (about.worker, about.node) = (Some(*worker), Some(node.clone()));
    }
    let workers = places.iter().map(|(worker, _, _)| *worker).collect();
    (Fact::WorkerPlaced { workers }, about)
}

/// Reasons may have several lines, of which the first is a sentence.
fn line(text: &str) -> String {
    let first = text.lines().next().unwrap_or_default();
    cut(first.to_owned(), MAX_EVENT_BYTES)
}

fn short(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}
