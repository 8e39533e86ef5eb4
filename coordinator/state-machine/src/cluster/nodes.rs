//! Commands that register, drain and remove nodes, or mark them as lost. Each start of a node's
//! agent is a new *incarnation*, which registers with an *offer*: the node's slots, labels and
//! addresses.

use std::collections::BTreeSet;

use convoy_common::exit::ExitCause;
use convoy_common::ids::{JobId, NodeId, WorkerRef};
use convoy_common::job_kind::JobKind;
use convoy_common::limits::MAX_SLOTS;

use super::Cluster;
use crate::command::{AgentRef, CommandResult, NodeRemoval, Outcome};
use crate::job::{ExitReport, Job};
use crate::limits::{MAX_LABELS, MAX_NODES, MAX_RETIRED_AGENTS};
use crate::lost_copies::CheckpointList;
use crate::node::{AgentIncarnation, Node, NodeOffer, NodeState};
use crate::records::{Checkpoint, Holder};
use crate::rejection::Rejection;
use crate::text::{TextField, check_labels, truncate_reason};
use crate::version::ClusterVersion;

impl Cluster {
    /// A clone of the state in which each node's withheld (unusable) slots are taken from `offers`.
    /// Those are more current: they may not be committed yet.
    #[must_use]
    pub fn with_current_offers<'a>(
        &self,
        offers: impl Iterator<Item = (&'a NodeId, &'a NodeOffer)>,
    ) -> Self {
        let mut cluster = self.clone();
        for (id, offer) in offers {
            let existing = self.nodes.get(id).map(|node| &node.offer.withheld);
            if existing.is_some_and(|withheld| *withheld != offer.withheld)
                && let Some(node) = cluster.nodes.get_mut(id)
            {
                node.offer.withheld.clone_from(&offer.withheld);
            }
        }
        cluster
    }

    /// See [`Node::is_ephemeral`].
    #[must_use]
    pub fn is_ephemeral_node(&self, id: &NodeId) -> bool {
        self.nodes.get(id).is_some_and(Node::is_ephemeral)
    }

    /// Whether a worker still holds a slot of this node.
    #[must_use]
    pub fn has_workers_on(&self, id: &NodeId) -> bool {
        let is_alive = self.nodes.get(id).is_some_and(Node::is_alive);
        match is_alive {
            true => self.holders_on(id).next().is_some(),
            // On a lost node, ignore evicted workers: its agent will never report their exits.
            false => self.live_workers_on(id).next().is_some(),
        }
    }

    /// The live workers of open jobs on this node. The workers of a job that runs a command count
    /// until their exit is recorded, since the job's next run must wait for that.
    fn live_workers_on<'a>(&'a self, id: &'a NodeId) -> impl Iterator<Item = &'a WorkerRef> {
        let holders = self.holders_on(id).map(|(_, worker)| worker);
        holders.filter(|worker| {
            let job = self.jobs.get(&worker.job);
            job.is_some_and(|job| match job.kind() {
                JobKind::Training => !job.phase.is_over() && job.is_live(worker),
                JobKind::Command(_) => true,
            })
        })
    }

    /// Adds a node, or reconnects or replaces its agent. A replaced agent can't register again.
    pub(super) fn register_node(&mut self, agent: AgentRef, offer: NodeOffer) -> CommandResult {
        check_offer(&agent.node, &offer)?;
        match self.nodes.get(&agent.node) {
            None => self.add_node(agent, offer),
            Some(existing) if existing.incarnation == agent.incarnation => {
                Ok(self.reconnect_agent(&agent, offer))
            }
            Some(existing) if existing.retired.contains(&agent.incarnation) => {
                Err(agent_replaced_error(agent, existing.incarnation))
            }
            Some(existing) => {
                let (old, retired) = (existing.incarnation, existing.retired.clone());
                Ok(self.replace_agent(agent, offer, old, retired))
            }
        }
    }

    fn add_node(&mut self, agent: AgentRef, offer: NodeOffer) -> CommandResult {
        let nodes = self.nodes.len();
        if nodes >= MAX_NODES && !self.remove_one_lost_node() {
            let node = agent.node;
            return Err(Rejection::TooManyNodes { node, nodes });
        }
        let AgentRef { node, incarnation } = agent;
        let retired = BTreeSet::new();
        let record = new_node(incarnation, offer, retired, None);
        self.nodes.insert(node, record);
        Ok(Outcome::Done)
    }

    /// Removes the first lost node without workers. Returns whether there was one.
    fn remove_one_lost_node(&mut self) -> bool {
        let has_no_workers = |id: &NodeId| self.jobs.holders_on(id).next().is_none();
        let found = self
            .nodes
            .iter()
            .find(|(id, node)| !node.is_alive() && has_no_workers(id))
            .map(|(id, _)| id.clone());
        found.is_some_and(|id| self.nodes.remove(&id))
    }

    /// Handles an agent that registers again without having restarted. Its workers are kept.
    fn reconnect_agent(&mut self, agent: &AgentRef, offer: NodeOffer) -> Outcome {
        let existing = self.nodes.get(&agent.node);
        if existing.is_some_and(|existing| existing.is_alive() && existing.offer == offer) {
            return Outcome::Unchanged;
        }
        if let Some(existing) = self.nodes.get_mut(&agent.node) {
            existing.state = NodeState::Alive;
            existing.is_revoked = false;
            existing.offer = offer;
        }
        self.clear_lost_node(&agent.node);
        Outcome::Done
    }

    /// Handles an agent that has restarted. `retired` lists the node's earlier incarnations, which
    /// may not register again.
    fn replace_agent(
        &mut self,
        agent: AgentRef,
        offer: NodeOffer,
        old: AgentIncarnation,
        mut retired: BTreeSet<AgentIncarnation>,
    ) -> Outcome {
        let AgentRef { node, incarnation } = agent;
        if retired.len() >= MAX_RETIRED_AGENTS {
            retired.pop_first();
        }
        retired.insert(old);
        // Workers exit with their agent, so a new incarnation proves that the old ones are gone.
        let description = if self.version >= ClusterVersion::AGENT_RESTART_TEXT {
            "it was killed when its agent restarted".to_owned()
        } else {
            format!("ended with its agent: agent incarnation {old} was replaced by {incarnation}")
        };
        self.end_workers_on(&node, &description);
        if self.version >= ClusterVersion::HARDWARE_MOVES {
            // The node may now be another machine or run another release, so jobs that excluded it
            // for its hardware may try it again.
            self.lift_hardware_exclusions(Some(&node));
        }
        // A drain by an admin outlasts the agent's restart.
        let existing = self.nodes.get(&node);
        let drained = existing.and_then(|existing| existing.drained.clone());
        self.nodes
            .insert(node, new_node(incarnation, offer, retired, drained));
        Outcome::Done
    }

    fn end_workers_on(&mut self, node: &NodeId, description: &str) {
        self.mark_lost_node(node);
        let holders = self.jobs.holders_on(node);
        let workers: Vec<WorkerRef> = holders.map(|(_, worker)| worker.clone()).collect();
        for worker in workers {
            self.mark_exited(&worker, description.to_owned());
        }
    }

    /// Records the exit of a worker for which no agent will send an exit report.
    pub(super) fn mark_exited(&mut self, worker: &WorkerRef, description: String) {
        let existing = self.current_worker(worker).ok();
        let exit_report = ExitReport {
            pid: existing.map_or(0, |(_, assigned)| assigned.pid()),
            description,
            clean: false,
            last_lines: Vec::new(),
            log_path: existing
                .map_or_else(String::new, |(_, existing)| existing.log_path().to_owned()),
            cause: (self.version >= ClusterVersion::EXIT_CAUSES).then_some(ExitCause::Killed),
            rank_failure: None,
        };
        if existing.is_some_and(|(_, assigned)| assigned.is_live()) {
            self.count_member_loss(worker, ExitCause::Killed, &exit_report.description);
        }
        self.mark_if_planned_exit(worker);
        self.jobs.end_worker(worker, exit_report);
    }

    pub(super) fn on_node_lost(&mut self, agent: &AgentRef, reason: String) -> CommandResult {
        if !self.current_agent(agent)?.is_alive() {
            return Ok(Outcome::Unchanged);
        }
        let reason = truncate_reason(reason);
        if let Some(node) = self.nodes.get_mut(&agent.node) {
            node.state = NodeState::Lost { reason };
        }
        self.mark_lost_node(&agent.node);
        Ok(Outcome::Done)
    }

    /// Marks a node as lost because its certificate was revoked. An agent that uses the cluster key
    /// instead has no certificate, and stays connected.
    pub(super) fn mark_revoked(&mut self, id: &NodeId) {
        if self.version >= ClusterVersion::REVOKED_NODES
            && let Some(node) = self.nodes.get_mut(id)
            && node.offer.has_certificate
        {
            let reason = "an admin revoked its certificate".to_owned();
            node.state = NodeState::Lost { reason };
            node.is_revoked = true;
            self.mark_lost_node(id);
        }
    }

    pub(super) fn on_agent_leaving(&mut self, agent: &AgentRef, reason: String) -> CommandResult {
        if self.current_agent(agent)?.leaving.is_some() {
            return Ok(Outcome::Unchanged);
        }
        if let Some(node) = self.nodes.get_mut(&agent.node) {
            node.leaving = Some(truncate_reason(reason));
        }
        Ok(Outcome::Done)
    }

    /// Drains the node, or ends its drain if `reason` is `None`.
    pub(super) fn drain_node(&mut self, id: NodeId, reason: Option<String>) -> CommandResult {
        let existing = self.require_node(&id)?;
        let reason = reason.map(truncate_reason);
        if existing.drained == reason {
            return Ok(Outcome::Unchanged);
        }
        if let Some(node) = self.nodes.get_mut(&id) {
            // Ending a drain also clears the node's record of slowness.
            if reason.is_none() {
                node.slow_jobs.clear();
            }
            node.drained = reason;
        }
        Ok(Outcome::Done)
    }

    fn check_removable(&self, id: &NodeId) -> Result<(), Rejection> {
        let (node, workers) = (id.clone(), self.live_workers_on(id).count());
        match self.nodes.get(id) {
            None => Err(Rejection::UnknownNode { node }),
            Some(existing) if existing.is_alive() => Err(Rejection::NodeIsAlive { node }),
            Some(_) if workers > 0 => Err(Rejection::NodeHasWorkers { node, workers }),
            Some(_) => Ok(()),
        }
    }

    /// The checkpoints that no other node has. Scans all jobs.
    pub fn last_copies_on(&self, node: &NodeId) -> impl Iterator<Item = (&Job, &Checkpoint)> {
        let is_elsewhere = |holder: &Holder| holder.node != *node && holder.manifest_written;
        let is_last_copy = move |checkpoint: &&Checkpoint| {
            checkpoint.manifest_written
                && checkpoint.holder(node).is_some()
                && !checkpoint.holders.iter().any(is_elsewhere)
        };
        self.jobs_from(0).flat_map(move |job| {
            let last_copies = job.checkpoints.iter().filter(is_last_copy);
            last_copies.map(move |checkpoint| (job, checkpoint))
        })
    }

    /// Checks that removing the node loses no data.
    ///
    /// # Errors
    /// If it has the only copy of a checkpoint.
    pub fn check_last_copies(&self, node: &NodeId) -> Result<(), Rejection> {
        let mut copies = CheckpointList::default();
        for (job, checkpoint) in self.last_copies_on(node) {
            copies.push(&job.id, checkpoint);
        }
        let node = node.clone();
        match copies.is_empty() {
            true => Ok(()),
            false => Err(Rejection::NodeHasLastCopies { node, copies }),
        }
    }

    /// Like [`Self::remove_node`], but records the node's checkpoint copies as lost. Without
    /// `force`, refuses to lose the last copy of a checkpoint.
    pub(super) fn forget_node(
        &mut self,
        NodeRemoval { node, force }: NodeRemoval,
    ) -> CommandResult {
        self.check_removable(&node)?;
        if !force {
            self.check_last_copies(&node)?;
        }
        let mut lost = Vec::new();
        for job in self.jobs_from(0) {
            // Backwards, so that the indexes stay valid while checkpoints are removed.
            let checkpoints = job.checkpoints.iter().enumerate().rev();
            let on_node = checkpoints.filter(|(_, checkpoint)| checkpoint.holder(&node).is_some());
            lost.extend(on_node.map(|(index, _)| (job.id.clone(), index)));
        }
        for (job, index) in lost {
            self.job_mut(&job)?
                .mark_copy_lost(index, &node, "the node was forgotten");
        }
        self.remove_node(node)
    }

    pub(super) fn remove_node(&mut self, id: NodeId) -> CommandResult {
        self.check_removable(&id)?;
        self.end_workers_on(&id, "gone with its machine, which was removed");
        // Includes ended jobs: they may be resumed, and would then wait for this node.
        let affected = self.jobs_from(0).filter(|job| job.has_files_on(&id));
        let affected: Vec<JobId> = affected.map(|job| job.id.clone()).collect();
        for job in affected {
            self.job_mut(&job)?.remove_copies_on(&id);
        }
        self.nodes.remove(&id);
        Ok(Outcome::Done)
    }

    /// Returns the agent's node if `agent` is its current incarnation.
    pub(super) fn current_agent(&self, agent: &AgentRef) -> Result<&Node, Rejection> {
        let node = self.require_node(&agent.node)?;
        if node.incarnation != agent.incarnation {
            return Err(agent_replaced_error(agent.clone(), node.incarnation));
        }
        Ok(node)
    }
}

fn new_node(
    incarnation: AgentIncarnation,
    offer: NodeOffer,
    retired: BTreeSet<AgentIncarnation>,
    drained: Option<String>,
) -> Node {
    Node {
        incarnation,
        offer,
        state: NodeState::Alive,
        retired,
        drained,
        leaving: None,
        is_revoked: false,
        slow_jobs: Vec::new(),
        fault: None,
    }
}

fn agent_replaced_error(agent: AgentRef, current: AgentIncarnation) -> Rejection {
    Rejection::AgentReplaced {
        node: agent.node,
        given: agent.incarnation,
        current,
    }
}

fn check_offer(node: &NodeId, offer: &NodeOffer) -> Result<(), Rejection> {
    let slots = offer.slots;
    if slots == 0 || slots > MAX_SLOTS {
        return Err(Rejection::SlotsOutOfRange {
            node: node.clone(),
            slots,
            max: MAX_SLOTS,
        });
    }
    let labels = offer.labels.len();
    if labels > MAX_LABELS {
        let node = node.clone();
        return Err(Rejection::TooManyLabels { node, labels });
    }
    check_labels(&offer.labels)?;
    TextField::Address.check(&offer.advertised_host)?;
    if !offer.copies_address.is_empty() {
        TextField::Address.check(&offer.copies_address)?;
    }
    TextField::Build.check(&offer.build)
}
