//! Manages the node's store of inputs (a job's network, starting weights and data): stages them
//! before workers start, serves other nodes and `convoy submit`, and reports the store's contents
//! to the leader.
//!
//! An input is a list of files, identified by its digest. A job *pins* an input to fix its
//! contents. *Staging* brings the pinned files to this node. A *claim* protects them from eviction.
//!
//! **Invariant:** a worker starts only when every file of its job's pinned inputs is on this node
//! with the pinned content. The inputs stay claimed while it runs.

mod fetching;
mod indexing;
mod locks;
mod members;
mod origins;
mod repairing;
mod serving;
mod staging;
mod streaming;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use convoy_client::inputs::run_on_thread;
use convoy_common::ids::{JobId, NodeId};
use convoy_common::inputs::{
    Digest, InputOrders, InputReport, InputSource, JobInputOrder, JobStaging,
};
use convoy_common::limits::MAX_REPORTED_INPUTS;
use convoy_inputs::{Claim, Progress, Store};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use crate::sync::locked;
use crate::worker_process::WorkerContext;
use locks::InputLocks;
use repairing::RepairTask;
use streaming::JobCache;

pub(crate) use serving::StoreService;
pub(crate) use staging::StagedInputs;

/// How often progress is reported.
const REPORT_PERIOD: Duration = Duration::from_secs(1);
/// How often the store is polled when nothing is being staged, in case it was emptied externally.
const IDLE_REPORT_PERIOD: Duration = Duration::from_secs(5);
/// How long an upload is retained for the job that is about to be submitted with it.
pub(crate) const LEASE: Duration = Duration::from_secs(600);

/// The agent's state for staging, serving and repairing inputs.
#[derive(Debug)]
pub(crate) struct Inputs {
    context: Arc<WorkerContext>,
    node: NodeId,
    /// The address at which peers can fetch inputs. Set once the agent listens.
    address: Mutex<String>,
    orders: watch::Sender<Option<InputOrders>>,
    /// The jobs whose inputs are being staged.
    jobs: Mutex<BTreeMap<JobId, Weak<StagingTask>>>,
    /// Claims that keep uploads from being evicted until a job pins them, each with when it was
    /// last renewed. They expire after [`LEASE`].
    leases: Mutex<BTreeMap<Digest, (Arc<Claim>, Instant)>>,
    /// The caches of streamed data, each owned by the workers of its job.
    caches: Mutex<BTreeMap<(JobId, Digest), Weak<JobCache>>>,
    active_repair: Mutex<Option<RepairTask>>,
    locks: InputLocks,
    /// Notified when the report to the leader is out of date.
    changed: Notify,
}

/// The staging of one job's inputs. It is cancelled when the last waiter drops it.
#[derive(Debug, Default)]
pub(crate) struct StagingTask {
    pub(crate) progress: Arc<Progress>,
    /// The inputs that this node has listed, for the leader to pin.
    proposed: Mutex<convoy_common::inputs::Pins>,
    /// Workers that start together share one result.
    staged: tokio::sync::OnceCell<Arc<StagedInputs>>,
    /// Held while files are fetched into a command's working folder, which its workers share.
    pub(crate) working_folder: tokio::sync::Mutex<()>,
}

impl Drop for StagingTask {
    fn drop(&mut self) {
        self.progress.cancel();
    }
}

/// A guard for an RPC that receives an upload. If the upload is incomplete on drop, its lease is
/// released: the sender is either gone or will reserve again.
struct UploadGuard<'a> {
    inputs: &'a Inputs,
    id: Digest,
}

impl Drop for UploadGuard<'_> {
    fn drop(&mut self) {
        self.inputs.store().touch(&self.id);
        if !self.inputs.store().is_complete(&self.id) {
            locked(&self.inputs.leases).remove(&self.id);
        }
    }
}

impl Inputs {
    pub(crate) fn new(context: Arc<WorkerContext>, node: NodeId) -> Arc<Self> {
        Arc::new(Self {
            context,
            node,
            address: Mutex::default(),
            orders: watch::Sender::new(None),
            jobs: Mutex::default(),
            leases: Mutex::default(),
            caches: Mutex::default(),
            active_repair: Mutex::default(),
            locks: InputLocks::default(),
            changed: Notify::new(),
        })
    }

    pub(crate) fn context(&self) -> Arc<WorkerContext> {
        Arc::clone(&self.context)
    }

    /// Sets the address at which other nodes reach this store.
    pub(crate) fn set_address(&self, address: &str) {
        address.clone_into(&mut locked(&self.address));
    }

    /// Discards the previous orders, which may come from a lost cluster with the same job ids.
    pub(crate) fn on_session_opened(&self) {
        self.orders.send_replace(None);
    }

    pub(crate) fn apply_orders(self: &Arc<Self>, orders: InputOrders) {
        self.store().set_pinned(orders.pinned.clone());
        // A pinned input is protected from eviction, so its lease is no longer needed.
        locked(&self.leases).retain(|id, _| !orders.pinned.contains(id));
        self.set_repair(orders.repair.clone());
        self.orders.send_replace(Some(orders));
        self.changed.notify_one();
    }

    /// Calls `report` immediately and then on every change, until the future is dropped.
    pub(crate) async fn report_loop(self: Arc<Self>, report: impl Fn(InputReport)) {
        let mut last = None;
        loop {
            locked(&self.leases).retain(|_, (_, touched)| touched.elapsed() < LEASE);
            let current = self.report().await;
            let period = match current.staging.is_empty() {
                true => IDLE_REPORT_PERIOD,
                false => REPORT_PERIOD,
            };
            if last.as_ref() != Some(&current) {
                report(current.clone());
                last = Some(current);
            }
            // Wake up on a change or after `period`, whichever comes first.
            let _ = timeout(period, self.changed.notified()).await;
        }
    }

    /// Builds the report for the leader. Reads the staging tasks before the store, so that an input
    /// that finishes in between appears in at least one of them.
    async fn report(&self) -> InputReport {
        let staging = self.staging();
        let failed = locked(&self.active_repair)
            .as_ref()
            .and_then(RepairTask::failure);
        let copied = locked(&self.active_repair)
            .as_ref()
            .and_then(RepairTask::copied);
        let copy_cost = locked(&self.active_repair)
            .as_ref()
            .and_then(RepairTask::cost);
        let store = self.store().clone();
        let mut held = run_on_thread(move || store.complete_inputs()).await;
        if let Some(orders) = &*self.orders.borrow() {
            // Put pinned inputs first, since the report is truncated.
            held.sort_by_key(|id| !orders.pinned.contains(id));
        }
        InputReport {
            held: held.into_iter().take(MAX_REPORTED_INPUTS).collect(),
            staging,
            failed,
            copied,
            copy_cost,
        }
    }

    fn staging(&self) -> BTreeMap<JobId, JobStaging> {
        let mut jobs = locked(&self.jobs);
        jobs.retain(|_, task| task.strong_count() > 0);
        let staging = |(job, task): (&JobId, &Weak<StagingTask>)| {
            let task = task.upgrade()?;
            let staging = JobStaging {
                status: task.progress.status(),
                progress_counter: task.progress.ticks(),
                proposed: locked(&task.proposed).clone(),
            };
            Some((job.clone(), staging))
        };
        jobs.iter().filter_map(staging).collect()
    }

    /// Gets or creates the staging task of `job`. Its progress is reported until all callers drop
    /// it.
    pub(crate) fn staging_task(&self, job: &JobId) -> Arc<StagingTask> {
        let mut jobs = locked(&self.jobs);
        let task = jobs.get(job).and_then(Weak::upgrade).unwrap_or_default();
        jobs.insert(job.clone(), Arc::downgrade(&task));
        self.changed.notify_one();
        task
    }

    /// Waits for an order for `job` that satisfies `predicate`. With `|_| true`, this returns the
    /// current order as soon as there is one.
    async fn wait_for_order(
        &self,
        job: &JobId,
        predicate: impl Fn(&JobInputOrder) -> bool,
    ) -> JobInputOrder {
        let order = |orders: &Option<InputOrders>| orders.as_ref()?.jobs.get(job).cloned();
        let mut orders = self.orders.subscribe();
        let result = orders
            .wait_for(|orders| order(orders).as_ref().is_some_and(&predicate))
            .await;
        result
            .ok()
            .and_then(|orders| order(&orders))
            .unwrap_or_default()
    }

    fn lease(&self, claim: &Arc<Claim>) {
        locked(&self.leases).insert(claim.id(), (Arc::clone(claim), Instant::now()));
        self.changed.notify_one();
    }

    fn own_source(&self) -> InputSource {
        InputSource {
            node: self.node.clone(),
            address: locked(&self.address).clone(),
        }
    }

    fn store(&self) -> &Store {
        &self.context.store
    }
}
