//! After a cluster is recovered from a backup, the leader queries the agents for checkpoints that
//! are newer than the recovered state.
//!
//! The lost cluster has since pruned the checkpoints that an old backup lists. Without this search,
//! its jobs would restart from scratch and overwrite their newer checkpoints.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use convoy_common::ids::{JobId, NodeId};
use convoy_common::owner::JobOwner;
use convoy_state_machine::command::{AgentRef, FoundCheckpoint};
use convoy_state_machine::job::Job;
use convoy_state_machine::records::Checkpoint;
use convoy_state_machine::time::MonotonicTime;
use convoy_state_machine::{Cluster, Command};

use super::proposals::Waiter;
use super::sessions::{SessionId, Sessions};
use super::{AgentDirective, Leader};
use crate::command_log::Log;

/// How long a job waits for the agents of all other nodes once the first agent has connected.
/// Agents that are running try to connect every second.
const ALL_NODES_TIMEOUT_MS: u64 = 5_000;

/// How long a job waits for the nodes that its workers ran on, and for an agent's response. Gives
/// an operator time to restart agents with a new coordinator address.
const JOB_NODES_TIMEOUT_MS: u64 = 60_000;

/// Asks an agent for the newest checkpoint of a job on its node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CheckpointQuery {
    pub(crate) job: JobId,
    pub(crate) spec_json: Arc<str>,
    pub(crate) owner: JobOwner,
}

/// The checkpoint queries of the current term.
#[derive(Debug, Default)]
pub(super) struct CheckpointSearches {
    /// At most one query per agent, because its directive queue is short.
    pending: BTreeMap<NodeId, PendingQuery>,
    /// For each job, the nodes that have responded or are no longer asked.
    responded: BTreeMap<JobId, BTreeSet<NodeId>>,
    /// When a search first saw a connected agent.
    first_agent_at: Option<MonotonicTime>,
}

#[derive(Debug)]
struct PendingQuery {
    session: SessionId,
    job: JobId,
    sent_at: MonotonicTime,
}

impl CheckpointSearches {
    /// Queries the agents that have not responded about `job` yet. Returns whether decisions about
    /// the job must wait.
    fn search(
        &mut self,
        job: &Job,
        cluster: &Cluster,
        sessions: &Sessions,
        now: MonotonicTime,
    ) -> bool {
        // Drop the queries that timed out. Also drop those whose session ended, so that they are
        // sent again in the agent's next session.
        self.pending.retain(|node, pending| {
            let is_overdue = now.ms_since(pending.sent_at) >= JOB_NODES_TIMEOUT_MS;
            if is_overdue {
                // Give up on this agent: treat it as having found nothing.
                let responded = self.responded.entry(pending.job.clone()).or_default();
                responded.insert(node.clone());
            }
            !is_overdue && sessions.agent_with_session(node, pending.session).is_some()
        });
        let responded = self.responded.entry(job.id.clone()).or_default();
        let mut awaits_response = false;
        for (node, agent) in sessions.agents() {
            self.first_agent_at.get_or_insert(now);
            if responded.contains(node) {
                continue;
            }
            awaits_response = true;
            if self.pending.contains_key(node) {
                continue;
            }
            let query = CheckpointQuery {
                job: job.id.clone(),
                spec_json: Arc::clone(job.spec.json()),
                owner: job.owner_on(node),
            };
            let directive = AgentDirective::FindCheckpoint(query);
            if agent.outbound.send(directive).is_ok() {
                let pending = PendingQuery {
                    session: agent.id,
                    job: job.id.clone(),
                    sent_at: now,
                };
                self.pending.insert(node.clone(), pending);
            }
        }
        // Besides the connected agents, wait for the nodes whose agents have not connected yet:
        // briefly for any node, and longer for the nodes of the job's workers.
        let waited_ms = self.first_agent_at.map_or(0, |since| now.ms_since(since));
        let is_missing = |node: &NodeId| cluster.node(node).is_some() && !responded.contains(node);
        let any_node_missing = || cluster.nodes().any(|(node, _)| is_missing(node));
        let job_node_missing = || job.workers.values().any(|worker| is_missing(&worker.node));
        awaits_response
            || (waited_ms < ALL_NODES_TIMEOUT_MS && any_node_missing())
            || (waited_ms < JOB_NODES_TIMEOUT_MS && job_node_missing())
    }
}

impl<L: Log> Leader<L> {
    /// Advances the job's search, if it needs one. Returns whether the job must still wait to learn
    /// which checkpoint to resume from.
    pub(super) fn poll_checkpoint_search(&mut self, id: &JobId) -> bool {
        let Some(job) = self
            .cluster
            .job(id)
            .filter(|job| job.may_adopt_checkpoint())
        else {
            return false;
        };
        // A checkpoint that was found but is not committed yet must be waited for too.
        let is_adopting = self
            .proposals
            .in_flight()
            .any(|command| matches!(command, Command::AdoptCheckpoint(found) if found.job == *id));
        let now = self.clock.now();
        let searches = &mut self.searches;
        searches.search(job, &self.cluster, &self.sessions, now) || is_adopting
    }

    /// Handles an agent's response to a [`CheckpointQuery`].
    pub(super) fn on_checkpoint_found(
        &mut self,
        agent: AgentRef,
        job: JobId,
        newest: Option<Box<Checkpoint>>,
    ) {
        let pending = self.searches.pending.get(&agent.node);
        if pending.is_none_or(|pending| pending.job != job) {
            return;
        }
        self.searches.pending.remove(&agent.node);
        let responded = self.searches.responded.entry(job.clone()).or_default();
        responded.insert(agent.node.clone());
        self.needs_round = true;
        let Some(checkpoint) = newest else {
            return;
        };
        tracing::info!(%job, node = %agent.node, step = %checkpoint.key.step, "checkpoint found");
        // A formation attempt in progress would start from an older checkpoint.
        if let Some(live) = self.jobs.get_mut(&job) {
            live.restart_forming();
        }
        let command = Command::AdoptCheckpoint(Box::new(FoundCheckpoint {
            agent,
            job,
            attempt: self.leadership.next_attempt(),
            checkpoint: *checkpoint,
        }));
        self.proposals.propose(command, Waiter::Nobody);
    }
}
