//! Machines come, come back and go.

use std::collections::BTreeSet;

use convoy_common::exit::ExitCause;
use convoy_common::ids::{JobId, NodeId, WorkerRef};
use convoy_common::limits::MAX_SLOTS;

use super::Cluster;
use crate::command::{AgentRef, Answer, NodeRemoval, Outcome};
use crate::job::Obituary;
use crate::limits::{MAX_LABELS, MAX_NODES, MAX_RETIRED_AGENTS};
use crate::lost_copies::CheckpointList;
use crate::node::{AgentIncarnation, Node, NodeOffer, NodeState};
use crate::records::Holder;
use crate::refusal::Refusal;
use crate::text::{Text, cut_reason};
use crate::version::ClusterVersion;

impl Cluster {
    /// The same with the slots withheld that these agents withhold now: the state may be about to learn it, or too old to keep it.
    #[must_use]
    pub fn as_offered<'a>(
        &self,
        offers: impl Iterator<Item = (&'a NodeId, &'a NodeOffer)>,
    ) -> Self {
        let mut cluster = self.clone();
        for (id, offer) in offers {
            let known = self.nodes.get(id).map(|node| &node.offer.withheld);
            if known.is_some_and(|withheld| *withheld != offer.withheld)
                && let Some(node) = cluster.nodes.get_mut(id)
            {
                node.offer.withheld.clone_from(&offer.withheld);
            }
        }
        cluster
    }

    /// Whether a worker still holds a slot of this node.
    #[must_use]
    pub fn has_workers_on(&self, id: &NodeId) -> bool {
        let is_alive = self.nodes.get(id).is_some_and(Node::is_alive);
        match is_alive {
            true => self.holders_on(id).next().is_some(),
            // Nobody will report the ends of those who were given up on.
            false => self.working_on(id).next().is_some(),
        }
    }

    /// Workers on this machine that may work for a job.
    fn working_on<'a>(&'a self, id: &'a NodeId) -> impl Iterator<Item = &'a WorkerRef> {
        let holders = self.holders_on(id).map(|(_, worker)| worker);
        holders.filter(|worker| {
            let job = self.jobs.get(&worker.job);
            job.is_some_and(|job| !job.phase.is_over() && job.is_live(worker))
        })
    }

    pub(super) fn register_node(&mut self, agent: AgentRef, mut offer: NodeOffer) -> Answer {
        if self.version < ClusterVersion::RESUMABLE {
            // Older builds don't keep them, and replicas must not differ.
            offer.copies_address.clear();
            offer.withheld = None;
        }
        check_offer(&agent.node, &offer)?;
        match self.nodes.get(&agent.node) {
            None => self.add_node(agent, offer),
            Some(known) if known.incarnation == agent.incarnation => {
                Ok(self.come_back(&agent, offer))
            }
            Some(known) if known.retired.contains(&agent.incarnation) => {
                Err(replaced(agent, known.incarnation))
            }
            Some(known) => {
                let (old, retired) = (known.incarnation, known.retired.clone());
                Ok(self.replace_agent(agent, offer, old, retired))
            }
        }
    }

    fn add_node(&mut self, agent: AgentRef, offer: NodeOffer) -> Answer {
        let nodes = self.nodes.len();
        if nodes >= MAX_NODES && !self.forget_a_lost_node() {
            let node = agent.node;
            return Err(Refusal::TooManyNodes { node, nodes });
        }
        let AgentRef { node, incarnation } = agent;
        let retired = BTreeSet::new();
        let known = alive(incarnation, offer, retired, None);
        self.nodes.insert(node, known);
        Ok(Outcome::Done)
    }

    /// The first one by id that has no workers; says whether there was one.
    fn forget_a_lost_node(&mut self) -> bool {
        let is_left = |id: &NodeId| self.jobs.holders_on(id).next().is_none();
        let found = self
            .nodes
            .iter()
            .find(|(id, node)| !node.is_alive() && is_left(id))
            .map(|(id, _)| id.clone());
        found.is_some_and(|id| self.nodes.remove(&id))
    }

    /// The same life again: its workers live on.
    fn come_back(&mut self, agent: &AgentRef, offer: NodeOffer) -> Outcome {
        let known = self.nodes.get(&agent.node);
        if known.is_some_and(|known| known.is_alive() && known.offer == offer) {
            return Outcome::Unchanged;
        }
        if let Some(known) = self.nodes.get_mut(&agent.node) {
            known.state = NodeState::Alive;
            known.is_revoked = false;
            known.offer = offer;
        }
        Outcome::Done
    }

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
        self.end_workers_of(&node, old, incarnation);
        if self.version >= ClusterVersion::PORTABLE {
            // It may be another machine or release under the same name.
            self.retry_other_kinds(Some(&node));
        }
        let known = self.nodes.get(&node);
        let drained = known.and_then(|known| known.drained.clone());
        self.nodes
            .insert(node, alive(incarnation, offer, retired, drained));
        Outcome::Done
    }

    /// Workers die with their agent, so a new life of the agent proves that the old one's workers are gone.
    fn end_workers_of(&mut self, node: &NodeId, old: AgentIncarnation, new: AgentIncarnation) {
        let holders = self.jobs.holders_on(node);
        let workers: Vec<WorkerRef> = holders.map(|(_, worker)| worker.clone()).collect();
        for worker in workers {
            let how =
                format!("ended with its agent: agent incarnation {old} was replaced by {new}");
            self.bury(&worker, how);
        }
    }

    /// Ends a worker of which no agent will report the end.
    pub(super) fn bury(&mut self, worker: &WorkerRef, how: String) {
        let known = self.current_worker(worker).ok();
        let obituary = Obituary {
            pid: known.map_or(0, |(_, assigned)| assigned.pid()),
            how,
            clean: false,
            last_lines: Vec::new(),
            log_path: known.map_or_else(String::new, |(_, known)| known.log_path().to_owned()),
            cause: (self.version >= ClusterVersion::PORTABLE).then_some(ExitCause::Killed),
        };
        if known.is_some_and(|(_, assigned)| assigned.is_live()) {
            self.count_death(worker, ExitCause::Killed, &obituary.how);
        }
        self.note_order(worker);
        self.jobs.end_worker(worker, obituary);
    }

    pub(super) fn node_lost(&mut self, agent: &AgentRef, reason: String) -> Answer {
        if !self.current_agent(agent)?.is_alive() {
            return Ok(Outcome::Unchanged);
        }
        let reason = cut_reason(reason);
        if let Some(node) = self.nodes.get_mut(&agent.node) {
            node.state = NodeState::Lost { reason };
        }
        Ok(Outcome::Done)
    }

    /// An agent that uses the cluster key has no certificate to lose, and stays connected.
    pub(super) fn mark_revoked(&mut self, id: &NodeId) {
        if self.version >= ClusterVersion::DURABLE
            && let Some(node) = self.nodes.get_mut(id)
            && node.offer.has_certificate
        {
            let reason = "an admin revoked its certificate".to_owned();
            node.state = NodeState::Lost { reason };
            node.is_revoked = true;
        }
    }

    pub(super) fn agent_leaves(&mut self, agent: &AgentRef, reason: String) -> Answer {
        if self.current_agent(agent)?.leaving.is_some() {
            return Ok(Outcome::Unchanged);
        }
        if let Some(node) = self.nodes.get_mut(&agent.node) {
            node.leaving = Some(cut_reason(reason));
        }
        Ok(Outcome::Done)
    }

    pub(super) fn drain_node(&mut self, id: NodeId, reason: Option<String>) -> Answer {
        let Some(known) = self.nodes.get(&id) else {
            return Err(Refusal::UnknownNode { node: id });
        };
        let reason = reason.map(cut_reason);
        if known.drained == reason {
            return Ok(Outcome::Unchanged);
        }
        if let Some(node) = self.nodes.get_mut(&id) {
            node.drained = reason;
        }
        Ok(Outcome::Done)
    }

    fn check_removable(&self, id: &NodeId) -> Result<(), Refusal> {
        let (node, workers) = (id.clone(), self.working_on(id).count());
        match self.nodes.get(id) {
            None => Err(Refusal::UnknownNode { node }),
            Some(known) if known.is_alive() => Err(Refusal::NodeIsHeard { node }),
            Some(_) if workers > 0 => Err(Refusal::NodeHasWorkers { node, workers }),
            Some(_) => Ok(()),
        }
    }

    /// Whether a node can be forgotten without a loss.
    ///
    /// # Errors
    /// If it has the only copy of a checkpoint.
    pub fn check_last_copies(&self, node: &NodeId) -> Result<(), Refusal> {
        let mut copies = CheckpointList::default();
        let is_elsewhere = |holder: &Holder| holder.node != *node && holder.manifest_written;
        for job in self.jobs_from(0) {
            for kept in job.checkpoints.iter().filter(|kept| kept.manifest_written) {
                if kept.holder(node).is_some() && !kept.holders.iter().any(is_elsewhere) {
                    copies.push(&job.id, kept);
                }
            }
        }
        let node = node.clone();
        match copies.is_empty() {
            true => Ok(()),
            false => Err(Refusal::NodeHasLastCopies { node, copies }),
        }
    }

    pub(super) fn forget_node(&mut self, NodeRemoval { node, force }: NodeRemoval) -> Answer {
        self.check_removable(&node)?;
        if !force {
            self.check_last_copies(&node)?;
        }
        let mut held = Vec::new();
        for job in self.jobs_from(0) {
            // Backwards, so that the indexes stay valid while checkpoints are removed.
            let checkpoints = job.checkpoints.iter().enumerate().rev();
            let there = checkpoints.filter(|(_, kept)| kept.holder(&node).is_some());
            held.extend(there.map(|(index, _)| (job.id.clone(), index)));
        }
        for (job, index) in held {
            self.changed_job(&job)?
                .lose_copy(index, &node, "the node was forgotten");
        }
        self.remove_node(node)
    }

    pub(super) fn remove_node(&mut self, id: NodeId) -> Answer {
        self.check_removable(&id)?;
        let holders = self.jobs.holders_on(&id);
        let holders: Vec<WorkerRef> = holders.map(|(_, worker)| worker.clone()).collect();
        for worker in holders {
            self.bury(
                &worker,
                "gone with its machine, which was removed".to_owned(),
            );
        }
        // One that is over may be resumed, and would wait for the machine.
        let kept = self.jobs_from(0).filter(|job| job.has_files_on(&id));
        let kept: Vec<JobId> = kept.map(|job| job.id.clone()).collect();
        for job in kept {
            self.changed_job(&job)?.forget_files_on(&id);
        }
        self.nodes.remove(&id);
        Ok(Outcome::Done)
    }

    /// The machine of an agent that speaks for it now.
    pub(super) fn current_agent(&self, agent: &AgentRef) -> Result<&Node, Refusal> {
        let Some(node) = self.nodes.get(&agent.node) else {
            let node = agent.node.clone();
            return Err(Refusal::UnknownNode { node });
        };
        if node.incarnation != agent.incarnation {
            return Err(replaced(agent.clone(), node.incarnation));
        }
        Ok(node)
    }
}

fn alive(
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
    }
}

fn replaced(agent: AgentRef, current: AgentIncarnation) -> Refusal {
    Refusal::AgentReplaced {
        node: agent.node,
        given: agent.incarnation,
        current,
    }
}

fn check_offer(node: &NodeId, offer: &NodeOffer) -> Result<(), Refusal> {
    let slots = offer.slots;
    if slots == 0 || slots > MAX_SLOTS {
        return Err(Refusal::SlotsOutOfRange {
            node: node.clone(),
            slots,
            most: MAX_SLOTS,
        });
    }
    let labels = offer.labels.len();
    if labels > MAX_LABELS {
        let node = node.clone();
        return Err(Refusal::TooManyLabels { node, labels });
    }
    for (key, value) in &offer.labels {
        Text::LabelKey.check(key)?;
        Text::LabelValue.check(value)?;
    }
    Text::Address.check(&offer.advertised_host)?;
    if !offer.copies_address.is_empty() {
        Text::Address.check(&offer.copies_address)?;
    }
    Text::Build.check(&offer.build)
}
