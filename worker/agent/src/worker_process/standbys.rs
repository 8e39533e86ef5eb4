//! Keeps a *standby* for each script that trains on this node: a process that has done the slow
//! part of a worker's start, and becomes the job's next worker here.
//!
//! A task for each job owns the standby. It dismisses that when memory is short, and ends when the
//! job's last [`StandbyKeeper`] is dropped.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use convoy_common::ids::JobId;
use convoy_common::owner::OwnerToken;
use convoy_session::agent::Assignment;
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tracing::Instrument;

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
    End,
}

#[derive(Debug)]
struct Task {
    job: JobId,
    token: OwnerToken,
    requests: mpsc::WeakUnboundedSender<Request>,
    handle: JoinHandle<()>,
}

#[derive(Debug, Default)]
pub(crate) struct Standbys(Mutex<Vec<Task>>);

impl Standbys {
    /// Returns when their processes and files are gone.
    pub(crate) async fn dismiss_all(&self) {
        let tasks = std::mem::take(&mut *locked(&self.0));
        for task in tasks {
            // Otherwise the task is ending already.
            if let Some(requests) = task.requests.upgrade() {
                let _ = requests.send(Request::End);
            }
            let _ = task.handle.await;
        }
    }
}

/// A worker's handle on the task of its job.
pub(super) struct StandbyKeeper(mpsc::UnboundedSender<Request>);

impl StandbyKeeper {
    pub(super) fn new(context: &Arc<WorkerContext>, assignment: &Assignment) -> Self {
        let (job, token) = (assignment.worker.job.clone(), assignment.owner.token);
        let mut tasks = locked(&context.standbys.0);
        tasks.retain(|task| !task.handle.is_finished());
        let mut own_tasks = tasks
            .iter()
            .filter(|task| task.job == job && task.token == token);
        if let Some(sender) = own_tasks.find_map(|task| task.requests.upgrade()) {
            return Self(sender);
        }
        let (sender, requests) = mpsc::unbounded_channel();
        let work = keep(Arc::clone(context), requests);
        tasks.push(Task {
            handle: tokio::spawn(work.instrument(tracing::info_span!("standby", %job))),
            requests: sender.downgrade(),
            job,
            token,
        });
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

async fn keep(context: Arc<WorkerContext>, mut requests: mpsc::UnboundedReceiver<Request>) {
    let mut standby: Option<Standby> = None;
    let mut min_available_bytes = 0;
    loop {
        let request = tokio::select! {
            request = requests.recv() => request,
            () = wait_until_unfit(&context, standby.as_ref(), min_available_bytes) => {
                if let Some(unfit) = standby.take() {
                    standby = replace(&context, unfit).await;
                }
                continue;
            }
        };
        match request {
            Some(Request::Start { .. }) if standby.is_some() => {}
            Some(Request::Start { plan, worker_bytes }) => {
                min_available_bytes = worker_bytes;
                standby = start(&context, *plan, worker_bytes).await;
            }
            Some(Request::Take(reply)) => {
                // If the launch has been cancelled, the standby stays.
                standby = standby.and_then(|standby| reply.send(standby).err());
            }
            Some(Request::End) | None => break,
        }
    }
    if let Some(standby) = standby {
        standby.dismiss(&context).await;
    }
}

async fn start(context: &WorkerContext, plan: StandbyPlan, worker_bytes: u64) -> Option<Standby> {
    let available_mib = memory::available_bytes() >> 20;
    let needed_mib = (MIN_AVAILABLE_WORKERS * worker_bytes) >> 20;
    if available_mib < needed_mib {
        tracing::info!(available_mib, needed_mib, "too little memory for a standby");
        return None;
    }
    log_start(plan.start(context).await)
}

async fn replace(context: &WorkerContext, unfit: Standby) -> Option<Standby> {
    if unfit.has_exited() {
        tracing::info!("the standby has exited, since it can't load the job ahead of time");
        return log_start(unfit.fall_back(context).await);
    }
    unfit.dismiss(context).await;
    None
}

fn log_start(outcome: anyhow::Result<Standby>) -> Option<Standby> {
    match &outcome {
        Ok(standby) => tracing::info!(pid = standby.pid(), "started a standby"),
        Err(error) => tracing::warn!(error = error_text(error), "the job has no standby"),
    }
    outcome.ok()
}

/// Completes when the standby has exited, exceeds a limit, or takes memory that others need.
async fn wait_until_unfit(
    context: &WorkerContext,
    standby: Option<&Standby>,
    min_available_bytes: u64,
) {
    let Some(standby) = standby else {
        return std::future::pending().await;
    };
    let exit_or_shortage = async {
        while !standby.has_exited() {
            if memory::available_bytes() < min_available_bytes {
                return tracing::info!("ending the standby, since memory is short");
            }
            sleep(CHECK_PERIOD).await;
        }
    };
    tokio::select! {
        () = exit_or_shortage => {}
        violation = standby.wait_for_violation(context) => {
            tracing::warn!(%violation, "ending the standby");
        }
    }
}
