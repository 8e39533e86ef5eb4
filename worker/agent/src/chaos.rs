//! Injects faults on this node for chaos tests, if the agent was started with `allow_chaos`.
//!
//! [`fault`] defines the faults. [`processes`], [`disks`] and [`simulated`] apply theirs directly.
//! Connections pass through the [`relay`], which delays or blocks them as set in [`links`]. A timed
//! fault is undone when it expires, at [`Chaos::clear_faults`], or when the agent exits.
//!
//! Without `allow_chaos`, none of this runs, not even the relay.

mod disks;
mod fault;
mod links;
mod processes;
mod relay;
mod responses;
mod simulated;
mod worker_faults;

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use convoy_common::diagnostic::Diagnostic;
use convoy_common::ids::{JobId, WorkerRef};
use convoy_process::{Child, Signal, force_exit};
use convoy_proto::v1;
use tokio::task::{JoinError, JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep, timeout};

use crate::sync::locked;
use crate::worker_process::WorkerContext;
use disks::DiskError;
use fault::{Fault, InvalidFault, LinkFault};
use processes::ProcessError;
use relay::Relay;
use responses::{FaultResponse, NO_KEY, ResponseCache};

pub(crate) use simulated::SpotNotices;

/// Time for a response to be sent before a fault that silences the agent. Sending takes a few
/// milliseconds.
const RESPONSE_GRACE: Duration = Duration::from_millis(100);

/// More simultaneous timed faults than this indicate a mistake.
const MAX_ACTIVE_FAULTS: usize = 64;

/// The processes of the running workers.
pub(crate) type Processes = BTreeMap<WorkerRef, Child>;

/// Why a fault was not injected.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ChaosError {
    #[error(
        "its agent does not allow chaos: start it with --allow-chaos, or set allow_chaos = true in its configuration file"
    )]
    Forbidden,
    #[error(transparent)]
    Invalid(#[from] InvalidFault),
    #[error(
        "{MAX_ACTIVE_FAULTS} injected faults are already active on this node, which is the limit; clear them first"
    )]
    TooMany,
    #[error(transparent)]
    Process(#[from] ProcessError),
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(
        "{}",
        Diagnostic::bug(format!("the thread that injects the disk fault failed: {}", .0))
    )]
    Thread(#[from] JoinError),
}

/// Injects faults on this node.
pub(crate) struct Chaos {
    relay: Arc<Relay>,
    context: Arc<WorkerContext>,
    /// The processes of the node's workers, some of which may have exited.
    workers: Arc<Mutex<Vec<Child>>>,
    spot_notices: SpotNotices,
    /// Each task holds a guard that undoes its fault when dropped.
    active_faults: Mutex<JoinSet<()>>,
    /// Locked during injection. This serializes faults, so that clearing them can't miss one that
    /// is still starting.
    responses: tokio::sync::Mutex<ResponseCache>,
}

impl Chaos {
    /// Starts the relay, and routes all connections to other nodes through it.
    pub(crate) async fn start(
        mut context: WorkerContext,
        spot_notices: SpotNotices,
    ) -> io::Result<(Arc<Self>, Arc<WorkerContext>)> {
        let (relay, address) = Relay::start(&context.data_plane).await?;
        context.endpoints = context.endpoints.with_relay(address);
        context.data_plane.relay = Some(address);
        let context = Arc::new(context);
        let chaos = Self {
            relay,
            context: Arc::clone(&context),
            workers: Arc::default(),
            spot_notices,
            active_faults: Mutex::default(),
            responses: Default::default(),
        };
        tracing::warn!(relay = %address, "chaos is allowed on this node: `convoy chaos` can inject faults here");
        Ok((Arc::new(chaos), context))
    }

    /// Makes a new worker subject to the throttling of the whole node.
    pub(crate) fn on_worker_started(&self, process: Child) {
        let mut workers = locked(&self.workers);
        workers.retain(|worker| worker.exit().is_none());
        workers.push(process);
    }

    /// Injects a fault at most once per idempotency key, and passes a one-sentence result to
    /// `respond`.
    pub(crate) async fn handle_request(
        &self,
        fault: Option<v1::NodeFault>,
        processes: &Processes,
        respond: impl FnOnce(FaultResponse),
    ) {
        let mut responses = self.responses.lock().await;
        let key = fault.as_ref().map_or(NO_KEY, |fault| fault.key);
        if let Some(cached) = responses.get(key) {
            return respond(cached.clone());
        }
        let cache_and_respond = |result: Result<String, ChaosError>| {
            let result = result.map_err(|error| error.to_string());
            responses.insert(key, &result);
            respond(result);
        };
        self.inject(fault, processes, cache_and_respond).await;
    }

    /// Injects the fault and then responds. If the fault would prevent a response, responds first.
    async fn inject(
        &self,
        fault: Option<v1::NodeFault>,
        processes: &Processes,
        respond: impl FnOnce(Result<String, ChaosError>),
    ) {
        match Fault::parse(fault) {
            Err(error) => respond(Err(error.into())),
            Ok(Fault::KillAgent) => {
                respond(Ok(format!(
                    "killed the agent, process {}",
                    std::process::id()
                )));
                sleep(RESPONSE_GRACE).await;
                force_exit();
            }
            // This fault cuts or slows the connection that carries the response.
            Ok(Fault::Links(links)) if links.coordinators => {
                respond(Ok(links.to_string()));
                sleep(RESPONSE_GRACE).await;
                self.change_links(links);
            }
            Ok(Fault::Links(links)) => {
                self.change_links(links);
                respond(Ok(links.to_string()));
            }
            Ok(Fault::KillWorker(worker)) => respond(kill(&worker, processes)),
            Ok(Fault::PauseWorker { worker, duration }) => {
                respond(self.pause(&worker, processes, duration));
            }
            Ok(Fault::InWorker(fault)) => respond(self.inject_in_worker(fault)),
            Ok(Fault::Throttle {
                worker,
                percent,
                duration,
            }) => respond(self.throttle(worker, processes, percent, duration)),
            Ok(Fault::SpotNotice { is_seen, period }) => respond(self.reclaim(is_seen, period)),
            Ok(Fault::BucketOutage {
                allows_retries,
                duration,
            }) => respond(self.fail_buckets(allows_retries, duration)),
            Ok(Fault::DamageCheckpoint { job, step }) => {
                let damaged = self.with_checkpoint_folder(job, move |folder, job| {
                    disks::damage(folder, job, step)
                });
                let damaged = damaged.await;
                respond(damaged.map(|slice| format!("damaged {}", slice.display())));
            }
            Ok(Fault::FillDisk {
                job,
                duration,
                leave_bytes,
            }) => respond(self.fill_disk(job, duration, leave_bytes).await),
            Ok(Fault::ClearAll) => {
                self.undo_all().await;
                respond(Ok("cleared all active faults".to_owned()));
            }
        }
    }

    /// Undoes all active faults.
    pub(crate) async fn clear_faults(&self) {
        let _guard = self.responses.lock().await;
        self.undo_all().await;
    }

    async fn undo_all(&self) {
        self.relay.update_links(|links| *links = Default::default());
        self.relay.subscribers.clear_faults();
        let mut active_faults = std::mem::take(&mut *locked(&self.active_faults));
        // Aborting the tasks drops their guards, which undoes the faults.
        active_faults.shutdown().await;
    }
}

impl Chaos {
    fn change_links(&self, fault: LinkFault) {
        let until = Instant::now() + fault.duration;
        self.relay.update_links(|links| {
            if fault.workers {
                links.workers.add_fault(fault.slow, until);
            }
            if fault.coordinators {
                links.coordinators.add_fault(fault.slow, until);
            }
        });
    }

    fn pause(
        &self,
        worker: &WorkerRef,
        processes: &Processes,
        duration: Duration,
    ) -> Result<String, ChaosError> {
        let process = processes.get(worker);
        self.hold_for(processes::pause(worker, process)?, duration)?;
        Ok(format!(
            "paused {worker}{} for {duration:?}",
            pid_suffix(process)
        ))
    }

    fn throttle(
        &self,
        worker: Option<WorkerRef>,
        running: &Processes,
        percent: u32,
        duration: Duration,
    ) -> Result<String, ChaosError> {
        let (name, throttled) = match worker {
            None => ("all workers".to_owned(), Arc::clone(&self.workers)),
            Some(worker) => {
                let process = running.get(&worker).cloned();
                let process = process.ok_or_else(|| ProcessError::NotHere(worker.clone()))?;
                (worker.to_string(), Arc::new(Mutex::new(vec![process])))
            }
        };
        let throttle = processes::throttle(percent, move || locked(&throttled).clone());
        self.start_fault(async move {
            // Throttling ends only by this timeout.
            let _ = timeout(duration, throttle).await;
        })?;
        Ok(format!("throttled {name} by {percent}% for {duration:?}"))
    }

    async fn fill_disk(
        &self,
        job: JobId,
        duration: Duration,
        leave_bytes: u64,
    ) -> Result<String, ChaosError> {
        let (folder, filler) = self
            .with_checkpoint_folder(job, move |folder, _| {
                let filler = disks::fill(folder, leave_bytes)?;
                Ok((folder.clone(), filler))
            })
            .await?;
        let (bytes, left) = (filler.bytes, filler.left_bytes);
        self.hold_for(filler, duration)?;
        Ok(format!(
            "filled {bytes} bytes on the disk of {} for {duration:?}, leaving {left} bytes free",
            folder.display()
        ))
    }

    /// Runs `work` on the job's checkpoint folder, on a blocking thread.
    async fn with_checkpoint_folder<T: Send + 'static>(
        &self,
        job: JobId,
        work: impl FnOnce(&PathBuf, &JobId) -> Result<T, DiskError> + Send + 'static,
    ) -> Result<T, ChaosError> {
        let spec_file = self.context.folders.spec_file(&job);
        let result = spawn_blocking(move || {
            let folder = disks::checkpoint_root(&job, &spec_file)?;
            work(&folder, &job)
        });
        Ok(result.await??)
    }

    /// Drops the guard `fault` after `duration`, or when all faults are cleared.
    fn hold_for(&self, fault: impl Send + 'static, duration: Duration) -> Result<(), ChaosError> {
        self.start_fault(async move {
            sleep(duration).await;
            drop(fault);
        })
    }

    /// Runs `fault` until it completes, or until all faults are cleared.
    fn start_fault(
        &self,
        fault: impl Future<Output = ()> + Send + 'static,
    ) -> Result<(), ChaosError> {
        let mut active_faults = locked(&self.active_faults);
        // Remove the faults that have expired, so that they don't count toward the limit.
        while active_faults.try_join_next().is_some() {}
        if active_faults.len() >= MAX_ACTIVE_FAULTS {
            return Err(ChaosError::TooMany);
        }
        active_faults.spawn(fault);
        Ok(())
    }
}

fn kill(worker: &WorkerRef, processes: &Processes) -> Result<String, ChaosError> {
    let process = processes.get(worker);
    processes::signal(worker, process, Signal::KILL)?;
    Ok(format!("killed {worker}{}", pid_suffix(process)))
}

fn pid_suffix(process: Option<&Child>) -> String {
    process.map_or_else(String::new, |process| {
        format!(", process {}", process.pid())
    })
}
