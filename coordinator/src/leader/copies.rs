//! Keeps every checkpoint on two nodes. Agents make the copies, verify them, and delete those that
//! no worker could. Their bytes go from node to node, never through here.

mod inventory;
mod status;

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
use convoy_state_machine::version::ClusterVersion;
use convoy_state_machine::{Cluster, Command};

use super::AgentDirective;
use super::planner::Planner;
use super::sessions::{SessionId, Sessions};
pub(crate) use inventory::ExpectedCopy;
use inventory::Inventory;

/// Jobs of the backlog that are checked at a time, on the thread that Raft needs too.
const SWEEP_JOBS: usize = 64;

/// Which checkpoint, for an agent that knows nothing of its job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeptCheckpoint {
    pub(crate) job: JobId,
    pub(crate) spec_json: Arc<str>,
    pub(crate) key: CheckpointKey,
    /// On the node that is asked.
    pub(crate) owner: JobOwner,
}

/// Where a copy can be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CopySource {
    pub(crate) node: NodeId,
    pub(crate) address: String,
    pub(crate) folder: String,
}

/// What became of a copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Copied {
    pub(crate) job: JobId,
    pub(crate) step: StepIndex,
    /// All about the checkpoint; older agents don't say it.
    pub(crate) which: Option<KeptCheckpoint>,
    pub(crate) outcome: CopyOutcome,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CopyOutcome {
    /// It lies in this folder, which the node may share with a holder.
    Kept { folder: String, is_shared: bool },
    /// It is gone, as far as that was possible.
    Deleted,
    /// Why there is none.
    Failed { why: String },
}

/// What the leader knows about copies beyond the state.
#[derive(Debug, Default)]
pub(super) struct Copies {
    planner: Planner<(JobId, StepIndex), Asked>,
    pub(super) inventory: Inventory,
    /// The numbers of all jobs that lack a copy, and of some that did or might.
    backlog: BTreeSet<u64>,
    /// The job number at which the next sweep of the backlog begins.
    cursor: u64,
    /// Copies that agents made or should have deleted, until the state says who has them, or they are gone.
    made: Vec<(NodeId, KeptCheckpoint)>,
}

#[derive(Debug)]
struct Asked {
    session: SessionId,
    which: KeptCheckpoint,
    /// Who has to stay for it.
    from: Vec<NodeId>,
}

impl Copies {
    /// Forgets what agents were asked in sessions that are over, and has copies deleted that came when their checkpoints were not kept any
    /// more: the state never knew of them.
    pub(super) fn look_after(&mut self, cluster: &Cluster, sessions: &Sessions) {
        self.planner
            .retain(|node, asked| sessions.agent_in(node, asked.session).is_some());
        let mut made = std::mem::take(&mut self.made);
        made.retain(|(node, which)| !is_recorded(node, which, cluster));
        for (node, which) in &made {
            if !is_kept(which, cluster) && self.may_ask(node, cluster, sessions) {
                let directive = AgentDirective::DeleteCopy(which.clone());
                self.ask(node, which.clone(), Vec::new(), directive, sessions);
            }
        }
        self.made = made;
    }

    /// What jobs that are over do not keep lies on as long as the node was gone when they ended.
    pub(super) fn note_left(&mut self, node: &NodeId, cluster: &Cluster) {
        let over = cluster.jobs().filter(|job| job.phase.is_over());
        let released = over.flat_map(|job| job.released.iter().map(move |known| (job, known)));
        let left = released.filter(|(_, known)| {
            let mut holders = known.holders.iter();
            holders.any(|holder| holder.node == *node)
        });
        let left = left.map(|(job, known)| (node.clone(), kept(job, known, node)));
        self.made.extend(left);
    }

    /// Asks for the copies that a job lacks, and for the deletion of those that it does not keep.
    pub(super) fn back_up(
        &mut self,
        job: &Job,
        cluster: &Cluster,
        sessions: &Sessions,
        now: MonotonicTime,
    ) {
        let mut orphans = job.orphaned_copies();
        let orphan = orphans.find(|(_, holder)| self.may_ask(&holder.node, cluster, sessions));
        if let Some((checkpoint, holder)) = orphan {
            let which = kept(job, checkpoint, &holder.node);
            let directive = AgentDirective::DeleteCopy(which.clone());
            return self.ask(&holder.node, which, Vec::new(), directive, sessions);
        }
        self.repair(job, shortfalls(cluster, job), cluster, sessions, now);
    }

    /// Call when the job's checkpoints or workers may have changed.
    pub(super) fn job_changed(&mut self, job: &Job) {
        if self.inventory.index(job) {
            self.backlog.insert(job.number);
        }
    }

    /// Call when a node came, went, or changed its offer.
    pub(super) fn node_changed(&mut self, node: &NodeId) {
        self.planner.forget_failures();
        self.backlog.extend(self.inventory.jobs_on(node));
    }

    /// Goes through the next part of the backlog, and repairs ended jobs. Open ones are repaired
    /// with the decisions about them.
    pub(super) fn sweep(&mut self, cluster: &Cluster, sessions: &Sessions, now: MonotonicTime) {
        let next = self
            .backlog
            .range(self.cursor..)
            .chain(self.backlog.range(..self.cursor));
        for number in Vec::from_iter(next.take(SWEEP_JOBS).copied()) {
            self.cursor = number + 1;
            let job = cluster.job_by_number(number);
            let lacking = job.map_or_else(Vec::new, |job| shortfalls(cluster, job));
            if lacking.is_empty() {
                self.backlog.remove(&number);
            } else if let Some(job) = job.filter(|job| job.phase.is_over()) {
                self.repair(job, lacking, cluster, sessions, now);
            }
        }
    }

    /// Orders the most urgent copy that can be made, unless an agent works for this job already.
    fn repair(
        &mut self,
        job: &Job,
        mut lacking: Vec<Shortfall<'_>>,
        cluster: &Cluster,
        sessions: &Sessions,
        now: MonotonicTime,
    ) {
        if lacking.is_empty() || self.is_busy(&job.id) {
            return;
        }
        sort_by_urgency(job, &mut lacking);
        let chosen = lacking.iter().find_map(|shortfall| {
            let candidates = shortfall
                .candidates()
                .filter(|(node, _)| self.may_ask(node, cluster, sessions));
            let candidates = candidates
                .map(|(node, rank)| (node, (rank, Reverse(self.inventory.jobs_on(node).len()))));
            let subject = (job.id.clone(), shortfall.checkpoint.key.step);
            Some((shortfall, self.planner.choose(&subject, candidates, now)?))
        });
        let Some((shortfall, node)) = chosen else {
            return;
        };
        let which = kept(job, shortfall.checkpoint, node);
        let from = shortfall.sources().filter_map(|holder| {
            let offer = &cluster.node(&holder.node)?.offer;
            Some(CopySource {
                node: holder.node.clone(),
                address: offer.copies_address.clone(),
                folder: holder.folder.clone(),
            })
        });
        let from: Vec<CopySource> = from.collect();
        let sources = from.iter().map(|source| source.node.clone()).collect();
        let directive = AgentDirective::KeepCopy {
            which: which.clone(),
            from,
        };
        self.ask(node, which, sources, directive, sessions);
    }

    /// Whether an agent makes or deletes a copy for this job.
    pub(super) fn is_busy(&self, job: &JobId) -> bool {
        self.planner
            .orders()
            .any(|(_, asked)| asked.which.job == *job)
    }

    /// Whether nobody could copy the newest checkpoint of this job a moment ago: where it lies it may be damaged.
    pub(super) fn has_failed(&self, job: &Job, now: MonotonicTime) -> bool {
        let newest = job
            .restorable_checkpoint(None)
            .map(|newest| newest.key.step);
        newest.is_some_and(|step| self.planner.has_failed(&(job.id.clone(), step), now))
    }

    /// Whether the agent of this node copies checkpoints and has nothing else to do.
    fn may_ask(&self, node: &NodeId, cluster: &Cluster, sessions: &Sessions) -> bool {
        let offer = cluster.node(node).map(|known| &known.offer);
        // Until then what comes of it could not be recorded.
        cluster.version() >= ClusterVersion::RESUMABLE
            && sessions.agent(node).is_some()
            && offer.is_some_and(|offer| !offer.copies_address.is_empty())
            && self.planner.order(node).is_none()
    }

    /// Whether an agent is about to delete copies of this job.
    pub(super) fn is_deleting(&self, job: &Job, cluster: &Cluster, sessions: &Sessions) -> bool {
        job.orphaned_copies()
            .any(|(_, holder)| self.may_ask(&holder.node, cluster, sessions))
    }

    fn ask(
        &mut self,
        node: &NodeId,
        which: KeptCheckpoint,
        from: Vec<NodeId>,
        directive: AgentDirective,
        sessions: &Sessions,
    ) {
        let Some(agent) = sessions.agent(node) else {
            return;
        };
        tracing::info!(job = %which.job, step = %which.key.step, %node, ?from, "asks for a copy, or for its deletion");
        // Who does not read, or is gone, is found out by its session.
        if agent.outbound.send(directive).is_ok() {
            let subject = (which.job.clone(), which.key.step);
            let asked = Asked {
                session: agent.id,
                which,
                from,
            };
            self.planner.start(node, subject, asked);
        }
    }

    /// An agent made a copy, deleted one, or could not. What it was asked for is to be recorded.
    pub(super) fn copied(
        &mut self,
        agent: AgentRef,
        session: SessionId,
        copied: Copied,
        now: MonotonicTime,
    ) -> Option<Command> {
        let is_it = |asked: &&Asked| {
            let which = (&asked.which.job, asked.which.key.step);
            asked.session == session && which == (&copied.job, copied.step)
        };
        let asked = self.planner.order(&agent.node).filter(is_it);
        let sources = asked.map(|asked| asked.from.clone()).unwrap_or_default();
        let asked = asked.map(|asked| asked.which.clone());
        if let Some(which) = asked.as_ref().or(copied.which.as_ref()) {
            self.note_made(&agent.node, which, &copied.outcome);
        }
        let which = asked?;
        let (job, generation, step) = (which.job, which.key.generation, which.key.step);
        if sources.is_empty() || matches!(copied.outcome, CopyOutcome::Kept { .. }) {
            self.planner.clear_streak(&agent.node);
        }
        match copied.outcome {
            CopyOutcome::Kept { folder, is_shared } => Some(Command::CopyKept {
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
            CopyOutcome::Failed { why } => {
                tracing::warn!(%job, %step, node = %agent.node, why, "no copy of a checkpoint was made");
                if self.planner.fail(&agent.node, &why, now) {
                    self.inventory.suspect(&job, &sources);
                }
                None
            }
        }
    }

    fn note_made(&mut self, node: &NodeId, which: &KeptCheckpoint, outcome: &CopyOutcome) {
        self.made
            .retain(|(by, known)| by != node || !known.is_same(which));
        if let CopyOutcome::Kept { .. } = outcome {
            self.made.push((node.clone(), which.clone()));
        }
    }

    /// What an agent did about this checkpoint is recorded: it may be asked for something else.
    pub(super) fn settled(&mut self, node: &NodeId, job: &JobId, step: StepIndex) {
        self.planner.retain(|busy, asked| {
            (busy, &asked.which.job, asked.which.key.step) != (node, job, step)
        });
    }

    /// Checkpoints of this job that are being copied, and have to stay meanwhile.
    pub(super) fn copied_steps(&self, job: &JobId) -> impl Iterator<Item = StepIndex> {
        let under_way = self.planner.orders().map(|(_, asked)| asked);
        let own = under_way.filter(move |asked| asked.which.job == *job && !asked.from.is_empty());
        own.map(|asked| asked.which.key.step)
    }
}

impl KeptCheckpoint {
    fn is(&self, known: &Checkpoint) -> bool {
        (self.key.generation, self.key.step) == (known.key.generation, known.key.step)
    }

    fn is_same(&self, other: &Self) -> bool {
        let of = |one: &Self| (one.job.clone(), one.key.generation, one.key.step);
        of(self) == of(other)
    }
}

/// Whether the state says that this node has a copy, which is deleted in time if it is not kept: by whoever works on the job, or for it.
fn is_recorded(node: &NodeId, which: &KeptCheckpoint, cluster: &Cluster) -> bool {
    let job = cluster.job(&which.job);
    let released = job.filter(|job| !job.phase.is_over()).into_iter();
    let released = released.flat_map(|job| &job.released);
    let kept = job.into_iter().flat_map(|job| &job.checkpoints);
    let mut known = kept.chain(released);
    known.any(|known| which.is(known) && known.holders.iter().any(|holder| holder.node == *node))
}

/// Of a job that is forgotten, or is another cluster's, all is that there is.
fn is_kept(which: &KeptCheckpoint, cluster: &Cluster) -> bool {
    let job = cluster.job(&which.job);
    let job = job.filter(|job| job.token() == which.owner.token);
    // What a lost cluster wrote after the recovered state is unknown here, not superfluous.
    let first_term = cluster.recovery().map_or(0, |recovery| recovery.first_term);
    job.is_none_or(|job| {
        let is_released = job.released.iter().any(|known| which.is(known));
        let is_unknown = which.key.attempt.term < first_term && !is_released;
        let is_lost = job
            .lost_copies
            .iter()
            .any(|lost| which.is(&lost.checkpoint));
        is_unknown || is_lost || job.checkpoints.iter().any(|known| which.is(known))
    })
}

fn kept(job: &Job, checkpoint: &Checkpoint, node: &NodeId) -> KeptCheckpoint {
    KeptCheckpoint {
        job: job.id.clone(),
        spec_json: Arc::clone(job.spec.json()),
        key: checkpoint.key.clone(),
        owner: job.owner_on(node),
    }
}
