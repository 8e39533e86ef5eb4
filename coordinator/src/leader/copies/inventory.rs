//! Has agents compare the copies that the state lists with what their disks really hold.
//!
//! A pass covers all copies of one node, batch by batch, also those that it has lost. It runs in
//! each new session, periodically, and when a drain or a restore depends on it. Agents can't list
//! their checkpoints unasked, as each job chooses its own folder.
//!
//! An agent of an earlier release is asked for one copy at a time, with an order to keep it that
//! names no source. It then looks for the manifest, which reveals an emptied disk but no damage.

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::ids::{JobId, NodeId};
use convoy_state_machine::command::{AgentRef, CopyLoss};
use convoy_state_machine::job::Job;
use convoy_state_machine::records::Checkpoint;
use convoy_state_machine::time::MonotonicTime;
use convoy_state_machine::{Cluster, Command};

use super::{Copied, CopyOutcome, KeptCheckpoint};
use crate::leader::AgentDirective;
use crate::leader::sessions::{AgentSession, SessionId, Sessions};

/// Between two passes of a node. Agents hash only files that have changed.
const PERIOD_MS: u64 = 10_000;
/// Added to it for each of the node's jobs, which bounds the rate of requests.
const PERIOD_PER_JOB_MS: u64 = 50;
/// A request takes no further job once it has this many copies.
const BATCH_COPIES: usize = 16;

/// A copy that an agent is to verify.
#[derive(Clone, Debug)]
pub(crate) struct ExpectedCopy {
    pub(crate) which: KeptCheckpoint,
    /// With the folder of that node, and whether it has the manifest.
    pub(crate) checkpoint: Checkpoint,
    /// Whether the slices are read even if they seem unchanged.
    pub(crate) rehash: bool,
    /// Whether the manifest is missing there, and no worker is going to write it.
    pub(crate) write_manifest: bool,
    is_lost: bool,
    is_shared: bool,
}

/// Which node has copies of which jobs, and whether they are verified.
#[derive(Debug, Default)]
pub(in crate::leader) struct Inventory {
    nodes: BTreeMap<NodeId, NodeInventory>,
}

#[derive(Debug, Default)]
struct NodeInventory {
    /// Job numbers. A pass removes those that have no copy here any more.
    jobs: BTreeSet<u64>,
    /// Jobs whose copies could not be read.
    suspects: BTreeSet<JobId>,
    /// The session that the rest belongs to.
    session: Option<SessionId>,
    is_verified: bool,
    /// The job number at which the pass continues.
    cursor: u64,
    next_pass: MonotonicTime,
    /// The open request.
    pending: Vec<ExpectedCopy>,
}

impl Inventory {
    /// Lists the job with each node that has or had a copy. Returns whether there is one.
    pub(super) fn index(&mut self, job: &Job) -> bool {
        let lost = job.lost_copies.iter().map(|lost| &lost.checkpoint);
        let holders = job
            .checkpoints
            .iter()
            .chain(lost)
            .flat_map(|one| &one.holders);
        let nodes = BTreeSet::from_iter(holders.map(|holder| &holder.node));
        for node in &nodes {
            self.nodes
                .entry((*node).clone())
                .or_default()
                .jobs
                .insert(job.number);
        }
        !nodes.is_empty()
    }

    /// The numbers of the jobs that may have copies there.
    pub(in crate::leader) fn jobs_on(&self, node: &NodeId) -> &BTreeSet<u64> {
        static NONE: BTreeSet<u64> = BTreeSet::new();
        self.nodes.get(node).map_or(&NONE, |known| &known.jobs)
    }

    /// The other nodes that have copies of this node's jobs.
    pub(super) fn partners(&self, node: &NodeId) -> Vec<NodeId> {
        let jobs = self.jobs_on(node);
        let others = self
            .nodes
            .iter()
            .filter(|(id, other)| *id != node && !other.jobs.is_disjoint(jobs));
        others.map(|(id, _)| id.clone()).collect()
    }

    pub(in crate::leader) fn verify_partners(&mut self, node: &NodeId) {
        self.verify_again(&self.partners(node));
    }

    /// These nodes count as unverified until they have completed a pass that begins now.
    pub(in crate::leader) fn verify_again(&mut self, nodes: &[NodeId]) {
        for node in nodes {
            if let Some(known) = self.nodes.get_mut(node) {
                (known.is_verified, known.cursor) = (false, 0);
            }
        }
    }

    /// Has these nodes hash the job's copies in their next pass.
    pub(in crate::leader) fn suspect(&mut self, job: &JobId, nodes: &[NodeId]) {
        for node in nodes {
            if let Some(known) = self.nodes.get_mut(node) {
                known.suspects.insert(job.clone());
            }
        }
    }

    /// True also for an agent that is too old to be asked.
    pub(in crate::leader) fn is_verified(&self, node: &NodeId, sessions: &Sessions) -> bool {
        self.nodes.get(node).is_none_or(|known| {
            sessions.agent(node).is_some_and(|agent| {
                !can_be_asked(agent) || (known.is_verified && known.session == Some(agent.id))
            })
        })
    }

    /// Starts the passes that are due.
    pub(in crate::leader) fn poll(
        &mut self,
        cluster: &Cluster,
        sessions: &Sessions,
        now: MonotonicTime,
    ) {
        for (node, known) in &mut self.nodes {
            let Some(agent) = sessions.agent(node).filter(|agent| can_be_asked(agent)) else {
                continue;
            };
            if known.session.replace(agent.id) != Some(agent.id) {
                (known.is_verified, known.cursor) = (false, 0);
                known.suspects.extend(
                    known
                        .pending
                        .drain(..)
                        .filter(|copy| copy.rehash)
                        .map(|copy| copy.which.job),
                );
            }
            let is_due = agent.verifies_copies && now >= known.next_pass;
            if known.pending.is_empty() && (!known.is_verified || is_due) {
                known.continue_pass(node, agent, cluster, now);
            }
        }
    }

    /// If this answers the open request to an agent of an earlier release: the problem that it
    /// found, as for [`Self::verified`].
    pub(in crate::leader) fn older_answer(
        &self,
        node: &NodeId,
        agent: &AgentSession,
        copied: &Copied,
    ) -> Option<String> {
        let known = self
            .nodes
            .get(node)
            .filter(|known| !agent.verifies_copies && known.session == Some(agent.id))?;
        let asked = known.pending.first().filter(|asked| {
            (&asked.which.job, asked.which.key.step) == (&copied.job, copied.step)
        })?;
        match copied.outcome {
            CopyOutcome::Kept { .. } => Some(String::new()),
            CopyOutcome::Failed { .. } => {
                Some(format!("{} is missing", asked.checkpoint.key.folder))
            }
            CopyOutcome::Deleted => None,
        }
    }

    /// Takes an agent's answer, and returns the commands that correct the state.
    pub(in crate::leader) fn verified(
        &mut self,
        node: &NodeId,
        agent: &AgentSession,
        problems: Vec<String>,
        cluster: &Cluster,
        now: MonotonicTime,
    ) -> Vec<Command> {
        let is_answered = |known: &&mut NodeInventory| {
            known.session == Some(agent.id) && (1..=known.pending.len()).contains(&problems.len())
        };
        let Some(known) = self.nodes.get_mut(node).filter(is_answered) else {
            return Vec::new();
        };
        let answers = Vec::from_iter(known.pending.drain(..problems.len()))
            .into_iter()
            .zip(problems);
        known.continue_pass(node, agent, cluster, now);
        answers
            .filter_map(|(copy, problem)| copy.correction(agent.agent_ref(node), problem))
            .collect()
    }
}

impl NodeInventory {
    /// Sends the next request, or ends the pass.
    fn continue_pass(
        &mut self,
        node: &NodeId,
        agent: &AgentSession,
        cluster: &Cluster,
        now: MonotonicTime,
    ) {
        while self.pending.len() < BATCH_COPIES
            && let Some(number) = self.jobs.range(self.cursor..).next().copied()
        {
            self.cursor = number + 1;
            let Some(job) = cluster.job_by_number(number) else {
                self.jobs.remove(&number);
                continue;
            };
            let copies = expected_copies(job, node, self.suspects.remove(&job.id));
            if copies.is_empty() && job.phase.is_over() {
                self.jobs.remove(&number);
            }
            let is_findable = |copy: &ExpectedCopy| {
                agent.verifies_copies || (!copy.is_lost && copy.checkpoint.manifest_written)
            };
            self.pending.extend(copies.into_iter().filter(is_findable));
        }
        if self.pending.is_empty() {
            (self.is_verified, self.cursor) = (true, 0);
            self.next_pass = now.plus_ms(PERIOD_MS + PERIOD_PER_JOB_MS * self.jobs.len() as u64);
            return;
        }
        let request = match agent.verifies_copies {
            true => AgentDirective::VerifyCopies(self.pending.clone()),
            false => AgentDirective::KeepCopy {
                which: self.pending[0].which.clone(),
                from: Vec::new(),
            },
        };
        if agent.outbound.send(request).is_err() {
            self.session = None;
        }
    }
}

fn can_be_asked(agent: &AgentSession) -> bool {
    agent.verifies_copies || !agent.offer.copies_address.is_empty()
}

fn expected_copies(job: &Job, node: &NodeId, rehash: bool) -> Vec<ExpectedCopy> {
    // Workers that end with a checkpoint would not write it again, so it is verified after them.
    let is_ending =
        (job.is_vacant() || job.final_checkpoint().is_some()) && job.has_writer_on(node);
    let kept = job.checkpoints.iter().rev().skip(usize::from(is_ending));
    let lost = job
        .lost_copies
        .iter()
        .rev()
        .map(|lost| (&lost.checkpoint, true));
    let all = lost.chain(kept.map(|kept| (kept, false)));
    all.filter_map(|(checkpoint, is_lost)| {
        let holder = checkpoint.holder(node)?;
        let write_manifest = checkpoint.manifest_written
            && !holder.manifest_written
            && (is_lost || !job.has_writer_on(node));
        let mut checkpoint = checkpoint.clone();
        checkpoint.key.folder.clone_from(&holder.folder);
        checkpoint.manifest_written = holder.manifest_written;
        Some(ExpectedCopy {
            which: super::kept(job, &checkpoint, node),
            checkpoint,
            rehash,
            write_manifest,
            is_lost,
            is_shared: holder.is_shared,
        })
    })
    .collect()
}

impl ExpectedCopy {
    /// None if the state is right about this copy. `problem` is empty for an intact one.
    fn correction(self, agent: AgentRef, problem: String) -> Option<Command> {
        let (job, (generation, step)) = (self.which.job, self.checkpoint.id());
        match (self.is_lost, problem.is_empty()) {
            (false, false) => {
                tracing::warn!(%job, %step, node = %agent.node, problem, "a copy of a checkpoint is lost");
                Some(Command::CopyLost(CopyLoss {
                    job,
                    generation,
                    step,
                    node: agent.node,
                    reason: problem,
                }))
            }
            (is_lost, true) if is_lost || self.write_manifest => Some(Command::CopyKept {
                agent,
                job,
                generation,
                step,
                folder: self.checkpoint.key.folder,
                is_shared: self.is_shared,
            }),
            (_, true) | (true, false) => None,
        }
    }
}
