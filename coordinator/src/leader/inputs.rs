//! Tracks which nodes hold, pin and fetch each input (a job's network, starting weights or data).
//! One node per job, the *pinner*, *pins* the job's inputs: it lists and hashes their files, which
//! fixes their content. Nodes then *stage* them, that is, fetch a copy into their local input
//! store. The bytes never pass through the coordinator.
//!
//! Only the pins are in the replicated state. Agents report what they hold again in every session.

mod copy_order;
mod evacuation;
mod files_at_risk;
mod job_files;
mod orders;
mod repair;
mod second_copies;

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::ids::{JobId, NodeId};
use convoy_common::inputs::{
    Digest, InputKind, InputOrders, InputReport, InputSource, StagingStatus, StagingView,
};
use convoy_state_machine::job::Job;
use convoy_state_machine::time::MonotonicTime;
use convoy_state_machine::{Cluster, Command};

use super::Leader;
use super::proposals::Waiter;
use super::sessions::{SessionId, Sessions};
use crate::command_log::Log;
use evacuation::Evacuation;
use repair::{Departure, Repairs, UnreportedNodes};
use second_copies::SecondCopies;

/// The leader's volatile state about inputs.
#[derive(Debug, Default)]
pub(super) struct Inputs {
    /// The nodes whose agents have reported an input store in their current session.
    stores: BTreeMap<NodeId, Store>,
    /// An index of `stores`: the nodes that hold each input.
    holders: BTreeMap<Digest, BTreeSet<NodeId>>,
    /// The orders last sent to each node, or `None` if none were sent yet. A node whose orders were
    /// empty has no entry.
    sent_orders: BTreeMap<NodeId, Option<InputOrders>>,
    /// When each node last made progress staging or loading a job. The key `None` is for the job's
    /// pinner.
    last_progress: BTreeMap<JobId, BTreeMap<Option<NodeId>, MonotonicTime>>,
    /// The kinds of input that each job uses. Cached, because they come from parsing its spec.
    used_kinds: BTreeMap<JobId, Vec<InputKind>>,
    repairs: Repairs,
    unreported: UnreportedNodes,
    departures: BTreeMap<NodeId, Departure>,
    /// The nodes whose disks are about to go away.
    evacuations: BTreeMap<NodeId, Evacuation>,
    second_copies: SecondCopies,
    /// For each disconnected node, the inputs that it held when its last session ended.
    last_held: BTreeMap<NodeId, BTreeSet<Digest>>,
}

/// Read-only access to the rest of the leader's state, for one round of planning.
#[derive(Clone, Copy)]
struct Round<'a> {
    cluster: &'a Cluster,
    sessions: &'a Sessions,
    now: MonotonicTime,
}

/// An agent's latest report about its input store, and the session in which it arrived.
#[derive(Debug)]
struct Store {
    session: SessionId,
    report: InputReport,
}

impl Inputs {
    /// Whether the node's agent has an input store.
    pub(super) fn has_store(&self, node: &NodeId) -> bool {
        self.stores.contains_key(node)
    }

    pub(super) fn holders(&self) -> &BTreeMap<Digest, BTreeSet<NodeId>> {
        &self.holders
    }

    /// Whether a leaving node must wait before it goes. It must if another node is about to fetch
    /// an input of which it has the last copy, or if it may have such a copy and some nodes have
    /// yet to report what they hold.
    pub(super) fn must_stay(&self, node: &NodeId) -> bool {
        let Some(store) = self.stores.get(node) else {
            return self.unreported.is_awaited;
        };
        let departure = self.departures.get(node);
        let is_confirmed = departure.is_some_and(|departure| departure.is_confirmed);
        let awaits_reports = self.unreported.is_awaited || !is_confirmed;
        self.repairs.needs(node) || (awaits_reports && !store.report.held.is_empty())
    }

    /// Call after applying a command about `node`. `has_changed` is false if the command was a
    /// repeat that changed nothing.
    pub(super) fn on_node_command(&mut self, node: &NodeId, has_changed: bool) {
        self.repairs.planner.clear_failures();
        self.retry_evacuations();
        if has_changed {
            self.restart_evacuations(node);
        }
    }

    /// Records progress in staging or loading `job` on `node`, or in pinning it if `node` is
    /// `None`.
    pub(super) fn record_progress(
        &mut self,
        job: &JobId,
        node: Option<&NodeId>,
        now: MonotonicTime,
    ) {
        let last_progress = self.last_progress.entry(job.clone()).or_default();
        last_progress.insert(node.cloned(), now);
    }

    /// When `node` or the job's pinner last made progress.
    pub(super) fn last_progress_at(&self, job: &JobId, node: &NodeId) -> Option<MonotonicTime> {
        let last_progress = self.last_progress.get(job)?;
        let node_progress = last_progress.get(&Some(node.clone()));
        node_progress.max(last_progress.get(&None)).copied()
    }

    /// The staging status that `node` reported for `job`.
    pub(super) fn status_on(&self, job: &JobId, node: &NodeId) -> Option<&StagingStatus> {
        self.stores
            .get(node)?
            .report
            .staging
            .get(job)?
            .status
            .as_ref()
    }

    /// The status of one node that is staging `job`, and the number of such nodes.
    pub(super) fn status(&self, job: &Job) -> Option<StagingView> {
        let status = |node| Some((node, self.status_on(&job.id, node)?));
        let mut busy = job.busy_nodes().into_iter().filter_map(status);
        let (node, status) = busy.next()?;
        Some(StagingView {
            node: node.clone(),
            status: status.clone(),
            nodes: u32::try_from(busy.count() + 1).unwrap_or(u32::MAX),
        })
    }

    /// Drops the reports of ended sessions and the progress of ended jobs.
    fn prune(&mut self, cluster: &Cluster, sessions: &Sessions) {
        let stores = self.stores.iter();
        let disconnected = stores
            .filter(|(node, store)| sessions.agent_with_session(node, store.session).is_none());
        for node in disconnected
            .map(|(node, _)| node.clone())
            .collect::<Vec<_>>()
        {
            self.remove_node(&node);
        }
        let is_open = |job: &JobId| cluster.job(job).is_some_and(|job| !job.phase.is_over());
        self.last_progress.retain(|job, _| is_open(job));
        self.used_kinds.retain(|job, _| is_open(job));
        self.last_held
            .retain(|node, _| cluster.node(node).is_some());
    }

    fn remove_node(&mut self, node: &NodeId) {
        self.sent_orders.remove(node);
        self.restart_evacuations(node);
        if let Some(store) = self.stores.remove(node) {
            self.reindex(node, &store.report.held, &BTreeSet::new());
            self.last_held.insert(node.clone(), store.report.held);
        }
    }

    /// Updates `holders` after the inputs that `node` holds changed from `before` to `after`.
    fn reindex(&mut self, node: &NodeId, before: &BTreeSet<Digest>, after: &BTreeSet<Digest>) {
        for id in before.difference(after) {
            let holders = self.holders.entry(*id).or_default();
            holders.remove(node);
            if holders.is_empty() {
                self.holders.remove(id);
            }
        }
        for id in after.difference(before) {
            self.holders.entry(*id).or_default().insert(node.clone());
        }
    }

    /// Stores a report, and returns the previous one of the same session.
    fn record_report(
        &mut self,
        node: &NodeId,
        session: SessionId,
        report: &InputReport,
    ) -> InputReport {
        // The first report of a session: forget what an earlier session reported, and note that the
        // agent has received no orders yet.
        if self
            .stores
            .get(node)
            .is_none_or(|existing| existing.session != session)
        {
            self.remove_node(node);
            self.last_held.remove(node);
            self.sent_orders.insert(node.clone(), None);
        }
        let report = report.clone();
        let held = report.held.clone();
        let before = self.stores.insert(node.clone(), Store { session, report });
        let before = before.map(|store| store.report).unwrap_or_default();
        self.reindex(node, &before.held, &held);
        before
    }

    fn holders_of(&self, id: &Digest) -> impl Iterator<Item = &NodeId> {
        self.holders.get(id).into_iter().flatten()
    }

    pub(super) fn is_pinner(&self, node: &NodeId, job: &JobId) -> bool {
        let sent_orders = self.sent_orders.get(node).and_then(Option::as_ref);
        sent_orders.is_some_and(|sent_orders| {
            sent_orders
                .jobs
                .get(job)
                .is_some_and(|order| order.is_pinner)
        })
    }
}

impl<L: Log> Leader<L> {
    /// Stores an agent's report, records its progress, and proposes the pins that it offers.
    pub(super) fn on_input_report(
        &mut self,
        node: &NodeId,
        session: SessionId,
        report: &InputReport,
    ) {
        let now = self.clock.now();
        let before = self.inputs.record_report(node, session, report);
        for (id, staging) in &report.staging {
            let Some(job) = self.cluster.job(id).filter(|job| !job.phase.is_over()) else {
                continue;
            };
            let unpinned = self.cluster.unpinned_inputs(job);
            let previous = before.staging.get(id);
            let previous_counter = previous.map_or(0, |previous| previous.progress_counter);
            if staging.progress_counter != previous_counter {
                self.inputs.record_progress(id, Some(node), now);
                // Once the job's data are pinned, no node waits for the pinner.
                if self.inputs.is_pinner(node, id) && self.inputs.awaits_pin(job, &unpinned) {
                    self.inputs.record_progress(id, None, now);
                }
            }
            if staging.proposed.keys().any(|kind| unpinned.contains(kind)) {
                let (job, pins) = (id.clone(), staging.proposed.clone());
                self.proposals
                    .propose(Command::PinInputs { job, pins }, Waiter::Nobody);
            }
        }
        for job in before.staging.keys().chain(report.staging.keys()) {
            self.views.mark_changed(job);
        }
        // `failed` is about a repair, and `copied` about a copy of a job's files.
        if let Some((subject, reason)) = &report.failed {
            self.inputs.repairs.on_failed(node, subject, reason, now);
        }
        if let Some(copied) = &report.copied
            && let Some(command) = self
                .inputs
                .files_copied_command(node, copied, &self.cluster)
        {
            self.proposals.propose(command, Waiter::Nobody);
        }
        if let Some(cost) = &report.copy_cost {
            self.inputs.record_copy_cost(node, **cost);
        }
        if before.held != report.held {
            // The node's evacuation was planned from its old contents, so it starts over.
            self.inputs.evacuations.remove(node);
            self.inputs.repairs.planner.clear_streak(node);
            self.cluster
                .started_jobs()
                .for_each(|job| self.views.mark_changed(&job.id));
        }
        // A report that only advances the progress of staging needs no new round.
        let is_unchanged = before.held == report.held
            && before.failed == report.failed
            && before.copy_cost == report.copy_cost
            && before.staging.keys().eq(report.staging.keys());
        let awaits_first_orders = self.inputs.sent_orders.get(node) == Some(&None);
        self.needs_round |= !is_unchanged || awaits_first_orders;
    }
}

fn source(node: &NodeId, sessions: &Sessions) -> Option<InputSource> {
    let address = &sessions.agent(node)?.offer.copies_address;
    (!address.is_empty()).then(|| InputSource {
        node: node.clone(),
        address: address.clone(),
    })
}
