//! Who holds which input, who pins and fetches which, and how far they are. Their bytes go from
//! node to node, never through here.
//!
//! Agents report what they hold in every session, so none of this is in the state but the pins.

mod orders;
mod repair;

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::ids::{JobId, NodeId};
use convoy_common::inputs::{
    Digest, InputOrders, InputReport, InputSource, StagingStatus, StagingView,
};
use convoy_state_machine::job::Job;
use convoy_state_machine::time::MonotonicTime;
use convoy_state_machine::{Cluster, Command};

use super::Leader;
use super::proposals::Waiting;
use super::sessions::{SessionId, Sessions};
use crate::command_log::Log;
use repair::{Repairs, Unreported};

/// What a leader knows about inputs.
#[derive(Debug, Default)]
pub(super) struct Inputs {
    /// The nodes whose agents have a store, and reported on it in their session.
    stores: BTreeMap<NodeId, Store>,
    /// The same by input.
    holders: BTreeMap<Digest, BTreeSet<NodeId>>,
    /// The nodes that were told something else than empty orders, or nothing yet.
    told: BTreeMap<NodeId, Option<InputOrders>>,
    /// When a node last got on with staging or loading a job; without a node, its pinner did.
    moved: BTreeMap<JobId, BTreeMap<Option<NodeId>, MonotonicTime>>,
    repairs: Repairs,
    unreported: Unreported,
}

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

    /// Whether a node that is to leave has the last copy of an input, which another is about to get,
    /// or whether that is not known yet.
    pub(super) fn needs(&self, node: &NodeId) -> bool {
        let may_hold = self
            .stores
            .get(node)
            .is_none_or(|store| !store.report.held.is_empty());
        self.repairs.needs(node) || (self.unreported.is_awaited && may_hold)
    }

    /// A node came, went, or changed its offer.
    pub(super) fn node_changed(&mut self) {
        self.repairs.planner.forget_failures();
    }

    /// A worker of `job` on `node` got on with loading it.
    pub(super) fn note_move(&mut self, job: &JobId, node: Option<&NodeId>, now: MonotonicTime) {
        let moved = self.moved.entry(job.clone()).or_default();
        moved.insert(node.cloned(), now);
    }

    /// When the last thing happened that brings a worker of `job` on `node` nearer to being loaded.
    pub(super) fn moved_at(&self, job: &JobId, node: &NodeId) -> Option<MonotonicTime> {
        let moved = self.moved.get(job)?;
        let own = moved.get(&Some(node.clone()));
        own.max(moved.get(&None)).copied()
    }

    /// What `node` does for `job`, if it says so.
    pub(super) fn status_on(&self, job: &JobId, node: &NodeId) -> Option<&StagingStatus> {
        self.stores
            .get(node)?
            .report
            .staging
            .get(job)?
            .status
            .as_ref()
    }

    /// What the nodes of `job` do for it.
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

    /// Forgets what agents said in sessions that are over.
    fn forget_gone(&mut self, cluster: &Cluster, sessions: &Sessions) {
        let stores = self.stores.iter();
        let gone = stores.filter(|(node, store)| sessions.agent_in(node, store.session).is_none());
        for node in gone.map(|(node, _)| node.clone()).collect::<Vec<_>>() {
            self.forget(&node);
        }
        let is_open = |job: &JobId| cluster.job(job).is_some_and(|job| !job.phase.is_over());
        self.moved.retain(|job, _| is_open(job));
    }

    fn forget(&mut self, node: &NodeId) {
        self.told.remove(node);
        if let Some(store) = self.stores.remove(node) {
            self.reindex(node, &store.report.held, &BTreeSet::new());
        }
    }

    fn reindex(&mut self, node: &NodeId, before: &BTreeSet<Digest>, now: &BTreeSet<Digest>) {
        for id in before.difference(now) {
            let holders = self.holders.entry(*id).or_default();
            holders.remove(node);
            if holders.is_empty() {
                self.holders.remove(id);
            }
        }
        for id in now.difference(before) {
            self.holders.entry(*id).or_default().insert(node.clone());
        }
    }

    /// Keeps a report, and returns the one before it in its session.
    fn keep(&mut self, node: &NodeId, session: SessionId, report: &InputReport) -> InputReport {
        if self
            .stores
            .get(node)
            .is_none_or(|known| known.session != session)
        {
            self.forget(node);
            self.told.insert(node.clone(), None);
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
        let told = self.told.get(node).and_then(Option::as_ref);
        told.is_some_and(|told| told.jobs.get(job).is_some_and(|order| order.is_pinner))
    }
}

impl<L: Log> Leader<L> {
    pub(super) fn inputs_reported(
        &mut self,
        node: &NodeId,
        session: SessionId,
        report: &InputReport,
    ) {
        let now = self.clock.now();
        let before = self.inputs.keep(node, session, report);
        for (id, staging) in &report.staging {
            let Some(job) = self.cluster.job(id).filter(|job| !job.phase.is_over()) else {
                continue;
            };
            let unpinned = self.cluster.unpinned_inputs(job);
            if before
                .staging
                .get(id)
                .map_or(0, |before| before.progress_counter)
                != staging.progress_counter
            {
                self.inputs.note_move(id, Some(node), now);
                // Once its data are pinned, nobody waits for the pinner.
                if self.inputs.is_pinner(node, id) && orders::awaits_pin(job, &unpinned) {
                    self.inputs.note_move(id, None, now);
                }
            }
            if staging.proposed.keys().any(|kind| unpinned.contains(kind)) {
                let (job, pins) = (id.clone(), staging.proposed.clone());
                self.proposals
                    .propose(Command::PinInputs { job, pins }, Waiting::Nobody);
            }
        }
        for job in before.staging.keys().chain(report.staging.keys()) {
            self.views.mark(job);
        }
        if let Some((subject, why)) = &report.failed {
            self.inputs.repairs.failed(node, subject, why, now);
        }
        if before.held != report.held {
            self.inputs.repairs.planner.clear_streak(node);
            self.cluster
                .started_jobs()
                .for_each(|job| self.views.mark(&job.id));
        }
        let is_same = before.held == report.held && before.staging.keys().eq(report.staging.keys());
        self.attention |= !is_same || self.inputs.told.get(node) == Some(&None);
    }
}

fn source(node: &NodeId, sessions: &Sessions) -> Option<InputSource> {
    let address = &sessions.agent(node)?.offer.copies_address;
    (!address.is_empty()).then(|| InputSource {
        node: node.clone(),
        address: address.clone(),
    })
}
