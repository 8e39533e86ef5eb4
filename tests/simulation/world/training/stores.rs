//! Simulated input stores. An agent stages a job's input before starting its workers, makes extra
//! copies (repairs) on the leader's orders, and evicts everything it is allowed to. An input is
//! modelled by the ticks needed to read or fetch it.

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::ids::{JobId, WorkerRef};
use convoy_common::inputs::{
    CopiedJobFiles, Digest, InputKind, InputOrders, InputReport, InputSource, JobInputOrder,
    JobStaging, Repair, RepairSubject, StagingStep,
};
use convoy_proto::v1;
use convoy_proto::v1::agent_report::Report;
use convoy_wire::inputs as wire;
use harness::random::Random;

use super::copies::node_number;
use super::plan::{Mutation, Plan};
use super::sessions::ToCoordinator;
use super::transfers::TransferHistory;
use super::{Event, ProcessEvent, World};
use crate::record::CheckResult;

const TICK_US: u64 = 500_000;
/// The only input of the simulated job.
pub(super) const KIND: InputKind = InputKind::Data;

/// The stores of all nodes.
pub(crate) struct InputStores {
    pub(super) random: Random,
    /// By node; a disk outlives its agent.
    pub(super) disks: BTreeMap<u64, Disk>,
    /// By the agent's process. Empty in schedules without inputs or replaced disks.
    pub(super) agents: BTreeMap<u64, InputStore>,
    pub(super) history: TransferHistory,
}

#[derive(Default)]
pub(super) struct Disk {
    pub(super) inputs: BTreeSet<Digest>,
    /// Ticks completed of each unfinished, resumable transfer.
    partial: BTreeMap<Digest, u64>,
}

/// An agent's in-memory state of its store.
#[derive(Default)]
pub(super) struct InputStore {
    pub(super) node: u64,
    pub(super) orders: InputOrders,
    /// Uploads that no orders have pinned yet.
    pub(super) leases: BTreeSet<Digest>,
    /// The input that the agent's workers were started with.
    claimed: Option<Digest>,
    pub(super) task: Option<StagingTask>,
    repair: Option<Repair>,
    repair_error: Option<(RepairSubject, String)>,
    copied: Option<Box<CopiedJobFiles>>,
    last_report: InputReport,
    is_ticking: bool,
    pub(super) leaving_since_us: Option<u64>,
}

/// The staging of a job's input, shared by all workers waiting for it.
pub(super) struct StagingTask {
    job: JobId,
    workers: Vec<WorkerRef>,
    pub(super) staging: JobStaging,
    /// Once started, pinning continues even if the orders change.
    is_pinning: bool,
    /// When the stall began, and how many terms had had a leader by then.
    pub(super) stalled: Option<(u64, u64)>,
}

impl InputStores {
    pub(crate) fn new(plan: &Plan) -> Self {
        Self {
            random: Random::new(plan.seed ^ 0x7374_6f72),
            disks: BTreeMap::new(),
            agents: BTreeMap::new(),
            history: TransferHistory::default(),
        }
    }

    pub(super) fn holders(&self, id: Digest) -> impl Iterator<Item = u64> {
        let disks = self.disks.iter();
        disks.filter_map(move |(node, disk)| disk.inputs.contains(&id).then_some(*node))
    }

    fn holds(&self, node: u64, id: Digest) -> bool {
        self.disks[&node].inputs.contains(&id)
    }
}

impl InputStore {
    /// Whether staging or a repair is in progress.
    pub(super) fn is_busy(&self) -> bool {
        let has_result = self.repair_error.is_some() || self.copied.is_some();
        self.task.is_some() || (self.repair.is_some() && !has_result)
    }

    fn order(&self) -> Option<&JobInputOrder> {
        self.orders.jobs.get(&self.task.as_ref()?.job)
    }
}

/// Digest of the data that a node finds at the spec's path. It differs on every node.
fn local_digest(node: u64) -> Digest {
    Digest([node as u8; 32])
}

impl World {
    fn store(&mut self, process: u64) -> &mut InputStore {
        let store = self.stores.agents.get_mut(&process);
        store.expect("the agent has a store")
    }

    pub(super) fn open_store(&mut self, process: u64, node: u64) {
        if self.plan.inputs.is_some() || self.plan.replaced_disks > 0 {
            self.stores.disks.entry(node).or_default();
            let store = InputStore {
                node,
                ..InputStore::default()
            };
            self.stores.agents.insert(process, store);
        }
    }

    /// Reports the store's contents if they changed or the session is new.
    pub(super) fn report_inputs(&mut self, process: u64, is_new_session: bool) {
        let Some(store) = self.stores.agents.get_mut(&process) else {
            return;
        };
        let task = store.task.iter();
        let report = InputReport {
            held: self.stores.disks[&store.node].inputs.clone(),
            staging: task
                .map(|task| (task.job.clone(), task.staging.clone()))
                .collect(),
            failed: store.repair_error.clone(),
            copied: store.copied.clone(),
            copy_cost: None,
        };
        if is_new_session || report != store.last_report {
            let message = Report::Inputs(wire::report(&report));
            store.last_report = report;
            self.send_report(process, ToCoordinator::Agent(message));
        }
    }

    pub(super) fn on_input_orders(&mut self, process: u64, orders: v1::InputOrders) -> CheckResult {
        let orders = wire::parse_orders(orders).expect("coordinators make sense");
        let store = self.store(process);
        store.leases.retain(|id| !orders.pinned.contains(id));
        let subject = |repair: &Option<Repair>| {
            repair
                .as_ref()
                .map(|order| (order.subject.clone(), order.job_files.clone()))
        };
        if subject(&store.repair) != subject(&orders.repair) {
            store.repair.clone_from(&orders.repair);
            store.repair_error = None;
            store.copied = None;
        }
        store.orders = orders;
        self.evict(process)?;
        self.update_store(process);
        Ok(())
    }

    /// Evicts every unprotected input, as if the store were always full.
    fn evict(&mut self, process: u64) -> CheckResult {
        let ignores_pins = self.is_mutated(Mutation::PinnedInputsAreEvicted);
        let has_workers = self.agents[&process].has_workers();
        let store = &self.stores.agents[&process];
        let node = store.node;
        let may_evict = |id: &&Digest| {
            let is_claimed = (has_workers && store.claimed == Some(**id))
                || (store.task.is_some() && **id == local_digest(node));
            let is_pinned = store.orders.pinned.contains(*id) && !ignores_pins;
            !is_claimed && !is_pinned && !store.leases.contains(*id)
        };
        let inputs = self.stores.disks[&node].inputs.iter();
        for id in Vec::from_iter(inputs.filter(may_evict).copied()) {
            self.stores
                .disks
                .entry(node)
                .or_default()
                .inputs
                .remove(&id);
            self.check_eviction(node, id)?;
        }
        Ok(())
    }

    /// Queues a worker to start once the input is staged.
    pub(super) fn stage(&mut self, process: u64, worker: WorkerRef) {
        let task = self.store(process).task.get_or_insert_with(|| StagingTask {
            job: worker.job.clone(),
            workers: Vec::new(),
            staging: JobStaging::default(),
            is_pinning: false,
            stalled: None,
        });
        task.workers.push(worker);
        self.update_store(process);
    }

    /// Removes a stopped worker from the staging task, which continues if other workers wait for
    /// it.
    pub(super) fn unstage(&mut self, process: u64, worker: &WorkerRef) {
        let Some(store) = self.stores.agents.get_mut(&process) else {
            return;
        };
        let task = store.task.as_mut();
        let Some(task) = task.filter(|task| task.workers.contains(worker)) else {
            return;
        };
        task.workers.retain(|other| other != worker);
        let was_stalled = task.stalled.take().is_some();
        store.task.take_if(|task| task.workers.is_empty());
        if was_stalled {
            self.cover("stalled transfers given up");
        }
        self.schedule_worker_start(process, worker.clone());
        self.update_store(process);
    }

    /// Starts the workers whose input is ready, schedules the next tick if needed, and reports
    /// changes.
    fn update_store(&mut self, process: u64) {
        let store = &self.stores.agents[&process];
        let (node, step) = (store.node, store.order().map(|order| order.step(KIND)));
        let skips_pin_wait = self.is_mutated(Mutation::PinsAreNotAwaited);
        let ready = match step {
            Some(StagingStep::Fetch(id)) => Some(id).filter(|id| self.stores.holds(node, *id)),
            Some(StagingStep::AwaitPin) if skips_pin_wait => Some(local_digest(node)),
            Some(StagingStep::UseUnpinned) => Some(local_digest(node)),
            Some(StagingStep::Pin | StagingStep::AwaitPin) | None => None,
        };
        if let Some(id) = ready {
            let store = self.store(process);
            store.claimed = Some(id);
            let task = store.task.take();
            for worker in task.into_iter().flat_map(|task| task.workers) {
                self.check_start(&worker, id);
                self.schedule_worker_start(process, worker);
            }
        }
        let store = self.store(process);
        if store.is_busy() && !std::mem::replace(&mut store.is_ticking, true) {
            let event = ProcessEvent::TransferTick;
            self.schedule(TICK_US, Event::Process { process, event });
            self.maybe_schedule_fault();
        }
        self.report_inputs(process, false);
    }

    pub(super) fn on_transfer_tick(&mut self, process: u64) -> CheckResult {
        self.store(process).is_ticking = false;
        self.check_stall(process)?;
        self.advance_repair(process);
        self.advance_staging(process);
        // An agent that was shutting down may have exited with its last worker.
        if self.stores.agents.contains_key(&process) {
            self.update_store(process);
        }
        Ok(())
    }

    /// Advances the repair by one tick. It fails without a retry if no source has the input.
    fn advance_repair(&mut self, process: u64) {
        let store = &self.stores.agents[&process];
        let (node, Some(repair), None) = (store.node, store.repair.clone(), &store.repair_error)
        else {
            return;
        };
        if let Some(order) = &repair.job_files {
            let source = &repair.sources[0];
            if self.can_reach(node, source) {
                let has_files = self.copy_loss_files(node_number(source.node.as_str()), node);
                self.store(process).copied = Some(Box::new(CopiedJobFiles {
                    order_id: order.id,
                    has_files,
                    output_folder: None,
                }));
            } else {
                let error = "it can't be reached".to_owned();
                self.store(process).repair_error = Some((repair.subject, error));
            }
            return;
        }
        let RepairSubject::Input(id) = repair.subject else {
            unreachable!("no job has a network");
        };
        if self.stores.holds(node, id) {
            return;
        }
        if !self.has_source(node, id, &repair.sources) {
            self.cover("repairs that failed");
            self.stores.history.record_repair_failure(self.now_us);
            self.store(process).repair_error = Some((repair.subject, "no node has it".to_owned()));
        } else if self.receive_chunk(node, id) {
            self.cover("inputs repaired");
        }
    }

    fn advance_staging(&mut self, process: u64) {
        let store = &self.stores.agents[&process];
        let (node, Some(task), Some(order)) = (store.node, &store.task, store.order().cloned())
        else {
            return;
        };
        let step = order.step(KIND);
        let pins =
            task.is_pinning || (step == StagingStep::Pin && task.staging.proposed.is_empty());
        let id = match step {
            _ if task.stalled.is_some() => return,
            _ if pins => local_digest(node),
            StagingStep::Fetch(id)
                if id == local_digest(node) || self.has_source(node, id, &order.sources) =>
            {
                id
            }
            StagingStep::Fetch(_) => return self.on_missing_source(process, &order),
            StagingStep::Pin | StagingStep::AwaitPin | StagingStep::UseUnpinned => return,
        };
        let hides_progress = self.is_mutated(Mutation::ProgressIsNotReported);
        let is_complete = self.receive_chunk(node, id);
        let stalled = self.record_transfer_progress(process, pins);
        let task = self.store(process).task.as_mut().expect("it is at work");
        task.staging.progress_counter += u64::from(!hides_progress);
        task.is_pinning = pins && !is_complete;
        task.stalled = stalled.filter(|_| !is_complete);
        if pins && is_complete {
            task.staging.proposed.insert(KIND, id);
            self.cover("pins proposed");
        } else if is_complete {
            self.cover("inputs fetched");
        }
    }

    /// Keeps waiting while a possible source is unreachable; otherwise fails the waiting workers.
    fn on_missing_source(&mut self, process: u64, order: &JobInputOrder) {
        let node = self.store(process).node;
        let mut sources = order.sources.iter();
        if !order.all_nodes_reported || sources.any(|source| !self.can_reach(node, source)) {
            return self.cover("ticks of transfers without a source");
        }
        self.cover("inputs that no source had");
        let task = self.store(process).task.take();
        for worker in task.into_iter().flat_map(|task| task.workers) {
            self.fail_to_start(process, &worker, "no node has the data any more");
        }
    }

    fn can_reach(&self, node: u64, source: &InputSource) -> bool {
        let other = node_number(source.node.as_str());
        let is_cut = self.cut_nodes.contains(&(node.min(other), node.max(other)));
        !is_cut && self.agents.values().any(|agent| agent.node == other)
    }

    fn has_source(&self, node: u64, id: Digest, sources: &[InputSource]) -> bool {
        sources.iter().any(|source| {
            self.can_reach(node, source) && self.stores.holds(node_number(source.node.as_str()), id)
        })
    }

    /// Receives one tick's worth of an input. Returns whether the input is complete.
    fn receive_chunk(&mut self, node: u64, id: Digest) -> bool {
        let disk = self.stores.disks.entry(node).or_default();
        let ticks = disk.partial.entry(id).or_default();
        *ticks += 1;
        if self.plan.inputs.is_some_and(|plan| *ticks >= plan.ticks) {
            disk.partial.remove(&id);
            disk.inputs.insert(id);
        }
        disk.inputs.contains(&id)
    }
}
