//! Keeps a *standby* for each script that trains on this node: a process that has done the slow part
//! of a worker's start, and becomes the job's next worker here.
//!
//! A task for each job owns the standby. It dismisses that when memory is short, and ends when the
//! job's last [`StandbyKeeper`] is dropped.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use convoy_common::ids::JobId;
use convoy_session::agent::Assignment;
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;

use super::WorkerContext;
use super::launch::{Standby, StandbyPlan};
use crate::errors::error_text;
use crate::memory;
use crate::sync::locked;

/// How long a standby outlives a worker that has failed, until the replacement is assigned.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(30);
const CHECK_PERIOD: Duration = Duration::from_millis(500);
/// A standby starts only if this many times a worker's memory is available. It takes at most one
/// of these parts, and is dismissed when less than one is left.
const MIN_AVAILABLE_WORKERS: u64 = 3;

enum Request {
    /// Start a standby unless there is one.
    Start {
        plan: Box<StandbyPlan>,
        worker_bytes: u64,
    },
    Take(oneshot::Sender<Standby>),
}

/// The task of each job, by job id and owner token.
#[derive(Debug, Default)]
pub(crate) struct Standbys(Mutex<BTreeMap<(JobId, u64), mpsc::WeakUnboundedSender<Request>>>);

/// A worker's handle on the task of its job.
pub(super) struct StandbyKeeper(mpsc::UnboundedSender<Request>);

impl StandbyKeeper {
    pub(super) fn new(context: &Arc<WorkerContext>, assignment: &Assignment) -> Self {
        let job = assignment.worker.job.clone();
        let key = (job.clone(), assignment.owner.token.0);
        let mut tasks = locked(&context.standbys.0);
        tasks.retain(|_, task| task.strong_count() > 0);
        if let Some(sender) = tasks.get(&key).and_then(mpsc::WeakUnboundedSender::upgrade) {
            return Self(sender);
        }
        let (sender, requests) = mpsc::unbounded_channel();
        tasks.insert(key, sender.downgrade());
        tokio::spawn(keep(Arc::clone(context), job, requests));
        Self(sender)
    }

    pub(super) async fn take(&self) -> Option<Standby> {
        let (reply, standby) = oneshot::channel();
        self.0.send(Request::Take(reply)).ok()?;
        standby.await.ok()
    }

    /// Has a standby started when the worker `pid` sends a byte, which it does once it trains.
    pub(super) async fn serve(
        &self,
        pid: u32,
        socket: Option<UnixStream>,
        plan: Option<StandbyPlan>,
    ) -> ! {
        if let (Some(mut socket), Some(plan)) = (socket, plan)
            && socket.read_u8().await.is_ok()
            && let Some(worker_bytes) = memory::used_bytes(pid)
        {
            // The task runs as long as this handle exists.
            let _ = self.0.send(Request::Start {
                plan: Box::new(plan),
                worker_bytes,
            });
        }
        std::future::pending().await
    }

    /// Keeps the standby for the replacement of a worker that has failed.
    pub(super) fn await_replacement(self) {
        tokio::spawn(async move {
            sleep(REPLACEMENT_TIMEOUT).await;
            drop(self);
        });
    }
}

async fn keep(
    context: Arc<WorkerContext>,
    job: JobId,
    mut requests: mpsc::UnboundedReceiver<Request>,
) {
    let mut standby: Option<Standby> = None;
    let mut min_available_bytes = 0;
    loop {
        let request = tokio::select! {
            request = requests.recv() => request,
            () = sleep(CHECK_PERIOD), if standby.is_some() => {
                let must_go = |own: &mut Standby| must_go(&context, &job, own, min_available_bytes);
                if let Some(standby) = standby.take_if(must_go) {
                    standby.dismiss(&context).await;
                }
                continue;
            }
        };
        match request {
            Some(Request::Start { .. }) if standby.is_some() => {}
            Some(Request::Start { plan, worker_bytes }) => {
                min_available_bytes = worker_bytes;
                standby = start(&context, &job, *plan, worker_bytes).await;
            }
            Some(Request::Take(reply)) => {
                // If the launch has been cancelled, the standby stays.
                standby = standby.and_then(|standby| reply.send(standby).err());
            }
            None => break,
        }
    }
    if let Some(standby) = standby {
        standby.dismiss(&context).await;
    }
}

async fn start(
    context: &WorkerContext,
    job: &JobId,
    plan: StandbyPlan,
    worker_bytes: u64,
) -> Option<Standby> {
    let available_mib = memory::available_bytes() >> 20;
    let needed_mib = (MIN_AVAILABLE_WORKERS * worker_bytes) >> 20;
    if available_mib < needed_mib {
        tracing::info!(%job, available_mib, needed_mib, "too little memory for a standby");
        return None;
    }
    match plan.start(context).await {
        Ok(standby) => {
            tracing::info!(%job, pid = standby.pid, "started a standby");
            Some(standby)
        }
        Err(error) => {
            tracing::warn!(%job, error = error_text(&error), "cannot start a standby");
            None
        }
    }
}

/// Logs the reason if the standby has ended or takes memory that others need.
fn must_go(
    context: &WorkerContext,
    job: &JobId,
    standby: &Standby,
    min_available_bytes: u64,
) -> bool {
    if let Some(exit) = standby.exit() {
        let last_line = standby.last_line();
        tracing::warn!(%job, how = exit.message, last_line, "the standby has ended");
        return true;
    }
    let used_mib = memory::used_bytes(standby.pid).unwrap_or_default() >> 20;
    let is_over_limit = context.limits.memory_mib.is_some_and(|mib| used_mib > mib);
    let is_short = is_over_limit || memory::available_bytes() < min_available_bytes;
    if is_short {
        tracing::info!(%job, used_mib, "dismissing the standby, since memory is short");
    }
    is_short
}
