//! Keeps every checkpoint on two nodes. The leader orders agents to create and verify copies, and
//! to delete the obsolete ones that no worker is left to delete. The bytes go from node to node,
//! never through the coordinator. A node that has a copy is called a holder.

mod abandoned;
mod ephemeral_nodes;
mod garbage;
mod inventory;
mod status;
mod uploads;

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use convoy_common::ids::{JobId, NodeId, StepIndex};
use convoy_common::owner::JobOwner;
use convoy_state_machine::backups::{Shortfall, shortfalls, sort_by_urgency};
use convoy_state_machine::command::AgentRef;
use convoy_state_machine::job::Job;
use convoy_state_machine::records::{Checkpoint, CheckpointKey};
use convoy_state_machine::time::MonotonicTime;
use convoy_state_machine::{Cluster, Command};

use super::AgentDirective;
use super::planner::Planner;
use super::sessions::{SessionId, Sessions};
use abandoned::AbandonedSlices;
pub(crate) use abandoned::DeleteAbandonedSlices;
use ephemeral_nodes::LostEphemeralNodes;
pub(crate) use inventory::ExpectedCopy;
use inventory::Inventory;
use uploads::Uploads;
pub(crate) use uploads::{SyncBucket, SyncResult, SyncedBucket};

/// The number of backlog jobs checked per sweep. Bounded, because Raft shares this thread.
const SWEEP_JOBS: usize = 64;

/// Identifies a checkpoint to an agent that may know nothing about its job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CheckpointRef {
    pub(crate) job: JobId,
    pub(crate) spec_json: Arc<str>,
    pub(crate) key: CheckpointKey,
    /// Identifies the job as the owner of its folders on the receiving node.
    pub(crate) owner: JobOwner,
}

/// An order to store a copy of a checkpoint, fetched from any of `sources` or else from the job's
/// bucket.
#[derive(Clone, Debug)]
pub(crate) struct KeepCopy {
    pub(crate) target: CheckpointRef,
    pub(crate) sources: Vec<CopySource>,
    pub(crate) in_bucket: Option<Checkpoint>,
    pub(crate) is_confined: bool,
}

/// Where a copy can be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CopySource {
    pub(crate) node: NodeId,
    pub(crate) address: String,
    pub(crate) folder: String,
}

/// An agent's response to an order to create or delete a copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CopyReport {
    pub(crate) job: JobId,
    pub(crate) step: StepIndex,
    /// The checkpoint that the request named.
    pub(crate) target: Option<CheckpointRef>,
    pub(crate) outcome: CopyOutcome,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CopyOutcome {
    /// The copy is in this folder, which the node may share with another holder.
    Stored {
        folder: String,
        is_shared: bool,
    },
    /// The copy was deleted, as far as possible.
    Deleted,
    Failed {
        reason: String,
    },
}

/// The leader's volatile state about checkpoint copies.
#[derive(Debug, Default)]
pub(super) struct Copies {
    planner: Planner<(JobId, StepIndex), CopyOrder>,
    pub(super) inventory: Inventory,
    pub(super) abandoned: AbandonedSlices,
    uploads: Uploads,
    lost_ephemeral_nodes: LostEphemeralNodes,
    /// The numbers of all jobs that lack a copy. May also contain jobs that don't.
    backlog: BTreeSet<u64>,
    /// The job number at which the next sweep of the backlog begins.
    cursor: u64,
    /// Copies that are on an agent's disk but may be missing from the replicated state. An entry
    /// stays until the state records the copy or the copy is deleted.
    untracked: Vec<(NodeId, CheckpointRef)>,
}

/// An order to create or delete a copy, which an agent is carrying out.
#[derive(Debug)]
struct CopyOrder {
    session: SessionId,
    target: CheckpointRef,
    task: CopyTask,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum CopyTask {
    /// `sources` must not leave until the copy is done. With none, it comes from the bucket.
    Store {
        sources: Vec<NodeId>,
    },
    Delete,
}

impl CopyTask {
    fn sources(&self) -> &[NodeId] {
        match self {
            Self::Store { sources } => sources,
            Self::Delete => &[],
        }
    }
}

impl Copies {
    /// Orders the deletion of a copy that the job no longer retains, or else a copy that it lacks.
    pub(super) fn back_up(
        &mut self,
        job: &Job,
        cluster: &Cluster,
        sessions: &Sessions,
        now: MonotonicTime,
    ) {
        let mut orphans = job.orphaned_copies();
        let orphan = orphans.find(|(_, holder)| self.is_available(&holder.node, cluster, sessions));
        if let Some((checkpoint, holder)) = orphan {
            let target = checkpoint_ref(job, checkpoint, &holder.node);
            let directive = AgentDirective::DeleteCopy(target.clone());
            return self.send_order(&holder.node, target, CopyTask::Delete, directive, sessions);
        }
        self.repair(job, shortfalls(cluster, job), cluster, sessions, now);
    }

    /// Call when the job's checkpoints or workers may have changed.
    pub(super) fn on_job_changed(&mut self, job: &Job) {
        self.uploads.on_job_changed(job);
        self.abandoned.on_job_changed(job);
        if self.inventory.index(job) {
            self.backlog.insert(job.number);
        }
    }

    /// Call when a node has joined, left or changed its offer.
    pub(super) fn on_node_changed(&mut self, node: &NodeId, cluster: &Cluster) {
        self.planner.clear_failures();
        self.backlog.extend(self.inventory.jobs_on(node));
        // A stable (non-ephemeral) node may be the first that can take copies of the checkpoints on
        // ephemeral nodes, so check those jobs again.
        if !cluster.is_ephemeral_node(node) {
            for (id, _) in cluster.nodes().filter(|(_, other)| other.is_ephemeral()) {
                self.backlog.extend(self.inventory.jobs_on(id));
            }
        }
    }

    /// Checks the next part of the backlog and repairs ended jobs. Open jobs are repaired through
    /// [`Self::back_up`].
    pub(super) fn sweep(&mut self, cluster: &Cluster, sessions: &Sessions, now: MonotonicTime) {
        // Continue at the cursor and wrap around, so that every job gets its turn.
        let next = self
            .backlog
            .range(self.cursor..)
            .chain(self.backlog.range(..self.cursor));
        for number in Vec::from_iter(next.take(SWEEP_JOBS).copied()) {
            self.cursor = number + 1;
            let job = cluster.job_by_number(number);
            let missing = job.map_or_else(Vec::new, |job| shortfalls(cluster, job));
            if missing.is_empty() {
                self.backlog.remove(&number);
            } else if let Some(job) = job.filter(|job| job.phase.is_over()) {
                self.repair(job, missing, cluster, sessions, now);
            }
        }
    }

    /// Orders the most urgent of the `missing` copies that a node can make now, unless the job
    /// already has an order in flight.
    fn repair(
        &mut self,
        job: &Job,
        mut missing: Vec<Shortfall<'_>>,
        cluster: &Cluster,
        sessions: &Sessions,
        now: MonotonicTime,
    ) {
        if missing.is_empty() || self.is_busy(&job.id) {
            return;
        }
        sort_by_urgency(job, &mut missing);
        let chosen = missing.iter().find_map(|shortfall| {
            let candidates = shortfall
                .candidates()
                .filter(|(node, _)| self.is_available(node, cluster, sessions));
            // Among nodes of equal rank, prefer the one that stores the fewest jobs.
            let candidates = candidates
                .map(|(node, rank)| (node, (rank, Reverse(self.inventory.jobs_on(node).len()))));
            let subject = (job.id.clone(), shortfall.checkpoint.key.step);
            Some((shortfall, self.planner.choose(&subject, candidates, now)?))
        });
        let Some((shortfall, node)) = chosen else {
            return;
        };
        let target = checkpoint_ref(job, shortfall.checkpoint, node);
        let sources = shortfall.sources().filter_map(|holder| {
            let offer = &cluster.node(&holder.node)?.offer;
            Some(CopySource {
                node: holder.node.clone(),
                address: offer.copies_address.clone(),
                folder: holder.folder.clone(),
            })
        });
        let sources: Vec<CopySource> = sources.collect();
        let task = CopyTask::Store {
            sources: sources.iter().map(|source| source.node.clone()).collect(),
        };
        let directive = AgentDirective::KeepCopy(Box::new(KeepCopy {
            target: target.clone(),
            sources,
            in_bucket: job.spec.has_bucket().then(|| shortfall.checkpoint.clone()),
            is_confined: job.is_confined(),
        }));
        self.send_order(node, target, task, directive, sessions);
    }

    /// Whether an agent is creating or deleting a copy for this job.
    pub(super) fn is_busy(&self, job: &JobId) -> bool {
        self.planner
            .orders()
            .any(|(_, order)| order.target.job == *job)
    }

    /// Whether copying the job's newest checkpoint failed recently, which suggests that it is
    /// corrupt.
    pub(super) fn has_failed(&self, job: &Job, now: MonotonicTime) -> bool {
        let newest = job
            .restorable_checkpoint(None)
            .map(|newest| newest.key.step);
        newest.is_some_and(|step| self.planner.has_failed(&(job.id.clone(), step), now))
    }

    /// Whether the node's agent is connected, supports copies and has no order in flight.
    fn is_available(&self, node: &NodeId, cluster: &Cluster, sessions: &Sessions) -> bool {
        let offer = cluster.node(node).map(|record| &record.offer);
        sessions.agent(node).is_some()
            && offer.is_some_and(|offer| !offer.copies_address.is_empty())
            && self.planner.order(node).is_none()
    }

    /// Whether an agent is about to delete copies of this job.
    pub(super) fn is_deleting(&self, job: &Job, cluster: &Cluster, sessions: &Sessions) -> bool {
        job.orphaned_copies()
            .any(|(_, holder)| self.is_available(&holder.node, cluster, sessions))
    }

    fn send_order(
        &mut self,
        node: &NodeId,
        target: CheckpointRef,
        task: CopyTask,
        directive: AgentDirective,
        sessions: &Sessions,
    ) {
        let Some(agent) = sessions.agent(node) else {
            return;
        };
        let (job, step) = (&target.job, &target.key.step);
        if task == CopyTask::Delete {
            tracing::info!(%job, %step, %node, "asking a node to delete its copy of a checkpoint");
        } else {
            let from = Vec::from_iter(task.sources().iter().map(NodeId::as_str)).join(",");
            tracing::info!(%job, %step, %node, %from, "asking a node to store a copy of a checkpoint");
        }
        // A failed send needs no handling here: the session detects a slow or disconnected agent.
        if agent.outbound.send(directive).is_ok() {
            let subject = (target.job.clone(), target.key.step);
            let order = CopyOrder {
                session: agent.id,
                target,
                task,
            };
            self.planner.start(node, subject, order);
        }
    }

    /// Handles an agent's report. Returns the command that records it, if it completes the agent's
    /// current order.
    pub(super) fn on_report(
        &mut self,
        agent: AgentRef,
        session: SessionId,
        report: CopyReport,
        now: MonotonicTime,
    ) -> Option<Command> {
        let matches_report = |order: &&CopyOrder| {
            let target = (&order.target.job, order.target.key.step);
            order.session == session && target == (&report.job, report.step)
        };
        let order = self.planner.order(&agent.node).filter(matches_report);
        let task = order.map(|order| order.task.clone());
        let ordered_target = order.map(|order| order.target.clone());
        // Even a report that matches no current order shows what is on the agent's disk.
        if let Some(target) = ordered_target.as_ref().or(report.target.as_ref()) {
            self.update_untracked(&agent.node, target, &report.outcome);
        }
        // Without a matching order, there is nothing to record.
        let (target, task) = ordered_target.zip(task)?;
        let (job, generation, step) = (target.job, target.key.generation, target.key.step);
        // The streak counts the node's consecutive failures to make a copy.
        if task == CopyTask::Delete || matches!(report.outcome, CopyOutcome::Stored { .. }) {
            self.planner.clear_streak(&agent.node);
        }
        match report.outcome {
            CopyOutcome::Stored { folder, is_shared } => Some(Command::CopyKept {
                agent,
                job,
                generation,
                step,
                folder,
                is_shared,
            }),
            CopyOutcome::Deleted => Some(Command::CopyDeleted {
                agent,
                job,
                generation,
                step,
            }),
            CopyOutcome::Failed { reason } => {
                tracing::warn!(%job, %step, node = %agent.node, why = reason, "a node could not make a copy of a checkpoint");
                let source_may_be_corrupt = self.planner.fail(&agent.node, &reason, now);
                if source_may_be_corrupt {
                    self.inventory.mark_suspect(&job, task.sources());
                }
                None
            }
        }
    }

    /// Frees the node for another order, once the result of this one is committed.
    pub(super) fn finish_order(&mut self, node: &NodeId, job: &JobId, step: StepIndex) {
        self.planner.retain(|order_node, order| {
            (order_node, &order.target.job, order.target.key.step) != (node, job, step)
        });
    }

    /// The steps of the job's checkpoints that are being copied, and so must not be deleted.
    pub(super) fn steps_being_copied(&self, job: &Job) -> impl Iterator<Item = StepIndex> {
        let in_flight = self.planner.orders().map(|(_, order)| order);
        let job_orders = in_flight
            .filter(move |order| order.target.job == job.id && order.task != CopyTask::Delete);
        job_orders
            .map(|order| order.target.key.step)
            .chain(self.uploads.step_in_use(job))
    }
}

fn checkpoint_ref(job: &Job, checkpoint: &Checkpoint, node: &NodeId) -> CheckpointRef {
    CheckpointRef {
        job: job.id.clone(),
        spec_json: Arc::clone(job.spec.json()),
        key: checkpoint.key.clone(),
        owner: job.owner_on(node),
    }
}

#[cfg(test)]
mod tests {
    use convoy_common::ids::{Attempt, EpochIndex, Generation};
    use convoy_common::owner::{Adoption, OwnerToken};

    use super::*;

    fn checkpoint(step: u64) -> CheckpointRef {
        CheckpointRef {
            job: JobId::try_from("talk-1".to_owned()).unwrap(),
            spec_json: "{}".into(),
            key: CheckpointKey {
                generation: Generation(1),
                attempt: Attempt::default(),
                step: StepIndex(step),
                epoch: EpochIndex(0),
                folder: String::new(),
                last: false,
            },
            owner: JobOwner {
                token: OwnerToken(7),
                checkpoints: Adoption::Never,
                logs: Adoption::Never,
            },
        }
    }

    #[test]
    fn node_whose_downloads_keep_failing_is_not_waited_for() {
        let node = NodeId::try_from("a".to_owned()).unwrap();
        let (mut copies, session) = (Copies::default(), SessionId(1));
        let job = checkpoint(0).job;
        for step in 1..=100 {
            let order = CopyOrder {
                session,
                target: checkpoint(step),
                task: CopyTask::Store {
                    sources: Vec::new(),
                },
            };
            let step = StepIndex(step);
            copies.planner.start(&node, (job.clone(), step), order);
            let agent = AgentRef {
                node: node.clone(),
                incarnation: 1,
            };
            let reason = "the disk is full".to_owned();
            let report = CopyReport {
                job: job.clone(),
                step,
                target: None,
                outcome: CopyOutcome::Failed { reason },
            };
            copies.on_report(agent, session, report, MonotonicTime::default());
        }
        let untried = (job, StepIndex(0));
        let obstacle = copies.planner.obstacle(&untried, [(&node, 0)].into_iter());
        assert!(obstacle.unwrap().ends_with("the disk is full"));
    }
}
