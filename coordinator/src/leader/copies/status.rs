//! Derives status from missing checkpoint copies: warnings for jobs and nodes, and whether a
//! draining node can be removed without losing data. A *shortfall* is a checkpoint that has fewer
//! copies than it should.

use convoy_common::bucket::UploadProblem;
use convoy_common::ids::{NodeId, StepIndex};
use convoy_state_machine::backups::{COPIES, Shortfall, shortfalls};
use convoy_state_machine::job::Job;
use convoy_state_machine::lost_copies::{CheckpointList, MAX_COUNTED_CHECKPOINTS};
use convoy_state_machine::node::Node;

use crate::command_log::Log;
use crate::leader::Leader;

impl<L: Log> Leader<L> {
    pub(in crate::leader) fn newest_uploaded(&self, job: &Job) -> Option<StepIndex> {
        self.copies.uploads.newest_uploaded(job)
    }

    pub(in crate::leader) fn upload_problem(&self, job: &Job) -> Option<UploadProblem> {
        let uploads = &self.copies.uploads;
        match uploads.problem(job) {
            Some(reason) => Some(UploadProblem::Failed(reason.to_owned())),
            None => Some(UploadProblem::Delayed(uploads.delay(job)?.to_owned())),
        }
    }

    /// Warns of failing or delayed uploads to the job's bucket, or else of failing downloads.
    pub(in crate::leader) fn bucket_warning(&self, job: &Job) -> Option<String> {
        if let Some(problem) = self.upload_problem(job) {
            return Some(problem.to_string());
        }
        let mut inherited = job
            .checkpoints
            .iter()
            .filter(|entry| entry.awaits_download());
        let planner = &self.copies.planner;
        let reason =
            inherited.find_map(|entry| planner.any_failure(&(job.id.clone(), entry.key.step)))?;
        Some(format!("a checkpoint can't be downloaded: {reason}"))
    }

    pub(in crate::leader) fn duplicate_run_warning(&self, job: &Job) -> Option<String> {
        let address = self.copies.uploads.duplicate_run(job)?;
        Some(format!(
            "another job is continuing the same training in {address}; cancel one of the two \
             jobs, unless you want both"
        ))
    }

    /// Warns of the job's checkpoint that is most at risk. The warning names no step, so that its
    /// text stays the same while the job trains.
    pub(in crate::leader) fn job_copy_warning(&self, job: &Job) -> Option<String> {
        let missing = shortfalls(&self.cluster, job);
        let at_risk = missing.iter().filter(|entry| self.is_at_risk(job, entry));
        // The one with the fewest copies; on a tie, the final model.
        let worst = at_risk.min_by_key(|entry| (entry.copies, !entry.checkpoint.key.last))?;
        let subject = if worst.checkpoint.key.last {
            "the final model"
        } else {
            "a checkpoint"
        };
        let copies = match worst.holders().next() {
            Some(holder) => format!("has only one copy, on node {}", holder.node),
            None => {
                let nodes = worst
                    .checkpoint
                    .holders
                    .iter()
                    .map(|entry| entry.node.as_str());
                let nodes = Vec::from_iter(nodes).join(", ");
                format!("is only on lost or draining nodes ({nodes})")
            }
        };
        let obstacle = self.obstacle(job, worst);
        let explanation = obstacle.as_deref().unwrap_or("another copy is being made");
        Some(format!("{subject} {copies}: {explanation}"))
    }

    /// Warns of the node's checkpoints that no other node has. If there are none, warns of those
    /// that only one other node has.
    pub(in crate::leader) fn node_copy_warning(&self, node: &NodeId) -> Option<String> {
        let (mut only_here, mut once_elsewhere) =
            (CheckpointList::default(), CheckpointList::default());
        let at_risk = self
            .shortfalls_on(node)
            .filter(|(job, shortfall)| self.is_at_risk(job, shortfall));
        for (job, shortfall) in at_risk.take(MAX_COUNTED_CHECKPOINTS) {
            if shortfall.holders().any(|holder| holder.node != *node) {
                once_elsewhere.push(&job.id, shortfall.checkpoint);
            } else {
                only_here.push(&job.id, shortfall.checkpoint);
            }
        }
        match (only_here.is_empty(), once_elsewhere.is_empty()) {
            (false, _) => Some(format!("no other available node has {only_here}")),
            (true, false) => Some(format!("only one other node has {once_elsewhere}")),
            (true, true) => None,
        }
    }

    /// Describes the copies or verifications that must complete before a draining node's disk can
    /// be lost safely, or returns `None` if there are none.
    pub(in crate::leader) fn drain_waits_for(&self, node: &NodeId) -> Option<String> {
        if !self.leadership.is_leader() {
            return Some(
                "the status of its file copies is only available from the leader".to_owned(),
            );
        }
        let mut pending = CheckpointList::default();
        // Wait only for the copies that can be made. `would_lose` reports the last copies that
        // can't.
        for (job, shortfall) in self.shortfalls_on(node) {
            if self.obstacle(job, &shortfall).is_none() {
                pending.push(&job.id, shortfall.checkpoint);
            }
        }
        if !pending.is_empty() {
            return Some(format!("waiting for copies of {pending}"));
        }
        if self.awaits_upload(node) {
            return Some("waiting for an upload to a bucket".to_owned());
        }
        if self.inputs.must_stay(node) {
            return Some("waiting for copies of its inputs".to_owned());
        }
        if self.awaits_evacuation(self.cluster.node(node)?, node) {
            return Some(
                "waiting for copies of its jobs' code, losses and output files".to_owned(),
            );
        }
        self.pending_verification(node)
    }

    /// Describes the uploaded inputs, loss files and output files of which `node` may have the only
    /// copy. Returns `None` unless the node is lost and its workers are evicted. Scans all jobs.
    pub(in crate::leader) fn last_files_on(&self, node: &NodeId) -> Option<String> {
        let is_gone = !self.cluster.node(node)?.is_alive() && !self.cluster.has_workers_on(node);
        if !is_gone || self.is_single_run || !self.leadership.is_leader() {
            return None;
        }
        let now = self.clock.now();
        self.inputs
            .last_copies(node, &self.cluster, &self.sessions, now)
    }

    /// Describes the checkpoints and files of `node` that no remaining node has or can receive.
    pub(in crate::leader) fn would_lose(&self, node: &NodeId) -> Option<String> {
        // In a `convoy run`, a node leaves when its allocated time is up, and its files stay on its
        // disk.
        if self.is_single_run {
            return None;
        }
        let (mut last_copies, mut reason) = (CheckpointList::default(), None);
        // `copies` doesn't count the copies on lost or draining nodes, so 0 means that no
        // remaining node has one.
        for (job, shortfall) in self
            .shortfalls_on(node)
            .filter(|(_, shortfall)| shortfall.copies == 0)
        {
            if let Some(obstacle) = self.obstacle(job, &shortfall) {
                last_copies.push(&job.id, shortfall.checkpoint);
                reason = Some(obstacle);
            }
        }
        let checkpoints = reason
            .map(|reason| format!("{last_copies} would be lost with the node's disk: {reason}"));
        let all = checkpoints.into_iter().chain(self.inputs.would_lose(node));
        all.reduce(|checkpoints, inputs| format!("{checkpoints}; {inputs}"))
    }

    /// Whether an agent that is shutting down may exit now. It has only limited time, so one copy
    /// of each checkpoint on another node is enough.
    pub(in crate::leader) fn may_leave(&self, node: &NodeId) -> bool {
        let is_source = self
            .copies
            .planner
            .orders()
            .any(|(_, order)| order.task.sources().contains(node));
        let has_last_copy_to_save = |(job, shortfall): (&Job, Shortfall<'_>)| {
            // Wait as long as some usable node could take the copy, even if it has failed before.
            let is_usable = |node| self.cluster.node(node).is_some_and(Node::accepts_workers);
            let has_target = shortfall.candidates().any(|(node, _)| is_usable(node))
                || self.obstacle(job, &shortfall).is_none();
            shortfall.copies == 0 && shortfall.sources().next().is_some() && has_target
        };
        // Until the node's departure is committed, its own copies would count as safe.
        let is_in_service = self.cluster.node(node).is_some_and(Node::is_in_service);
        // Only an ephemeral node's disk goes away with it, so only its agent must wait for its
        // jobs' files to be copied to other nodes (evacuated).
        let ephemeral = self.cluster.node(node).filter(|node| node.is_ephemeral());
        let is_evacuating = ephemeral.is_some_and(|record| self.awaits_evacuation(record, node));
        !is_in_service
            && !self.cluster.has_workers_on(node)
            && !self.inputs.must_stay(node)
            && !is_source
            && !self.awaits_upload(node)
            && !is_evacuating
            && !self.shortfalls_on(node).any(has_last_copy_to_save)
            && self.pending_verification(node).is_none()
    }

    fn awaits_evacuation(&self, node: &Node, id: &NodeId) -> bool {
        node.needs_evacuation() && !self.is_single_run && self.inputs.is_evacuating(id)
    }

    fn awaits_upload(&self, node: &NodeId) -> bool {
        let numbers = self.copies.inventory.jobs_on(node).iter();
        let mut jobs = numbers.filter_map(|number| self.cluster.job_by_number(*number));
        jobs.any(|job| self.copies.uploads.is_saving(job))
    }

    /// Names a node that shares jobs with `node` and whose copies can't be relied on yet.
    fn pending_verification(&self, node: &NodeId) -> Option<String> {
        let inventory = &self.copies.inventory;
        let unverified = inventory.partners(node).into_iter().find(|other| {
            !self.is_single_run
                && self.cluster.node(other).is_some_and(Node::is_in_service)
                && (!inventory.is_verified(other, &self.sessions)
                    || self.proposals.has_copy_loss(other))
        })?;
        Some(format!(
            "waiting for node {unverified} to verify its copies"
        ))
    }

    /// The shortfalls of the checkpoints that `node` has a copy of.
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
                .map(move |shortfall| (job, shortfall))
        })
        .filter(move |(_, shortfall)| {
            !shortfall.is_lost && shortfall.checkpoint.holder(node).is_some()
        })
    }

    /// Whether a shortfall deserves a warning. A training job's new checkpoint does not, as long as
    /// it can be copied, because every checkpoint starts out with too few copies.
    fn is_at_risk(&self, job: &Job, shortfall: &Shortfall<'_>) -> bool {
        let is_routine = || {
            let mut lost = job.lost_copies.iter().map(|lost| lost.checkpoint.id());
            // New means that it has never lost a copy, and all its holders still count.
            let is_new = shortfall.copies == shortfall.checkpoint.holders.len()
                && !lost.any(|id| id == shortfall.checkpoint.id());
            is_new && !job.busy_nodes().is_empty() && self.obstacle(job, shortfall).is_none()
        };
        let is_in_bucket = shortfall.is_lost || self.copies.uploads.is_safe(job);
        !self.is_single_run && shortfall.copies < COPIES && !is_routine() && !is_in_bucket
    }

    /// Why no further copy can be created, or `None` if one can.
    fn obstacle(&self, job: &Job, shortfall: &Shortfall<'_>) -> Option<String> {
        if shortfall.sources().next().is_none() {
            return Some("no node with a complete copy can be reached".to_owned());
        }
        let subject = (job.id.clone(), shortfall.checkpoint.key.step);
        self.copies
            .planner
            .obstacle(&subject, shortfall.candidates())
    }
}
