//! Asks agents to verify that the checkpoint copies listed in the state are really on their disks.
//!
//! A *pass* checks all copies of one node in batches, including those recorded as lost, which may
//! have reappeared. It runs in each new session, periodically, and when a drain or a restore
//! depends on it. The leader must name each copy: agents can't list their checkpoints on their own,
//! because each job chooses its own folder.

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::ids::{JobId, NodeId};
use convoy_state_machine::command::{AgentRef, CopyLoss};
use convoy_state_machine::job::Job;
use convoy_state_machine::records::Checkpoint;
use convoy_state_machine::time::MonotonicTime;
use convoy_state_machine::{Cluster, Command};

use super::CheckpointRef;
use crate::leader::AgentDirective;
use crate::leader::sessions::{AgentSession, SessionId, Sessions};

/// The time between passes of a node. Agents hash only files that have changed.
const PERIOD_MS: u64 = 10_000;
/// Added to the period for each of the node's jobs, which bounds the request rate.
const PERIOD_PER_JOB_MS: u64 = 50;
/// Jobs are added to a request until it has at least this many copies.
const BATCH_COPIES: usize = 16;

/// A copy that an agent is to verify.
#[derive(Clone, Debug)]
pub(crate) struct ExpectedCopy {
    pub(crate) target: CheckpointRef,
    /// `key.folder` and `manifest_written` describe this node's copy.
    pub(crate) checkpoint: Checkpoint,
    /// Whether the checkpoint's files are hashed again even if they seem unchanged.
    pub(crate) rehash: bool,
    /// Set if the node lacks the manifest and no worker is going to write it.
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
    /// The session that the fields below refer to.
    session: Option<SessionId>,
    /// Whether a pass has completed, and no new one has been demanded since.
    is_verified: bool,
    /// The job number at which the pass continues.
    cursor: u64,
    next_pass: MonotonicTime,
    /// The copies in the request that is in flight.
    pending: Vec<ExpectedCopy>,
}

impl Inventory {
    /// Records the job under each node that has or had one of its copies. Returns whether there is
    /// such a node.
    pub(super) fn index(&mut self, job: &Job) -> bool {
        let lost = job.lost_copies.iter().map(|lost| &lost.checkpoint);
        let holders = job
            .checkpoints
            .iter()
            .chain(lost)
            .flat_map(|checkpoint| &checkpoint.holders);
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

    /// The numbers of the jobs that may have copies on `node`.
    pub(in crate::leader) fn jobs_on(&self, node: &NodeId) -> &BTreeSet<u64> {
        static NONE: BTreeSet<u64> = BTreeSet::new();
        self.nodes.get(node).map_or(&NONE, |entry| &entry.jobs)
    }

    /// The other nodes that have copies of this node's jobs.
    pub(super) fn partners(&self, node: &NodeId) -> Vec<NodeId> {
        let jobs = self.jobs_on(node);
        if jobs.is_empty() {
            return Vec::new();
        }
        let others = self
            .nodes
            .iter()
            .filter(|(id, other)| *id != node && !other.jobs.is_disjoint(jobs));
        others.map(|(id, _)| id.clone()).collect()
    }

    pub(in crate::leader) fn verify_partners(&mut self, node: &NodeId) {
        self.verify_again(&self.partners(node));
    }

    /// Marks the nodes as unverified until each has completed a new pass.
    pub(in crate::leader) fn verify_again(&mut self, nodes: &[NodeId]) {
        for node in nodes {
            if let Some(entry) = self.nodes.get_mut(node) {
                entry.restart_pass();
            }
        }
    }

    /// Makes these nodes rehash the job's copies in their next pass.
    pub(in crate::leader) fn mark_suspect(&mut self, job: &JobId, nodes: &[NodeId]) {
        for node in nodes {
            if let Some(entry) = self.nodes.get_mut(node) {
                entry.suspects.insert(job.clone());
            }
        }
    }

    /// Whether the node's copies have been verified in its current session. Also true if the node
    /// has no copies.
    pub(in crate::leader) fn is_verified(&self, node: &NodeId, sessions: &Sessions) -> bool {
        self.nodes.get(node).is_none_or(|entry| {
            sessions
                .agent(node)
                .is_some_and(|agent| entry.is_verified && entry.session == Some(agent.id))
        })
    }

    /// Starts the passes that are due.
    pub(in crate::leader) fn poll(
        &mut self,
        cluster: &Cluster,
        sessions: &Sessions,
        now: MonotonicTime,
    ) {
        for (node, entry) in &mut self.nodes {
            let Some(agent) = sessions.agent(node) else {
                continue;
            };
            if entry.session != Some(agent.id) {
                // A new session restarts the pass. Rehashes that got no response are repeated.
                entry.session = Some(agent.id);
                entry.restart_pass();
                entry.suspects.extend(
                    entry
                        .pending
                        .drain(..)
                        .filter(|copy| copy.rehash)
                        .map(|copy| copy.target.job),
                );
            }
            let is_due = now >= entry.next_pass;
            // While a request is in flight, its response continues the pass (see `on_verified`).
            if entry.pending.is_empty() && (!entry.is_verified || is_due) {
                entry.continue_pass(node, agent, cluster, now);
            }
        }
    }

    /// Handles an agent's response, and returns the commands that correct the state.
    pub(in crate::leader) fn on_verified(
        &mut self,
        node: &NodeId,
        agent: &AgentSession,
        problems: Vec<String>,
        cluster: &Cluster,
        now: MonotonicTime,
    ) -> Vec<Command> {
        // `problems` has one entry per verified copy, in request order, and may cover only the
        // first copies of the request.
        let matches_request = |entry: &&mut NodeInventory| {
            entry.session == Some(agent.id) && (1..=entry.pending.len()).contains(&problems.len())
        };
        let Some(entry) = self.nodes.get_mut(node).filter(matches_request) else {
            return Vec::new();
        };
        // The results are collected first, because `continue_pass` refills `pending`.
        let results = Vec::from_iter(entry.pending.drain(..problems.len()))
            .into_iter()
            .zip(problems);
        entry.continue_pass(node, agent, cluster, now);
        results
            .filter_map(|(copy, problem)| copy.correction(agent.agent_ref(node), problem))
            .collect()
    }
}

impl NodeInventory {
    fn restart_pass(&mut self) {
        self.is_verified = false;
        self.cursor = 0;
    }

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
            // A suspect job's copies are hashed again, once.
            let copies = expected_copies(job, node, self.suspects.remove(&job.id));
            if copies.is_empty() && job.phase.is_over() {
                self.jobs.remove(&number);
            }
            self.pending.extend(copies);
        }
        if self.pending.is_empty() {
            self.is_verified = true;
            self.cursor = 0;
            self.next_pass = now.plus_ms(PERIOD_MS + PERIOD_PER_JOB_MS * self.jobs.len() as u64);
            return;
        }
        let request = AgentDirective::VerifyCopies(self.pending.clone());
        if agent.outbound.send(request).is_err() {
            // Makes the next `poll` restart the pass.
            self.session = None;
        }
    }
}

/// The job's copies that `node` is to verify: first the lost ones, then the retained ones.
fn expected_copies(job: &Job, node: &NodeId, rehash: bool) -> Vec<ExpectedCopy> {
    // `is_ending` means that the job is stopping or finishing, and still has a worker here.
    // If the job's workers on this node are exiting, they would not rewrite a damaged last
    // checkpoint. So that checkpoint is verified only after they have exited.
    let is_ending =
        (job.is_vacant() || job.final_checkpoint().is_some()) && job.has_writer_on(node);
    // Newest first, so that `skip` omits the last checkpoint.
    let retained = job.checkpoints.iter().rev().skip(usize::from(is_ending));
    // Each checkpoint is paired with whether its copy is recorded as lost.
    let lost = job
        .lost_copies
        .iter()
        .rev()
        .map(|lost| (&lost.checkpoint, true));
    let all = lost.chain(retained.map(|retained| (retained, false)));
    all.filter_map(|(checkpoint, is_lost)| {
        let holder = checkpoint.holder(node)?;
        let write_manifest = checkpoint.manifest_written
            && !holder.manifest_written
            && (is_lost || !job.has_writer_on(node));
        // The agent needs the folder and manifest state of its own copy, which may differ from
        // those of the checkpoint as a whole.
        let mut checkpoint = checkpoint.clone();
        checkpoint.key.folder.clone_from(&holder.folder);
        checkpoint.manifest_written = holder.manifest_written;
        Some(ExpectedCopy {
            target: super::checkpoint_ref(job, &checkpoint, node),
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
    /// Returns the command that corrects the state, or `None` if the state is right about this
    /// copy. `problem` is empty if the copy is intact.
    fn correction(self, agent: AgentRef, problem: String) -> Option<Command> {
        let (job, (generation, step)) = (self.target.job, self.checkpoint.id());
        let is_intact = problem.is_empty();
        match (self.is_lost, is_intact) {
            // A copy that the state relies on is missing or corrupt.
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
            // A lost copy has reappeared, or the agent has just written the missing manifest.
            (is_lost, true) if is_lost || self.write_manifest => Some(Command::CopyKept {
                agent,
                job,
                generation,
                step,
                folder: self.checkpoint.key.folder,
                is_shared: self.is_shared,
            }),
            // The state is right: the copy is intact as recorded, or it is still lost.
            (_, true) | (true, false) => None,
        }
    }
}
