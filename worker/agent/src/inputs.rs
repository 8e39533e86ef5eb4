//! The node's input store at work: the inputs of a job are staged before its workers start, other
//! nodes and `convoy submit` are served, and the leader learns what is here.
//!
//! **Invariant:** a worker starts only when every file of its job's pinned inputs is here with the
//! pinned content, and they are claimed while it runs.

mod fetching;
mod members;
mod origins;
mod repairing;
mod serving;
mod staging;
mod turns;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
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

use crate::life::Workplace;
use repairing::Repairing;
use turns::Turns;

pub(crate) use serving::StoreService;
pub(crate) use staging::Staged;

/// How often progress is reported.
const REPORT_PERIOD: Duration = Duration::from_secs(1);
/// How often the store is looked at otherwise: somebody may have emptied it.
const IDLE_REPORT_PERIOD: Duration = Duration::from_secs(5);
/// An upload is kept so long for the job that is about to be submitted with it.
pub(crate) const LEASE: Duration = Duration::from_secs(600);

/// Everything about inputs on this node.
#[derive(Debug)]
pub(crate) struct Inputs {
    workplace: Arc<Workplace>,
    node: NodeId,
    /// Where this agent is a source for others, once it listens.
    address: Mutex<String>,
    orders: watch::Sender<Orders>,
    /// The jobs that somebody waits for.
    jobs: Mutex<BTreeMap<JobId, Weak<JobWork>>>,
    /// Uploads that no job has pinned yet, each with when it was last touched.
    leases: Mutex<BTreeMap<Digest, (Arc<Claim>, Instant)>>,
    /// Networks that came from the coordinators, by SHA-256.
    networks: Mutex<BTreeMap<String, Digest>>,
    repairing: Mutex<Option<Repairing>>,
    turns: Turns,
    /// The report is out of date.
    changed: Notify,
}

#[derive(Clone, Debug)]
enum Orders {
    /// No leader has said yet.
    Awaited,
    /// The leader is of a build that knows nothing of inputs.
    Never,
    Given(InputOrders),
}

/// Work on the inputs of one job, which ends when nobody waits for it.
#[derive(Debug, Default)]
struct JobWork {
    progress: Arc<Progress>,
    proposed: Mutex<convoy_common::inputs::Pins>,
    /// Workers that start together share one result.
    staged: tokio::sync::OnceCell<Arc<Staged>>,
}

impl Drop for JobWork {
    fn drop(&mut self) {
        self.progress.cancel();
    }
}

/// A call that brings an upload here. If it ends before all has arrived, so does the lease: the
/// sender may be gone, and reserves again otherwise.
struct Transfer<'a> {
    inputs: &'a Inputs,
    id: Digest,
}

impl Drop for Transfer<'_> {
    fn drop(&mut self) {
        self.inputs.store().touch(&self.id);
        if !self.inputs.store().is_complete(&self.id) {
            locked(&self.inputs.leases).remove(&self.id);
        }
    }
}

impl Inputs {
    pub(crate) fn new(workplace: Arc<Workplace>, node: NodeId) -> Arc<Self> {
        Arc::new(Self {
            workplace,
            node,
            address: Mutex::default(),
            orders: watch::Sender::new(Orders::Awaited),
            jobs: Mutex::default(),
            leases: Mutex::default(),
            networks: Mutex::default(),
            repairing: Mutex::default(),
            turns: Turns::default(),
            changed: Notify::new(),
        })
    }

    /// Other nodes reach this store at `address`.
    pub(crate) fn serves_at(&self, address: &str) {
        address.clone_into(&mut locked(&self.address));
    }

    /// The old orders may be of a lost cluster, whose jobs had the same ids.
    pub(crate) fn session_opened(&self) {
        self.orders.send_replace(Orders::Awaited);
    }

    /// The leader has said whether it gives orders about inputs.
    pub(crate) fn welcomed(&self, orders_inputs: bool) {
        if !orders_inputs {
            self.store().set_pinned(BTreeSet::new());
            self.orders.send_replace(Orders::Never);
        }
    }

    pub(crate) fn obey(self: &Arc<Self>, orders: InputOrders) {
        self.store().set_pinned(orders.pinned.clone());
        locked(&self.leases).retain(|id, _| !orders.pinned.contains(id));
        self.repair(orders.repair.clone());
        self.orders.send_replace(Orders::Given(orders));
        self.changed.notify_one();
    }

    /// Calls `report` at once and then with every change, for as long as it is polled.
    pub(crate) async fn keep_reporting(self: Arc<Self>, report: impl Fn(InputReport)) {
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
            let _ = timeout(period, self.changed.notified()).await;
        }
    }

    /// What is held is read last, so that it includes whatever is no longer staged.
    async fn report(&self) -> InputReport {
        let staging = self.staging();
        let failed = locked(&self.repairing)
            .as_ref()
            .and_then(Repairing::failure);
        let store = self.store().clone();
        let mut held = run_on_thread(move || store.complete_inputs()).await;
        if let Orders::Given(orders) = &*self.orders.borrow() {
            held.sort_by_key(|id| !orders.pinned.contains(id));
        }
        InputReport {
            held: held.into_iter().take(MAX_REPORTED_INPUTS).collect(),
            staging,
            failed,
        }
    }

    fn staging(&self) -> BTreeMap<JobId, JobStaging> {
        let mut jobs = locked(&self.jobs);
        jobs.retain(|_, work| work.strong_count() > 0);
        let staging = |(job, work): (&JobId, &Weak<JobWork>)| {
            let work = work.upgrade()?;
            let staging = JobStaging {
                status: work.progress.status(),
                progress_counter: work.progress.ticks(),
                proposed: locked(&work.proposed).clone(),
            };
            Some((job.clone(), staging))
        };
        jobs.iter().filter_map(staging).collect()
    }

    /// The work on `job`, which is reported until the last of those who asked drops it.
    fn work_on(&self, job: &JobId) -> Arc<JobWork> {
        let mut jobs = locked(&self.jobs);
        let work = jobs.get(job).and_then(Weak::upgrade).unwrap_or_default();
        jobs.insert(job.clone(), Arc::downgrade(&work));
        self.changed.notify_one();
        work
    }

    /// The order for `job`, as soon as there is one that is `wanted`.
    async fn order(&self, job: &JobId, wanted: impl Fn(&JobInputOrder) -> bool) -> JobInputOrder {
        let order = |orders: &Orders| match orders {
            Orders::Awaited => None,
            Orders::Never => Some(JobInputOrder::default()),
            Orders::Given(orders) => orders.jobs.get(job).cloned(),
        };
        let mut orders = self.orders.subscribe();
        let found = orders
            .wait_for(|orders| order(orders).as_ref().is_some_and(&wanted))
            .await;
        found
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
        &self.workplace.store
    }
}

fn locked<T>(value: &Mutex<T>) -> MutexGuard<'_, T> {
    value.lock().unwrap_or_else(PoisonError::into_inner)
}

/// An error with its causes, each once: many errors already quote theirs.
pub(crate) fn sentence(error: &anyhow::Error) -> String {
    let causes = error.chain().skip(1).map(ToString::to_string);
    causes.fold(error.to_string(), |text, cause| {
        match text.contains(&cause) {
            true => text,
            false => format!("{text}: {cause}"),
        }
    })
}
