//! What missing copies mean: warnings about jobs and nodes, and whether a node's disk can go.

use convoy_common::ids::NodeId;
use convoy_state_machine::backups::{COPIES, Shortfall, shortfalls};
use convoy_state_machine::job::Job;
use convoy_state_machine::lost_copies::{CheckpointList, MAX_COUNTED_CHECKPOINTS};
use convoy_state_machine::node::Node;

use crate::command_log::Log;
use crate::leader::Leader;

impl<L: Log> Leader<L> {
    /// Names no step, so that it stays the same while the job trains.
    pub(in crate::leader) fn job_copy_warning(&self, job: &Job) -> Option<String> {
        let lacking = shortfalls(&self.cluster, job);
        let at_risk = lacking.iter().filter(|one| self.is_at_risk(job, one));
        let worst = at_risk.min_by_key(|one| (one.copies, !one.checkpoint.key.last))?;
        let subject = if worst.checkpoint.key.last {
            "the final model"
        } else {
            "a checkpoint"
        };
        let copies = match worst.holders().next() {
            Some(holder) => format!("has only one copy, on node {}", holder.node),
            None => {
                let nodes = worst.checkpoint.holders.iter().map(|one| one.node.as_str());
                let nodes = Vec::from_iter(nodes).join(", ");
                format!("is only on lost or draining nodes ({nodes})")
            }
        };
        let obstacle = self.obstacle(job, worst);
        let outlook = obstacle.as_deref().unwrap_or("another copy is being made");
        Some(format!("{subject} {copies}: {outlook}"))
    }

    pub(in crate::leader) fn node_copy_warning(&self, node: &NodeId) -> Option<String> {
        let (mut only_here, mut once_elsewhere) =
            (CheckpointList::default(), CheckpointList::default());
        let at_risk = self
            .shortfalls_on(node)
            .filter(|(job, one)| self.is_at_risk(job, one));
        for (job, one) in at_risk.take(MAX_COUNTED_CHECKPOINTS) {
            match one.holders().any(|holder| holder.node != *node) {
                true => once_elsewhere.push(&job.id, one.checkpoint),
                false => only_here.push(&job.id, one.checkpoint),
            }
        }
        match (only_here.is_empty(), once_elsewhere.is_empty()) {
            (false, _) => Some(format!("no other available node has {only_here}")),
            (true, false) => Some(format!("only one other node has {once_elsewhere}")),
            (true, true) => None,
        }
    }

    /// What has to happen before it is known whether the disk of a draining node can go.
    pub(in crate::leader) fn drain_waits_for(&self, node: &NodeId) -> Option<String> {
        if !self.leadership.leads() {
            return Some("only the leader knows whether its files are copied".to_owned());
        }
        let mut pending = CheckpointList::default();
        for (job, one) in self.shortfalls_on(node) {
            if self.obstacle(job, &one).is_none() {
                pending.push(&job.id, one.checkpoint);
            }
        }
        if !pending.is_empty() {
            return Some(format!("waits for copies of {pending}"));
        }
        let inputs = self
            .inputs
            .needs(node)
            .then(|| "waits for copies of its inputs".to_owned());
        inputs.or_else(|| self.pending_verification(node))
    }

    /// What is on no node that stays, and can't be copied to one.
    pub(in crate::leader) fn would_lose(&self, node: &NodeId) -> Option<String> {
        // A node of an allocation leaves when its time is up, and its files stay where they are.
        if self.is_run {
            return None;
        }
        let (mut last_copies, mut reason) = (CheckpointList::default(), None);
        for (job, one) in self.shortfalls_on(node).filter(|(_, one)| one.copies == 0) {
            if let Some(obstacle) = self.obstacle(job, &one) {
                last_copies.push(&job.id, one.checkpoint);
                reason = Some(obstacle);
            }
        }
        let checkpoints =
            reason.map(|reason| format!("{last_copies} would be lost with its disk: {reason}"));
        let all = checkpoints
            .into_iter()
            .chain(self.inputs.would_lose(node, &self.cluster));
        all.reduce(|checkpoints, inputs| format!("{checkpoints}; {inputs}"))
    }

    /// Whether an agent that was told to stop may do so. Its time is limited, so one copy elsewhere
    /// is enough.
    pub(in crate::leader) fn may_go(&self, node: &NodeId) -> bool {
        let is_source = self
            .copies
            .planner
            .orders()
            .any(|(_, asked)| asked.from.contains(node));
        let can_be_saved = |(job, one): (&Job, Shortfall<'_>)| {
            // A usable node is worth another try.
            let is_usable = |node| self.cluster.node(node).is_some_and(Node::accepts_workers);
            let has_target = one.candidates().any(|(node, _)| is_usable(node))
                || self.obstacle(job, &one).is_none();
            one.copies == 0 && one.sources().next().is_some() && has_target
        };
        // Until its departure is committed, its own copies would count as safe.
        let still_counts = self.cluster.node(node).is_some_and(Node::is_in_service);
        !still_counts
            && !self.cluster.has_workers_on(node)
            && !self.inputs.needs(node)
            && !is_source
            && !self.shortfalls_on(node).any(can_be_saved)
            && self.pending_verification(node).is_none()
    }

    fn pending_verification(&self, node: &NodeId) -> Option<String> {
        let inventory = &self.copies.inventory;
        let unverified = inventory.partners(node).into_iter().find(|other| {
            self.verifies_copies()
                && self.cluster.node(other).is_some_and(Node::is_in_service)
                && (!inventory.is_verified(other, &self.sessions)
                    || self.proposals.has_copy_loss(other))
        })?;
        Some(format!("waits for node {unverified} to verify its copies"))
    }

    fn shortfalls_on(&self, node: &NodeId) -> impl Iterator<Item = (&Job, Shortfall<'_>)> {
        let numbers = self
            .copies
            .inventory
            .jobs_on(node)
            .intersection(&self.copies.backlog);
        let jobs = numbers.filter_map(|number| self.cluster.job_by_number(*number));
        jobs.flat_map(|job| {
            shortfalls(&self.cluster, job)
                .into_iter()
                .map(move |one| (job, one))
        })
        .filter(move |(_, one)| one.checkpoint.holder(node).is_some())
    }

    /// The first copy of a training job's checkpoint is routine, as long as it can be made.
    fn is_at_risk(&self, job: &Job, one: &Shortfall<'_>) -> bool {
        let is_routine = || {
            let mut lost = job.lost_copies.iter().map(|lost| lost.checkpoint.id());
            let is_new = one.copies == one.checkpoint.holders.len()
                && !lost.any(|id| id == one.checkpoint.id());
            is_new && !job.busy_nodes().is_empty() && self.obstacle(job, one).is_none()
        };
        !self.is_run && one.copies < COPIES && !is_routine()
    }

    fn obstacle(&self, job: &Job, one: &Shortfall<'_>) -> Option<String> {
        if one.sources().next().is_none() {
            return Some("no node with a whole copy can be reached".to_owned());
        }
        let subject = (job.id.clone(), one.checkpoint.key.step);
        self.copies.planner.obstacle(&subject, one.candidates())
    }
}
