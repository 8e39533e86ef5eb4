//! Second copies of checkpoints: agents make them, and delete those that no worker could. Their bytes go from node to node, never through here.

use std::collections::BTreeMap;
use std::sync::Arc;

use convoy_common::ids::{JobId, NodeId, StepIndex};
use convoy_common::owner::JobOwner;
use convoy_state_machine::backups::{Backup, missing_backup};
use convoy_state_machine::command::AgentRef;
use convoy_state_machine::job::Job;
use convoy_state_machine::records::{Checkpoint, CheckpointKey};
use convoy_state_machine::time::Moment;
use convoy_state_machine::version::ClusterVersion;
use convoy_state_machine::{Cluster, Command};

use super::AgentDirective;
use super::sessions::{SessionId, Sessions};

/// Before a node is asked again for a copy that it could not make.
const RETRY_MS: u64 = 10_000;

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

/// What agents were asked for.
#[derive(Debug, Default)]
pub(super) struct Copies {
    /// By node, of which each has one thing to do at a time.
    under_way: BTreeMap<NodeId, Asked>,
    /// Who could not make which copy, and may be asked again from then on.
    failed: BTreeMap<(JobId, StepIndex, NodeId), Moment>,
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
        self.under_way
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
        now: Moment,
    ) {
        let mut orphans = job.orphans();
        let orphan = orphans.find(|(_, holder)| self.may_ask(&holder.node, cluster, sessions));
        if let Some((checkpoint, holder)) = orphan {
            let which = kept(job, checkpoint, &holder.node);
            let directive = AgentDirective::DeleteCopy(which.clone());
            return self.ask(&holder.node, which, Vec::new(), directive, sessions);
        }
        if let Some(backup) = self.missing_backup(job, cluster, sessions, now) {
            let which = kept(job, &backup.checkpoint, &backup.to);
            let from = backup.from.iter().filter_map(|holder| {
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
            self.ask(&backup.to, which, sources, directive, sessions);
        }
    }

    /// The copy that a job lacks, while none is being made for it.
    fn missing_backup(
        &self,
        job: &Job,
        cluster: &Cluster,
        sessions: &Sessions,
        now: Moment,
    ) -> Option<Backup> {
        let mut under_way = self.under_way.values();
        if under_way.any(|asked| asked.which.job == job.id) {
            return None;
        }
        missing_backup(cluster, job, |node, checkpoint| {
            let failure = (job.id.clone(), checkpoint.key.step, node.clone());
            let until = self.failed.get(&failure);
            self.may_ask(node, cluster, sessions) && until.is_none_or(|until| now >= *until)
        })
    }

    /// Whether nobody could copy the newest checkpoint of this job a moment ago: where it lies it may be damaged.
    pub(super) fn has_failed(&self, job: &Job, now: Moment) -> bool {
        let mut newest_first = job.checkpoints.iter().rev();
        let newest = newest_first.find(|known| known.manifest_written);
        let step = newest.map(|newest| newest.key.step);
        let mut failed = self.failed.iter();
        failed.any(|((of, which, _), until)| *of == job.id && Some(*which) == step && now < *until)
    }

    /// Whether the agent of this node copies checkpoints and has nothing else to do.
    fn may_ask(&self, node: &NodeId, cluster: &Cluster, sessions: &Sessions) -> bool {
        let offer = cluster.node(node).map(|known| &known.offer);
        // Until then what comes of it could not be recorded.
        cluster.version() >= ClusterVersion::RESUMABLE
            && sessions.agent(node).is_some()
            && offer.is_some_and(|offer| !offer.copies_address.is_empty())
            && !self.under_way.contains_key(node)
    }

    /// Whether an agent deletes copies of this job, or is about to.
    pub(super) fn is_deleting(&self, job: &Job, cluster: &Cluster, sessions: &Sessions) -> bool {
        job.orphans().any(|(_, holder)| {
            let asked = self.under_way.get(&holder.node);
            asked.is_some_and(|asked| asked.which.job == job.id)
                || self.may_ask(&holder.node, cluster, sessions)
        })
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
            let asked = Asked {
                session: agent.id,
                which,
                from,
            };
            self.under_way.insert(node.clone(), asked);
        }
    }

    /// An agent made a copy, deleted one, or could not. What it was asked for is to be recorded.
    pub(super) fn copied(
        &mut self,
        agent: AgentRef,
        session: SessionId,
        copied: Copied,
        now: Moment,
    ) -> Option<Command> {
        let is_it = |asked: &&Asked| {
            let which = (&asked.which.job, asked.which.key.step);
            asked.session == session && which == (&copied.job, copied.step)
        };
        let asked = self.under_way.get(&agent.node).filter(is_it);
        let asked = asked.map(|asked| asked.which.clone());
        if let Some(which) = asked.as_ref().or(copied.which.as_ref()) {
            self.note_made(&agent.node, which, &copied.outcome);
        }
        let which = asked?;
        let (job, generation, step) = (which.job, which.key.generation, which.key.step);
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
                self.settled(&agent.node);
                self.failed.retain(|_, until| *until > now);
                let until = now.plus_ms(RETRY_MS);
                self.failed.insert((job, step, agent.node), until);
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

    /// What an agent did is recorded, or it did nothing: it may be asked for something else.
    pub(super) fn settled(&mut self, node: &NodeId) {
        self.under_way.remove(node);
    }

    /// Checkpoints of this job that are being copied, and have to stay meanwhile.
    pub(super) fn copied_steps(&self, job: &JobId) -> impl Iterator<Item = StepIndex> {
        let under_way = self.under_way.values();
        let own = under_way.filter(move |asked| asked.which.job == *job && !asked.from.is_empty());
        own.map(|asked| asked.which.key.step)
    }

    /// Whether an agent that is to leave may do so.
    pub(super) fn may_go(&self, node: &NodeId, cluster: &Cluster) -> bool {
        let mut under_way = self.under_way.values();
        !cluster.needs_node(node) && !under_way.any(|asked| asked.from.contains(node))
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
        is_unknown || job.checkpoints.iter().any(|known| which.is(known))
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
