//! After a recovery, agents are asked for checkpoints that are newer than the recovered state.
//!
//! The lost cluster has pruned the checkpoints that an old backup knows. Without the search its jobs
//! would begin again, and overwrite what they have reached since.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use convoy_common::ids::{JobId, NodeId};
use convoy_common::owner::JobOwner;
use convoy_state_machine::command::{AgentRef, FoundCheckpoint};
use convoy_state_machine::job::Job;
use convoy_state_machine::records::Checkpoint;
use convoy_state_machine::time::MonotonicTime;
use convoy_state_machine::{Cluster, Command};

use super::proposals::Waiting;
use super::sessions::{SessionId, Sessions};
use super::{AgentDirective, Leader};
use crate::command_log::Log;

/// How long a job waits for nodes after the first has connected. Agents that run try every second.
const GATHER_MS: u64 = 5_000;

/// The same for the nodes that its workers were on, and for an agent's answer. It leaves an operator
/// time to restart agents with a new address.
const OWN_NODES_MS: u64 = 60_000;

/// Asks an agent for the newest checkpoint of a job on its node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CheckpointQuery {
    pub(crate) job: JobId,
    pub(crate) spec_json: Arc<str>,
    pub(crate) owner: JobOwner,
}

/// What agents were asked in this term.
#[derive(Debug, Default)]
pub(super) struct Searches {
    /// One query at a time for each agent, as its queue of directives is short.
    pending: BTreeMap<NodeId, Pending>,
    answered: BTreeMap<JobId, BTreeSet<NodeId>>,
    /// When an agent was first seen.
    since: Option<MonotonicTime>,
}

#[derive(Debug)]
struct Pending {
    session: SessionId,
    job: JobId,
    since: MonotonicTime,
}

impl Searches {
    /// Asks whoever was not asked yet. Returns whether decisions about the job must wait.
    fn search(
        &mut self,
        job: &Job,
        cluster: &Cluster,
        sessions: &Sessions,
        now: MonotonicTime,
    ) -> bool {
        self.pending.retain(|node, pending| {
            let is_overdue = now.ms_since(pending.since) >= OWN_NODES_MS;
            if is_overdue {
                let answered = self.answered.entry(pending.job.clone()).or_default();
                answered.insert(node.clone());
            }
            !is_overdue && sessions.agent_in(node, pending.session).is_some()
        });
        let answered = self.answered.entry(job.id.clone()).or_default();
        let mut is_asking = false;
        for (node, agent) in sessions.agents() {
            self.since.get_or_insert(now);
            if !agent.finds_checkpoints {
                answered.insert(node.clone());
            }
            if answered.contains(node) {
                continue;
            }
            is_asking = true;
            let query = || CheckpointQuery {
                job: job.id.clone(),
                spec_json: Arc::clone(job.spec.json()),
                owner: job.owner_on(node),
            };
            let ask = || agent.outbound.send(AgentDirective::FindCheckpoint(query()));
            if !self.pending.contains_key(node) && ask().is_ok() {
                let pending = Pending {
                    session: agent.id,
                    job: job.id.clone(),
                    since: now,
                };
                self.pending.insert(node.clone(), pending);
            }
        }
        let waited_ms = self.since.map_or(0, |since| now.ms_since(since));
        let is_missing = |node: &NodeId| cluster.node(node).is_some() && !answered.contains(node);
        let lacks_any = || cluster.nodes().any(|(node, _)| is_missing(node));
        let lacks_own = || job.workers.values().any(|worker| is_missing(&worker.node));
        is_asking
            || (waited_ms < GATHER_MS && lacks_any())
            || (waited_ms < OWN_NODES_MS && lacks_own())
    }
}

impl<L: Log> Leader<L> {
    /// Whether a job must wait to learn which checkpoint it continues from.
    pub(super) fn seeks_checkpoint(&mut self, id: &JobId) -> bool {
        let Some(job) = self
            .cluster
            .job(id)
            .filter(|job| job.may_adopt_checkpoint())
        else {
            return false;
        };
        let is_adopting = self
            .proposals
            .under_way()
            .any(|command| matches!(command, Command::AdoptCheckpoint(found) if found.job == *id));
        let now = self.clock.now();
        let searches = &mut self.searches;
        searches.search(job, &self.cluster, &self.sessions, now) || is_adopting
    }

    /// An agent answers a [`CheckpointQuery`].
    pub(super) fn checkpoint_found(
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
        let answered = self.searches.answered.entry(job.clone()).or_default();
        answered.insert(agent.node.clone());
        self.attention = true;
        let Some(checkpoint) = newest else {
            return;
        };
        tracing::info!(%job, node = %agent.node, step = %checkpoint.key.step, "checkpoint found");
        // An attempt that is under way would start from an older one.
        if let Some(live) = self.jobs.get_mut(&job) {
            live.form_anew();
        }
        let command = Command::AdoptCheckpoint(Box::new(FoundCheckpoint {
            agent,
            job,
            attempt: self.leadership.next_attempt(),
            checkpoint: *checkpoint,
        }));
        self.proposals.propose(command, Waiting::Nobody);
    }
}
