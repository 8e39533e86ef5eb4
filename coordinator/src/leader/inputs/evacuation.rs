//! Copies data off a drained node before its disk goes away. The regular repair of inputs
//! (networks, starting weights and data) covers only open jobs. This module covers the rest: the
//! inputs of ended jobs, and each job's *files*, which are its loss files and its script's output
//! files.
//!
//! An *evacuation* begins with the drain. A job's files are copied once its last worker on the node
//! has exited, so that they no longer change. The evacuation starts over with each drain, each new
//! leader, and each new session of a node that it relies on. Starting over is cheap, because agents
//! skip the files that they already have.
//!
//! **Invariant:** while the node's agent can serve its files, a copy counts only if it was made or
//! checked in this evacuation. Otherwise, the copies recorded in the replicated state count.

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::ids::{JobId, NodeId};
use convoy_common::inputs::{Digest, RepairSubject};
use convoy_common::limits::MAX_REPORTED_INPUTS;
use convoy_state_machine::Cluster;
use convoy_state_machine::job::{FileCopy, Job};
use convoy_state_machine::node::Node;
use convoy_state_machine::time::MonotonicTime;

use super::files_at_risk::FilesAtRisk;
use super::repair::{REPORT_TIMEOUT_MS, Repairs};
use super::{Inputs, Round};
use crate::leader::sessions::Sessions;

/// A round orders or awaits at most this many copies for a node.
const MAX_PENDING_COPIES: usize = 16;
/// A copy of this cost takes about a second, so interrupting it gains nothing.
const SMALL_COPY_BYTES: u64 = 64 << 20;

/// What must be copied from one node.
#[derive(Debug)]
pub(super) struct Evacuation {
    since: MonotonicTime,
    /// The inputs that the node has or may have, each with the jobs that pin it.
    inputs: BTreeMap<Digest, Vec<JobId>>,
    /// The jobs whose files are still to be copied.
    jobs: BTreeSet<JobId>,
    /// The reported cost of copying a job's files, if it is above [`SMALL_COPY_BYTES`].
    costs: BTreeMap<JobId, u64>,
    /// The nodes that have received files.
    holders: BTreeSet<NodeId>,
    /// What can't be copied. `None` until a round has checked the copies, and while some are still
    /// being made.
    pub(super) at_risk: Option<FilesAtRisk>,
}

impl Evacuation {
    pub(super) fn record_cost(&mut self, job: &JobId, bytes: u64) {
        if bytes > SMALL_COPY_BYTES {
            self.costs.insert(job.clone(), bytes);
        } else {
            self.costs.remove(job);
        }
    }

    /// The cost of copying a job's files. It is 0 if they are small, or not listed yet.
    pub(super) fn cost(&self, subject: &RepairSubject) -> u64 {
        let RepairSubject::JobFiles { job, .. } = subject else {
            return 0;
        };
        self.costs.get(job).copied().unwrap_or(0)
    }

    /// Adds `subject` to `at_risk` if losing it matters, and returns whether it does. It doesn't
    /// for downloads and file lists (which can be made again), for shared folders, and for jobs
    /// that were removed together with their models.
    fn record_risk(
        &self,
        subject: &RepairSubject,
        cluster: &Cluster,
        at_risk: &mut FilesAtRisk,
    ) -> bool {
        match subject {
            RepairSubject::Input(id) => {
                let is_upload = |job: &&Job| job.spec.uploads().values().any(|other| other == id);
                let jobs = Vec::from_iter(self.jobs_with_input(id, cluster).filter(is_upload));
                at_risk
                    .uploads
                    .extend(jobs.iter().map(|job| job.id.clone()));
                !jobs.is_empty()
            }
            RepairSubject::JobFiles { job, .. } => {
                let is_kept = |job: &&Job| job.removed.as_ref().is_none_or(|job| job.keeps_models);
                let job = cluster.job(job).filter(is_kept);
                let job = job.filter(|job| !job.has_shared_folder());
                at_risk.files.extend(job.map(|job| job.id.clone()));
                job.is_some()
            }
        }
    }

    /// The jobs that still need the input. Removed jobs don't, because removal deletes their
    /// inputs.
    fn jobs_with_input<'a>(
        &'a self,
        id: &Digest,
        cluster: &'a Cluster,
    ) -> impl Iterator<Item = &'a Job> + use<'a> {
        let ids = self.inputs.get(id).into_iter().flatten();
        let jobs = ids.filter_map(|id| cluster.job(id));
        jobs.filter(|job| job.removed.is_none())
    }
}

impl Inputs {
    /// Whether a drained node must still wait, either for copies or for the leader to check which
    /// copies are needed.
    pub(in crate::leader) fn is_evacuating(&self, node: &NodeId) -> bool {
        let evacuation = self.evacuations.get(node);
        evacuation.is_none_or(|evacuation| evacuation.at_risk.is_none())
    }

    /// Describes the uploads and files of which this lost node may have the only copy. Scans all
    /// jobs.
    pub(in crate::leader) fn last_copies(
        &self,
        node: &NodeId,
        cluster: &Cluster,
        sessions: &Sessions,
        now: MonotonicTime,
    ) -> Option<String> {
        let round = Round {
            cluster,
            sessions,
            now,
        };
        let evacuation = self.begin_evacuation(node, round);
        let mut at_risk = FilesAtRisk::default();
        for subject in self.missing_copies(node, &evacuation, round) {
            evacuation.record_risk(&subject, cluster, &mut at_risk);
        }
        at_risk.describe()
    }

    /// Call when a node's session, store or drain has changed.
    pub(super) fn restart_evacuations(&mut self, node: &NodeId) {
        self.second_copies.check_all_jobs();
        // Drop the node's own evacuation and those that copied files to it; the next round begins
        // them again. The others only have to check their copies again.
        self.evacuations.remove(node);
        self.evacuations
            .retain(|_, evacuation| !evacuation.holders.contains(node));
        for evacuation in self.evacuations.values_mut() {
            evacuation.at_risk = None;
        }
    }

    /// Call when failed copies are to be tried again.
    pub(super) fn retry_evacuations(&mut self) {
        for evacuation in self.evacuations.values_mut() {
            let has_failed = |at_risk: &mut FilesAtRisk| !at_risk.obstacle.is_empty();
            evacuation.at_risk.take_if(has_failed);
        }
    }

    /// Begins and ends evacuations, as nodes are drained and return to service.
    pub(super) fn update_evacuations(&mut self, round: Round<'_>) {
        let mut previous = std::mem::take(&mut self.evacuations);
        for (id, node) in round.cluster.nodes() {
            if node.needs_evacuation() {
                let evacuation = previous.remove(id);
                let evacuation = evacuation.unwrap_or_else(|| self.begin_evacuation(id, round));
                self.evacuations.insert(id.clone(), evacuation);
            }
        }
    }

    /// Lists the inputs and the jobs' files that may have to be copied off `node`.
    fn begin_evacuation(&self, node: &NodeId, Round { cluster, now, .. }: Round<'_>) -> Evacuation {
        let store = self.stores.get(node).map(|store| &store.report.held);
        let held = store.or(self.last_held.get(node));
        // A report that reaches the limit may be truncated, so it doesn't show all that the node
        // holds.
        let is_known = held.is_some_and(|held| held.len() < MAX_REPORTED_INPUTS);
        let needs_evacuation = cluster.node(node).is_some_and(Node::needs_evacuation);
        let mut inputs = BTreeMap::<Digest, Vec<JobId>>::new();
        // A worker that is still starting may yet write files.
        let mut jobs = BTreeSet::from_iter(busy_jobs(node, cluster).into_iter().cloned());
        for job in cluster.jobs() {
            // If the job's list of nodes is incomplete, ask this node anyway. If it has no files of
            // the job, its agent reports that.
            let must_ask = self.has_store(node) && job.has_unrecorded_nodes();
            let has_files = must_ask || job.may_have_files_on(node);
            if has_files {
                jobs.insert(job.id.clone());
            }
            // If the node's contents are unknown, assume that it holds each of the job's inputs.
            // The exception is an ended job that an earlier leader already evacuated from this
            // node: if its input is missing now, the new holder has evicted it.
            let was_copied = || !has_files || job.are_files_copied_from(node, cluster);
            let was_evacuated = needs_evacuation && job.phase.is_over() && was_copied();
            let may_hold = !is_known && !was_evacuated;
            // An ephemeral node has little time, so copy only what users uploaded, and not what can
            // be downloaded or listed again.
            let pins = if cluster.is_ephemeral_node(node) {
                job.spec.uploads().clone()
            } else {
                job.pins()
            };
            for id in pins.into_values() {
                if may_hold || held.is_some_and(|held| held.contains(&id)) {
                    inputs.entry(id).or_default().push(job.id.clone());
                }
            }
        }
        Evacuation {
            since: now,
            inputs,
            jobs,
            costs: BTreeMap::new(),
            holders: BTreeSet::new(),
            at_risk: None,
        }
    }

    /// What `evacuation` can copy now. A spot machine may be gone before all is copied, so the
    /// order matters. Cheap copies come first, and among them those of open jobs, which need their
    /// files to continue. Inputs come last, since users still have their uploads.
    pub(super) fn missing_copies<'a>(
        &'a self,
        node: &'a NodeId,
        evacuation: &'a Evacuation,
        round: Round<'a>,
    ) -> impl Iterator<Item = RepairSubject> {
        let cluster = round.cluster;
        let inputs = evacuation.inputs.keys().filter(move |id| {
            !self.has_staying_holder(id, round)
                && evacuation.jobs_with_input(id, cluster).next().is_some()
        });
        // An agent that can serve its files has them checked again. Otherwise a copy that the state
        // records is enough.
        let can_check = self.has_store(node);
        let jobs = evacuation.jobs.iter().filter_map(|id| cluster.job(id));
        let jobs = jobs.filter(move |job| can_check || !job.are_files_copied_from(node, cluster));
        let busy = busy_jobs(node, cluster);
        let jobs = jobs.filter(move |job| !busy.contains(&job.id));
        let open = jobs.clone().filter(|job| !job.phase.is_over());
        let ended = jobs.filter(|job| job.phase.is_over());
        let files = open.chain(ended).map(|job| RepairSubject::JobFiles {
            job: job.id.clone(),
            node: node.clone(),
        });
        let mut files = Vec::from_iter(files);
        files.sort_by_key(|subject| evacuation.cost(subject));
        let inputs = inputs.copied().map(RepairSubject::Input);
        files.into_iter().chain(inputs)
    }

    /// Whether an evacuation still needs the running copy of `subject`.
    pub(super) fn evacuates(&self, subject: &RepairSubject, round: Round<'_>) -> bool {
        match subject {
            RepairSubject::Input(id) => {
                let mut evacuations = self.evacuations.values();
                evacuations.any(|evacuation| evacuation.inputs.contains_key(id))
                    && !self.has_staying_holder(id, round)
            }
            RepairSubject::JobFiles { job, node } => {
                let evacuation = self.evacuations.get(node);
                evacuation.is_some_and(|evacuation| evacuation.jobs.contains(job))
                    && round.cluster.job(job).is_some()
                    && self.has_store(node)
            }
        }
    }

    /// The inputs that evacuations have put on `node`. The node must not evict them to make room
    /// for the next input.
    pub(super) fn evacuated_inputs(&self, node: &NodeId) -> impl Iterator<Item = &Digest> {
        let evacuations = self.evacuations.values();
        let inputs = evacuations.flat_map(|evacuation| evacuation.inputs.keys());
        inputs.filter(move |id| self.holders_of(id).any(|holder| holder == node))
    }

    /// Orders the missing copies, and finds out what can't be copied.
    pub(super) fn plan_evacuations(&mut self, round: Round<'_>) {
        self.assign_evacuations(round);
        if self.interrupt_costly_copy(round) {
            self.assign_evacuations(round);
        }
    }

    fn assign_evacuations(&mut self, round: Round<'_>) {
        let max_cost = self.lowest_waiting_cost(round).unwrap_or(u64::MAX);
        // Both fields are moved out and put back, because `plan_evacuation` borrows all of `self`.
        let mut repairs = std::mem::take(&mut self.repairs);
        let mut evacuations = std::mem::take(&mut self.evacuations);
        for (node, evacuation) in &mut evacuations {
            evacuation.at_risk =
                self.plan_evacuation(node, evacuation, max_cost, &mut repairs, round);
        }
        self.evacuations = evacuations;
        self.repairs = repairs;
    }

    /// Orders the node's missing copies. Returns what can't be copied, or `None` while the node has
    /// workers, or copies or agents' reports are still pending.
    fn plan_evacuation(
        &self,
        node: &NodeId,
        evacuation: &Evacuation,
        max_cost: u64,
        repairs: &mut Repairs,
        round: Round<'_>,
    ) -> Option<FilesAtRisk> {
        let mut at_risk = FilesAtRisk::default();
        let mut pending = 0;
        for subject in self.missing_copies(node, evacuation, round) {
            // `obstacle` says why no copy can be made. It is `None` if the copy is under way or can
            // be made later.
            let obstacle = match &subject {
                RepairSubject::JobFiles { job, .. } => {
                    let job = round.cluster.job(job)?;
                    let may_begin = evacuation.cost(&subject) <= max_cost;
                    let obstacle = self.assign_files(repairs, job, node, may_begin, round);
                    // Nothing further down may take the receiver that this copy waits for.
                    if !may_begin && obstacle.is_none() && !repairs.planner.is_running(&subject) {
                        return None;
                    }
                    obstacle
                }
                RepairSubject::Input(id) if self.holders.contains_key(id) => {
                    self.assign(repairs, &subject, round)
                }
                // No connected node reports having the input, so there is nothing to copy from.
                RepairSubject::Input(_) => Some(self.why_unavailable(node, round).to_owned()),
            };
            match obstacle {
                None if pending + 1 == MAX_PENDING_COPIES => return None,
                None => pending += 1,
                Some(obstacle) => {
                    if evacuation.record_risk(&subject, round.cluster, &mut at_risk) {
                        at_risk.obstacle = obstacle;
                    }
                }
            }
        }
        let is_complete = pending == 0
            && !round.cluster.has_workers_on(node)
            && !self.awaits_reports(evacuation, round);
        is_complete.then_some(at_risk)
    }

    /// Whether some agent may be about to report its store, as after a change of leader.
    fn awaits_reports(&self, evacuation: &Evacuation, round: Round<'_>) -> bool {
        let mut nodes = round.cluster.nodes();
        round.now.ms_since(evacuation.since) < REPORT_TIMEOUT_MS
            && round.cluster.job_count() > 0
            && nodes.any(|(id, node)| node.is_alive() && !self.has_store(id))
    }

    /// Call when the record of a copy is committed.
    pub(in crate::leader) fn on_files_copied(
        &mut self,
        job: &JobId,
        copy: &FileCopy,
        cluster: &Cluster,
    ) {
        self.end_files_order(job, &copy.source);
        if let Some(holder) = &copy.holder {
            self.repairs.planner.clear_streak(holder);
            // The holder began to drain, or was lost, before the record was committed.
            if !cluster.node(holder).is_some_and(Node::is_in_service) {
                return self.restart_evacuations(holder);
            }
        }
        if let Some(evacuation) = self.evacuations.get_mut(&copy.source) {
            evacuation.jobs.remove(job);
            evacuation.holders.extend(copy.holder.clone());
        }
    }

    fn has_staying_holder(&self, id: &Digest, round: Round<'_>) -> bool {
        let mut holders = self.holders_of(id);
        holders.any(|holder| self.is_staying(holder, round.cluster, round.sessions))
    }
}

/// The jobs that may still write files on `node`.
pub(super) fn busy_jobs<'a>(node: &'a NodeId, cluster: &'a Cluster) -> BTreeSet<&'a JobId> {
    // The evicted workers of a lost node keep their slots, but don't count.
    if !cluster.has_workers_on(node) {
        return BTreeSet::new();
    }
    let holders = cluster.holders_on(node);
    holders.map(|(_, worker)| &worker.job).collect()
}
