//! The input stores of agents: they stage a job before they start its workers, carry out repairs,
//! and evict whatever they may. An input is a number of ticks that it takes to read or to fetch.

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::ids::{JobId, WorkerRef};
use convoy_common::inputs::{
    Digest, InputKind, InputOrders, InputReport, InputSource, JobInputOrder, JobStaging, Repair,
    RepairSubject, StagingStep,
};
use convoy_proto::v1;
use convoy_proto::v1::agent_report::Report;
use convoy_wire::inputs as wire;
use harness::random::Random;

use super::copies::node_number;
use super::plan::{Mutation, Plan};
use super::sessions::Up;
use super::transfers::History;
use super::{Event, Local, World};
use crate::record::Checked;

const TICK_US: u64 = 500_000;
/// The only input of the simulated job.
pub(super) const KIND: InputKind = InputKind::Data;

/// The stores of all nodes.
pub(crate) struct Stores {
    pub(super) random: Random,
    /// By node; a disk outlives its agent.
    pub(super) disks: BTreeMap<u64, Disk>,
    /// By the agent's process. Empty in schedules without inputs.
    pub(super) agents: BTreeMap<u64, Store>,
    pub(super) history: History,
}

#[derive(Default)]
pub(super) struct Disk {
    pub(super) held: BTreeSet<Digest>,
    /// Ticks of unfinished transfers, which resume.
    partial: BTreeMap<Digest, u64>,
}

/// What an agent knows about its store.
#[derive(Default)]
pub(super) struct Store {
    pub(super) node: u64,
    pub(super) orders: InputOrders,
    /// Uploads that no orders have pinned yet.
    pub(super) leases: BTreeSet<Digest>,
    /// What its workers were started on.
    claimed: Option<Digest>,
    pub(super) work: Option<Work>,
    repair: Option<Repair>,
    failed: Option<(RepairSubject, String)>,
    reported: InputReport,
    is_ticking: bool,
    pub(super) leaves_since_us: Option<u64>,
}

/// The staging of the job, which all workers that wait for it share.
pub(super) struct Work {
    job: JobId,
    workers: Vec<WorkerRef>,
    pub(super) staging: JobStaging,
    /// Once begun, this goes on whatever the orders say.
    is_pinning: bool,
    /// Since when it hangs, and how many terms had a leader by then.
    pub(super) stalled: Option<(u64, u64)>,
}

impl Stores {
    pub(crate) fn new(plan: &Plan) -> Self {
        Self {
            random: Random::new(plan.seed ^ 0x7374_6f72),
            disks: BTreeMap::new(),
            agents: BTreeMap::new(),
            history: History::default(),
        }
    }

    pub(super) fn holders(&self, id: Digest) -> impl Iterator<Item = u64> {
        let disks = self.disks.iter();
        disks.filter_map(move |(node, disk)| disk.held.contains(&id).then_some(*node))
    }

    fn holds(&self, node: u64, id: Digest) -> bool {
        self.disks[&node].held.contains(&id)
    }
}

impl Store {
    /// Whether an input is on its way here.
    pub(super) fn is_busy(&self) -> bool {
        self.work.is_some() || (self.repair.is_some() && self.failed.is_none())
    }

    fn order(&self) -> Option<&JobInputOrder> {
        self.orders.jobs.get(&self.work.as_ref()?.job)
    }
}

/// What a node finds where the spec points: something else than any other node.
fn found_by(node: u64) -> Digest {
    Digest([node as u8; 32])
}

impl World {
    fn store(&mut self, process: u64) -> &mut Store {
        let store = self.stores.agents.get_mut(&process);
        store.expect("the agent has a store")
    }

    pub(super) fn open_store(&mut self, process: u64, node: u64) {
        if self.plan.inputs.is_some() {
            self.stores.disks.entry(node).or_default();
            let store = Store {
                node,
                ..Store::default()
            };
            self.stores.agents.insert(process, store);
        }
    }

    /// Reports on the store if it has changed, or in any case in a new session.
    pub(super) fn report_inputs(&mut self, process: u64, is_new_session: bool) {
        let Some(store) = self.stores.agents.get_mut(&process) else {
            return;
        };
        let work = store.work.iter();
        let report = InputReport {
            held: self.stores.disks[&store.node].held.clone(),
            staging: work
                .map(|work| (work.job.clone(), work.staging.clone()))
                .collect(),
            failed: store.failed.clone(),
        };
        if is_new_session || report != store.reported {
            let message = Report::Inputs(wire::report(&report));
            store.reported = report;
            self.say(process, Up::Agent(message));
        }
    }

    pub(super) fn obey_input_orders(&mut self, process: u64, orders: v1::InputOrders) -> Checked {
        let orders = wire::parse_orders(orders).expect("coordinators make sense");
        let store = self.store(process);
        store.leases.retain(|id| !orders.pinned.contains(id));
        let subject = |repair: &Option<Repair>| repair.as_ref().map(|one| one.subject.clone());
        if subject(&store.repair) != subject(&orders.repair) {
            (store.repair, store.failed) = (orders.repair.clone(), None);
        }
        store.orders = orders;
        self.evict(process)?;
        self.settle_store(process);
        Ok(())
    }

    /// As a store that is always short of room.
    fn evict(&mut self, process: u64) -> Checked {
        let ignores_pins = self.is_mutated(Mutation::PinnedInputsAreEvicted);
        let has_workers = self.agents[&process].has_workers();
        let store = &self.stores.agents[&process];
        let node = store.node;
        let may_evict = |id: &&Digest| {
            let is_claimed = (has_workers && store.claimed == Some(**id))
                || (store.work.is_some() && **id == found_by(node));
            let is_pinned = store.orders.pinned.contains(*id) && !ignores_pins;
            !is_claimed && !is_pinned && !store.leases.contains(*id)
        };
        let held = self.stores.disks[&node].held.iter();
        for id in Vec::from_iter(held.filter(may_evict).copied()) {
            self.stores.disks.entry(node).or_default().held.remove(&id);
            self.check_eviction(node, id)?;
        }
        Ok(())
    }

    /// A worker is to start when the input is here.
    pub(super) fn stage(&mut self, process: u64, worker: WorkerRef) {
        let work = self.store(process).work.get_or_insert_with(|| Work {
            job: worker.job.clone(),
            workers: Vec::new(),
            staging: JobStaging::default(),
            is_pinning: false,
            stalled: None,
        });
        work.workers.push(worker);
        self.settle_store(process);
    }

    /// A worker is stopped. If it waited for the input, another one that does takes the work over.
    pub(super) fn unstage(&mut self, process: u64, worker: &WorkerRef) {
        let Some(store) = self.stores.agents.get_mut(&process) else {
            return;
        };
        let work = store.work.as_mut();
        let Some(work) = work.filter(|work| work.workers.contains(worker)) else {
            return;
        };
        work.workers.retain(|other| other != worker);
        let was_stalled = work.stalled.take().is_some();
        store.work.take_if(|work| work.workers.is_empty());
        if was_stalled {
            self.see("stalled transfers given up");
        }
        self.start_soon(process, worker.clone());
        self.settle_store(process);
    }

    /// Does what takes no time, and sets the timer for the rest.
    fn settle_store(&mut self, process: u64) {
        let store = &self.stores.agents[&process];
        let (node, step) = (store.node, store.order().map(|order| order.step(KIND)));
        let is_hasty = self.is_mutated(Mutation::PinsAreNotAwaited);
        let ready = match step {
            Some(StagingStep::Fetch(id)) => Some(id).filter(|id| self.stores.holds(node, *id)),
            Some(StagingStep::AwaitPin) if is_hasty => Some(found_by(node)),
            Some(StagingStep::UseUnpinned) => Some(found_by(node)),
            Some(StagingStep::Pin | StagingStep::AwaitPin) | None => None,
        };
        if let Some(id) = ready {
            let store = self.store(process);
            store.claimed = Some(id);
            let work = store.work.take();
            for worker in work.into_iter().flat_map(|work| work.workers) {
                self.check_start(&worker, id);
                self.start_soon(process, worker);
            }
        }
        let store = self.store(process);
        if store.is_busy() && !std::mem::replace(&mut store.is_ticking, true) {
            let event = Local::Transfers;
            self.after(TICK_US, Event::In { process, event });
            self.ambush();
        }
        self.report_inputs(process, false);
    }

    pub(super) fn store_ticks(&mut self, process: u64) -> Checked {
        self.store(process).is_ticking = false;
        self.check_stall(process)?;
        self.advance_repair(process);
        self.advance_staging(process);
        // An agent that was leaving may be gone with its last worker.
        if self.stores.agents.contains_key(&process) {
            self.settle_store(process);
        }
        Ok(())
    }

    /// In one round: a repair that no source serves has failed.
    fn advance_repair(&mut self, process: u64) {
        let store = &self.stores.agents[&process];
        let (node, Some(repair), None) = (store.node, store.repair.clone(), &store.failed) else {
            return;
        };
        let RepairSubject::Input(id) = repair.subject else {
            unreachable!("no job has a network");
        };
        if self.stores.holds(node, id) {
            return;
        }
        if !self.is_served(node, id, &repair.sources) {
            self.see("repairs that failed");
            self.stores.history.repair_failed(self.now_us);
            self.store(process).failed = Some((repair.subject, "no node has it".to_owned()));
        } else if self.receive(node, id) {
            self.see("inputs repaired");
        }
    }

    fn advance_staging(&mut self, process: u64) {
        let store = &self.stores.agents[&process];
        let (node, Some(work), Some(order)) = (store.node, &store.work, store.order().cloned())
        else {
            return;
        };
        let step = order.step(KIND);
        let pins =
            work.is_pinning || (step == StagingStep::Pin && work.staging.proposed.is_empty());
        let id = match step {
            _ if work.stalled.is_some() => return,
            _ if pins => found_by(node),
            StagingStep::Fetch(id)
                if id == found_by(node) || self.is_served(node, id, &order.sources) =>
            {
                id
            }
            StagingStep::Fetch(_) => return self.lack_source(process, &order),
            StagingStep::Pin | StagingStep::AwaitPin | StagingStep::UseUnpinned => return,
        };
        let is_silent = self.is_mutated(Mutation::MovesAreNotReported);
        let is_complete = self.receive(node, id);
        let stalled = self.note_move(process, pins);
        let work = self.store(process).work.as_mut().expect("it is at work");
        work.staging.progress_counter += u64::from(!is_silent);
        work.is_pinning = pins && !is_complete;
        work.stalled = stalled.filter(|_| !is_complete);
        if pins && is_complete {
            work.staging.proposed.insert(KIND, id);
            self.see("pins proposed");
        } else if is_complete {
            self.see("inputs fetched");
        }
    }

    /// It waits while a node that may have the input does not answer; else its workers fail.
    fn lack_source(&mut self, process: u64, order: &JobInputOrder) {
        let node = self.store(process).node;
        let mut sources = order.sources.iter();
        if !order.all_nodes_reported || sources.any(|source| !self.answers(node, source)) {
            return self.see("ticks of transfers without a source");
        }
        self.see("inputs that no source had");
        let work = self.store(process).work.take();
        for worker in work.into_iter().flat_map(|work| work.workers) {
            self.fail_to_start(process, &worker, "no node has the data any more");
        }
    }

    fn answers(&self, node: u64, source: &InputSource) -> bool {
        let other = node_number(source.node.as_str());
        let is_cut = self.cut_nodes.contains(&(node.min(other), node.max(other)));
        !is_cut && self.agents.values().any(|agent| agent.node == other)
    }

    fn is_served(&self, node: u64, id: Digest, sources: &[InputSource]) -> bool {
        sources.iter().any(|source| {
            self.answers(node, source) && self.stores.holds(node_number(source.node.as_str()), id)
        })
    }

    /// One more tick of an input arrives. Returns whether it is complete.
    fn receive(&mut self, node: u64, id: Digest) -> bool {
        let disk = self.stores.disks.entry(node).or_default();
        let ticks = disk.partial.entry(id).or_default();
        *ticks += 1;
        if self.plan.inputs.is_some_and(|plan| *ticks >= plan.ticks) {
            disk.partial.remove(&id);
            disk.held.insert(id);
        }
        disk.held.contains(&id)
    }
}
