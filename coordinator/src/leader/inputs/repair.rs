//! Keeps each input (network, starting weights or data) of an open job on two nodes, by ordering
//! new copies (*repairs*) when nodes are lost or leave. Each agent keeps inputs in a local *store*,
//! and reports its contents to the leader.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use convoy_common::ids::NodeId;
use convoy_common::inputs::{Digest, InputReport, Repair, RepairSubject};
use convoy_common::limits::{INPUT_COPIES, MAX_INPUT_SOURCES};
use convoy_state_machine::Cluster;
use convoy_state_machine::job::Job;
use convoy_state_machine::node::Node;
use convoy_state_machine::time::MonotonicTime;

use super::{Inputs, Round, source};
use crate::leader::planner::Planner;
use crate::leader::sessions::Sessions;

/// How long an agent has to find the leader and report its store.
pub(super) const REPORT_TIMEOUT_MS: u64 = 10_000;

/// The nodes that haven't reported their stores yet, as after a leader change, and may hold an
/// input that otherwise seems to be at risk.
#[derive(Debug, Default)]
pub(super) struct UnreportedNodes {
    since: BTreeMap<NodeId, MonotonicTime>,
    /// Whether any of these nodes is still within [`REPORT_TIMEOUT_MS`].
    pub(super) is_awaited: bool,
}

/// A node that drains or shuts down.
#[derive(Debug)]
pub(super) struct Departure {
    since: MonotonicTime,
    /// Whether the nodes that have other copies of its inputs have sent a message since the
    /// departure began. Until then, they may have vanished unnoticed.
    pub(super) is_confirmed: bool,
}

#[derive(Debug, Default)]
pub(super) struct Repairs {
    pub(super) planner: Planner<RepairSubject, Repair>,
    /// The id of the latest order to copy a job's files.
    last_order_id: u64,
    /// Leaving nodes that must stay until a repair is done.
    needed_nodes: BTreeSet<NodeId>,
}

impl Repairs {
    pub(super) fn in_flight(&self) -> impl Iterator<Item = (&NodeId, &Repair)> {
        self.planner.orders()
    }

    /// Returns a new order id. Ids are derived from the clock, so that a report about an earlier
    /// leader's order doesn't match a current one.
    pub(super) fn next_order_id(&mut self, now: MonotonicTime) -> u64 {
        let now_ms = now.ms_since(MonotonicTime::default());
        self.last_order_id = now_ms.max(self.last_order_id + 1);
        self.last_order_id
    }

    /// Why `subject` can't be copied, or `None` if it can or a copy is already under way.
    pub(super) fn obstacle<'a>(
        &self,
        subject: &RepairSubject,
        candidates: impl Iterator<Item = (&'a NodeId, impl Ord)>,
    ) -> Option<String> {
        let obstacle = self.planner.obstacle(subject, candidates)?;
        (!self.planner.is_running(subject)).then_some(obstacle)
    }

    pub(super) fn needs(&self, node: &NodeId) -> bool {
        self.needed_nodes.contains(node)
    }

    pub(super) fn on_failed(
        &mut self,
        node: &NodeId,
        subject: &RepairSubject,
        reason: &str,
        now: MonotonicTime,
    ) {
        if self
            .planner
            .order(node)
            .is_some_and(|repair| repair.subject == *subject)
        {
            tracing::warn!(%node, ?subject, why = reason, "could not copy a job's code, weights, data or output files to another node");
            self.planner.fail(node, reason, now);
        }
    }
}

impl Inputs {
    /// Updates the nodes whose reports are awaited. There are none while every input of an open job
    /// is on a node that is known to stay.
    pub(super) fn update_unreported(
        &mut self,
        cluster: &Cluster,
        sessions: &Sessions,
        now: MonotonicTime,
    ) {
        let previous = std::mem::take(&mut self.unreported.since);
        let is_safe = |id| {
            self.holders_of(&id)
                .any(|node| self.is_staying(node, cluster, sessions))
        };
        let mut pins = cluster.open_jobs().flat_map(|job| job.pins().into_values());
        if !pins.all(is_safe) {
            let nodes = cluster
                .nodes()
                .filter(|(id, node)| node.is_alive() && !self.has_store(id));
            let since = nodes.map(|(id, _)| (id.clone(), previous.get(id).copied().unwrap_or(now)));
            self.unreported.since = since.collect();
        }
        let mut since = self.unreported.since.values();
        self.unreported.is_awaited = since.any(|since| now.ms_since(*since) < REPORT_TIMEOUT_MS);
    }

    /// Tracks the leaving nodes, and whether the other holders of their inputs are confirmed alive.
    pub(super) fn update_departures(
        &mut self,
        cluster: &Cluster,
        sessions: &Sessions,
        now: MonotonicTime,
    ) {
        let is_staying = |node: &&NodeId| self.is_staying(node, cluster, sessions);
        let leaving = self.stores.iter().filter(|(node, _)| !is_staying(node));
        let departures = leaving.map(|(node, store)| {
            let since = self.departures.get(node).map_or(now, |known| known.since);
            // Whether the holder's last message is newer than the start of the departure.
            let has_reported = |holder: &NodeId| {
                let silent_ms = sessions.silent_ms(holder, now);
                silent_ms.is_some_and(|silent_ms| silent_ms < now.ms_since(since))
            };
            // An input that no staying node holds needs no confirmation, because a repair handles
            // it.
            let is_confirmed = store.report.held.iter().all(|id| {
                let mut staying = self.holders_of(id).filter(is_staying).peekable();
                staying.peek().is_none() || staying.any(has_reported)
            });
            (
                node.clone(),
                Departure {
                    since,
                    is_confirmed,
                },
            )
        });
        self.departures = departures.collect();
    }

    /// Whether a copy on this node counts: the node has an input store, is connected and in
    /// service, and isn't leaving.
    pub(super) fn is_staying(&self, node: &NodeId, cluster: &Cluster, sessions: &Sessions) -> bool {
        let is_leaving = sessions
            .agent(node)
            .is_none_or(|agent| agent.leave_reason.is_some());
        self.has_store(node) && !is_leaving && cluster.node(node).is_some_and(Node::is_in_service)
    }

    /// Finds the inputs that lack a copy, drops obsolete repairs, and starts new ones.
    pub(super) fn plan_repairs(&mut self, round: Round<'_>) {
        let Round {
            cluster, sessions, ..
        } = round;
        // `repairs` is moved out so that it can be changed while `self` is borrowed. The early
        // return doesn't put it back: without any store, all repairs are dropped.
        let mut repairs = std::mem::take(&mut self.repairs);
        if self.stores.is_empty() {
            return;
        }
        let is_staying = |node: &NodeId| self.is_staying(node, cluster, sessions);
        let mut under_replicated = BTreeSet::new();
        for job in cluster.open_jobs() {
            let pins = job.pins().into_values();
            let pins = pins.filter(|id| self.lacks_copy(id, job, is_staying));
            let uploads = job.spec.uploads().values().copied();
            let uploads = uploads.filter(|id| self.lacks_stable_copy(id, round));
            under_replicated.extend(pins.chain(uploads).map(RepairSubject::Input));
        }
        // Keep a running repair only while its receiver stays, the copy is still needed, and the
        // receiver doesn't have it yet.
        repairs.planner.retain(|node, repair| {
            let subject = &repair.subject;
            is_staying(node)
                && (under_replicated.contains(subject)
                    || self.evacuates(subject, round)
                    || self.second_copies.is_due(subject))
                && !self.holds(node, subject)
        });
        repairs.needed_nodes.clear();
        for subject in under_replicated {
            let obstacle = self.assign(&mut repairs, &subject, round);
            let holders = || self.holders_of_subject(&subject);
            // If only leaving nodes have the input, they must stay until it is copied, unless no
            // copy can be made anyway.
            if obstacle.is_none() && !holders().any(&is_staying) {
                repairs.needed_nodes.extend(holders().cloned());
            }
        }
        self.repairs = repairs;
    }

    /// Whether an existing input is on too few staying nodes, and no node of `job` is about to
    /// fetch it anyway.
    fn lacks_copy(&self, id: &Digest, job: &Job, is_staying: impl Fn(&NodeId) -> bool) -> bool {
        let copies = self
            .holders_of(id)
            .filter(|node| is_staying(node))
            .take(INPUT_COPIES)
            .count();
        let is_fetching = |node: &&NodeId| {
            let report = self.stores.get(*node).map(|store| &store.report);
            let will_receive = |report: &InputReport| {
                report.staging.contains_key(&job.id) && !report.held.contains(id)
            };
            report.is_some_and(will_receive) && is_staying(node)
        };
        self.holders.contains_key(id)
            && copies < INPUT_COPIES
            // A node that is staging the job is only relied on if a staying node has a copy
            // already.
            && (copies == 0 || !job.busy_nodes().iter().any(is_fetching))
    }

    /// Whether only ephemeral nodes have an input, although a stable (non-ephemeral) node could
    /// take a copy.
    fn lacks_stable_copy(&self, id: &Digest, round: Round<'_>) -> bool {
        let is_stable = |node: &NodeId| {
            !round.cluster.is_ephemeral_node(node)
                && self.is_staying(node, round.cluster, round.sessions)
        };
        self.holders.contains_key(id)
            && !self.holders_of(id).any(is_stable)
            && self.stores.keys().any(is_stable)
    }

    /// Whether the node can be given a repair, which it can't while it still reports a failed one.
    /// An agent keeps a failed repair until the order is withdrawn. If it got the same order again
    /// before that, it would neither retry nor report another failure.
    pub(super) fn accepts_repair(&self, node: &NodeId) -> bool {
        let store = self.stores.get(node);
        store.is_some_and(|store| store.report.failed.is_none())
    }

    fn holds(&self, node: &NodeId, subject: &RepairSubject) -> bool {
        self.holders_of_subject(subject)
            .any(|holder| holder == node)
    }

    fn holders_of_subject(&self, subject: &RepairSubject) -> impl Iterator<Item = &NodeId> {
        let id = match subject {
            RepairSubject::Input(id) => Some(*id),
            RepairSubject::JobFiles { .. } => None,
        };
        id.and_then(|id| self.holders.get(&id))
            .into_iter()
            .flatten()
    }

    /// Starts a repair of `subject` on an idle node, preferring a stable one, and then the one that
    /// holds the fewest inputs. If no copy can be made, returns the reason.
    pub(super) fn assign(
        &self,
        repairs: &mut Repairs,
        subject: &RepairSubject,
        round: Round<'_>,
    ) -> Option<String> {
        let is_staying = |node: &NodeId| self.is_staying(node, round.cluster, round.sessions);
        let is_stable = |node: &NodeId| !round.cluster.is_ephemeral_node(node);
        let copies = self
            .holders_of_subject(subject)
            .filter(|node| is_staying(node));
        // Beyond the usual number of copies, only one on a stable node helps.
        let must_be_stable = copies.count() >= INPUT_COPIES;
        let candidates = || {
            let others = self.stores.iter().filter(|(node, _)| {
                is_staying(node)
                    && !self.holds(node, subject)
                    && (is_stable(node) || !must_be_stable)
            });
            others.map(|(node, store)| (node, (is_stable(node), Reverse(store.report.held.len()))))
        };
        let ready = candidates().filter(|(node, _)| self.accepts_repair(node));
        if let Some(node) = repairs.planner.choose(subject, ready, round.now) {
            let holders = self.holders_of_subject(subject);
            let sources = holders.filter_map(|holder| source(holder, round.sessions));
            tracing::info!(%node, ?subject, "asking a node to make a copy of a job's code, weights or data");
            let repair = Repair {
                subject: subject.clone(),
                sources: sources.take(MAX_INPUT_SOURCES).collect(),
                job_files: None,
            };
            repairs.planner.start(node, subject.clone(), repair);
        }
        repairs.obstacle(subject, candidates())
    }
}
