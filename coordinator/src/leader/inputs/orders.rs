//! Computes and sends each agent's input orders: which job inputs to keep, pin, stage or repair,
//! and which nodes to fetch them from. To *pin* an input is to list and hash its files; to *stage*
//! it is to fetch a local copy; to *repair* it is to add a copy on another node. Each job has one
//! *pinner*, the node that pins its inputs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use convoy_common::ids::NodeId;
use convoy_common::inputs::{InputKind, InputOrders, InputSource, JobInputOrder, RepairSubject};
use convoy_common::limits::MAX_INPUT_SOURCES;
use convoy_common::spec::JobSpec;
use convoy_state_machine::Cluster;
use convoy_state_machine::job::Job;
use convoy_state_machine::time::MonotonicTime;

use super::{Inputs, Round, source};
use crate::leader::AgentDirective;
use crate::leader::sessions::{DirectiveSendError, Sessions};

/// The limit on other nodes that help the pinner index a dataset. The pinner runs a thread for each
/// scan, which limits how many nodes it can keep busy.
const MAX_INDEX_PEERS: usize = 63;

impl Inputs {
    /// Plans repairs, and sends orders to every node whose orders have changed. In a `convoy run`
    /// (`is_single_run`), files are not copied off nodes that leave.
    pub(in crate::leader) fn send_orders(
        &mut self,
        cluster: &Cluster,
        sessions: &mut Sessions,
        now: MonotonicTime,
        is_single_run: bool,
    ) {
        self.prune(cluster, sessions);
        self.update_unreported(cluster, sessions, now);
        self.update_departures(cluster, sessions, now);
        let round = Round {
            cluster,
            sessions,
            now,
        };
        if !is_single_run {
            self.update_evacuations(round);
            self.find_second_copies(round);
        }
        self.plan_repairs(round);
        self.plan_evacuations(round);
        self.plan_second_copies(round);
        if self.stores.is_empty() {
            return;
        }
        let mut orders = self.orders(cluster, sessions);
        // A node with nothing left to do gets empty orders, which cancel its previous ones.
        for node in self.sent_orders.keys() {
            orders.entry(node.clone()).or_default();
        }
        for (node, orders) in orders {
            let is_unchanged =
                self.sent_orders.get(&node).and_then(Option::as_ref) == Some(&orders);
            if is_unchanged {
                continue;
            }
            let Some(agent) = sessions.agent(&node) else {
                continue;
            };
            let sent = agent.outbound.send(AgentDirective::Inputs(orders.clone()));
            if sent == Err(DirectiveSendError::Full) {
                sessions.drop_slow_agent(&node);
            }
            if orders == InputOrders::default() {
                self.sent_orders.remove(&node);
            } else {
                self.sent_orders.insert(node, Some(orders));
            }
        }
    }

    /// The orders of all nodes that are involved in an open job.
    fn orders(&self, cluster: &Cluster, sessions: &Sessions) -> BTreeMap<NodeId, InputOrders> {
        let mut orders: BTreeMap<NodeId, InputOrders> = BTreeMap::new();
        let all_nodes_reported = cluster.nodes().all(|(node, _)| self.has_store(node));
        for job in cluster.open_jobs() {
            let pins = job.pins();
            // Every node that holds an input of an open job must keep it. That is what `pinned`
            // means in an agent's orders.
            for (id, node) in pins
                .values()
                .flat_map(|id| self.holders_of(id).map(move |node| (id, node)))
            {
                orders.entry(node.clone()).or_default().pinned.insert(*id);
            }
            // The remaining orders are for the nodes that run the job's workers.
            let mut nodes = job.busy_nodes();
            nodes.retain(|node| self.has_store(node));
            if nodes.is_empty() {
                continue;
            }
            let unpinned = cluster.unpinned_inputs(job);
            let sources = self.sources(job, &unpinned, sessions);
            let pinner = self.pinner(job, &nodes);
            for &node in &nodes {
                let pins_data = Some(node) == pinner && unpinned.contains(&InputKind::Data);
                // Only the node that pins the data gets peers, which help it index the dataset.
                let peers = nodes.iter().filter(|peer| **peer != node);
                let peers = peers.take(if pins_data { MAX_INDEX_PEERS } else { 0 });
                let order = JobInputOrder {
                    pins: pins.clone(),
                    unpinned: unpinned.clone(),
                    is_pinner: Some(node) == pinner,
                    sources: Arc::clone(&sources),
                    all_nodes_reported,
                    index_peers: peers.filter_map(|peer| source(peer, sessions)).collect(),
                    has_trained: !job.generations.is_empty(),
                    continued_training_unix_ms: job.began_unix_ms,
                };
                let orders = orders.entry(node.clone()).or_default();
                orders.pinned.extend(pins.values());
                orders.jobs.insert(job.id.clone(), order);
            }
        }
        for (node, repair) in self.repairs.in_flight() {
            let orders = orders.entry(node.clone()).or_default();
            // The receiver must keep the input that it fetches.
            if let RepairSubject::Input(id) = repair.subject {
                orders.pinned.insert(id);
                orders.pinned.extend(self.evacuated_inputs(node));
            }
            orders.repair = Some(repair.clone());
        }
        orders
    }

    /// Chooses the node that pins the job's inputs. It must be staging the job, since a node whose
    /// workers already run has no reason to pin. The choice is stable while that node is staging.
    fn pinner<'a>(&self, job: &Job, nodes: &BTreeSet<&'a NodeId>) -> Option<&'a NodeId> {
        let is_staging = |node: &&NodeId| {
            let store = self.stores.get(*node);
            store.is_some_and(|store| store.report.staging.contains_key(&job.id))
        };
        let staging = || nodes.iter().copied().filter(is_staging);
        let current = staging().find(|node| self.is_pinner(node, &job.id));
        current.or_else(|| staging().next())
    }

    /// The nodes from which the job's inputs can be fetched: those that hold them and, until the
    /// job's data is pinned, other nodes that may have the data.
    fn sources(
        &self,
        job: &Job,
        unpinned: &[InputKind],
        sessions: &Sessions,
    ) -> Arc<[InputSource]> {
        let pins = job.pins();
        let holders = pins
            .values()
            .flat_map(|id| self.holders_of(id).take(MAX_INPUT_SOURCES));
        let mut nodes: BTreeSet<&NodeId> = holders.collect();
        if unpinned.contains(&InputKind::Data) {
            let others = job.busy_nodes().into_iter().chain(self.stores.keys());
            nodes.extend(
                others
                    .filter(|node| self.has_store(node))
                    .take(MAX_INPUT_SOURCES),
            );
        }
        nodes
            .into_iter()
            .filter_map(|node| source(node, sessions))
            .collect()
    }

    /// Whether the nodes of `job` may be waiting for its pinner. `unpinned` also has the kinds of
    /// input that the job doesn't use.
    pub(super) fn awaits_pin(&mut self, job: &Job, unpinned: &[InputKind]) -> bool {
        let parse = || match JobSpec::from_json(job.spec.json()) {
            Ok(spec) => spec.input_kinds(),
            Err(_) => InputKind::ALL.to_vec(),
        };
        let used = self.used_kinds.entry(job.id.clone()).or_insert_with(parse);
        used.iter().any(|kind| unpinned.contains(kind))
    }
}
