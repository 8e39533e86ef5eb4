//! Faults that are caused on purpose on this node, for chaos tests; only where the agent was started with `allow_chaos`.
//!
//! [`fault`] says what can be done. [`processes`] and [`disks`] do it at once; connections pass through the [`relay`], which holds them
//! back as [`links`] says. What lasts is undone at its end, at [`Chaos::mend`], and however the agent ends.
//!
//! **Absent:** all of it, relay included, where chaos is not allowed.

mod answers;
mod disks;
mod fault;
mod links;
mod processes;
mod relay;

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use convoy_common::ids::{JobId, WorkerRef};
use convoy_process::{Child, Signal, force_exit};
use convoy_proto::v1;
use tokio::task::{JoinError, JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep};

use crate::life::Workplace;
use answers::{Answer, Answers};
use disks::DiskError;
use fault::{Fault, InvalidFault, LinkFault};
use processes::ProcessError;
use relay::Relay;

/// Between an answer and a fault after which nothing can be said. It leaves within a few milliseconds.
const ANSWER_TIME: Duration = Duration::from_millis(100);

/// Faults that last at the same time; more are a mistake.
const MAX_LASTING: usize = 64;

/// Processes of workers that run.
pub(crate) type Processes = BTreeMap<WorkerRef, Child>;

/// Why a fault was not caused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ChaosError {
    #[error(
        "its agent does not allow chaos: start it with --allow-chaos, or set allow_chaos = true in its configuration file"
    )]
    Forbidden,
    #[error(transparent)]
    Invalid(#[from] InvalidFault),
    #[error("{MAX_LASTING} faults last already: mend it first")]
    TooMany,
    #[error(transparent)]
    Process(#[from] ProcessError),
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error("the thread that works on the disk failed: {0}")]
    Thread(#[from] JoinError),
}

/// Causes faults on this node.
#[derive(Debug)]
pub(crate) struct Chaos {
    relay: Arc<Relay>,
    workplace: Arc<Workplace>,
    /// Each holds what undoes a fault when it is dropped.
    lasting: Mutex<JoinSet<()>>,
    /// Locked while a fault begins, so that one begins after the other: what is mended must have begun.
    answers: tokio::sync::Mutex<Answers>,
}

impl Chaos {
    /// Starts the relay, and leads everything through it that connects this node with others.
    pub(crate) async fn start(mut workplace: Workplace) -> io::Result<(Arc<Self>, Arc<Workplace>)> {
        let (relay, address) = Relay::start(&workplace.data_plane).await?;
        workplace.endpoints = workplace.endpoints.with_relay(address);
        workplace.data_plane.relay = Some(address);
        let workplace = Arc::new(workplace);
        let chaos = Self {
            relay,
            workplace: Arc::clone(&workplace),
            lasting: Mutex::default(),
            answers: Default::default(),
        };
        tracing::warn!(relay = %address, "chaos is allowed on this node");
        Ok((Arc::new(chaos), workplace))
    }

    /// Causes a fault, once for each key, and tells `answer` what was done, in one sentence.
    pub(crate) async fn obey(
        &self,
        fault: Option<v1::NodeFault>,
        processes: &Processes,
        answer: impl FnOnce(Answer),
    ) {
        let mut answers = self.answers.lock().await;
        let key = fault.as_ref().map_or(0, |fault| fault.key);
        if let Some(known) = answers.to(key) {
            return answer(known.clone());
        }
        let keep_and_answer = |done: Result<String, ChaosError>| {
            let done = done.map_err(|error| error.to_string());
            answers.keep(key, &done);
            answer(done);
        };
        self.cause(fault, processes, keep_and_answer).await;
    }

    /// Where nothing could be told any more, it is told first.
    async fn cause(
        &self,
        fault: Option<v1::NodeFault>,
        processes: &Processes,
        answer: impl FnOnce(Result<String, ChaosError>),
    ) {
        match Fault::parse(fault) {
            Err(error) => answer(Err(error.into())),
            Ok(Fault::KillAgent) => {
                answer(Ok(format!(
                    "killed the agent, process {}",
                    std::process::id()
                )));
                sleep(ANSWER_TIME).await;
                force_exit();
            }
            Ok(Fault::Links(links)) if links.coordinators => {
                answer(Ok(links.to_string()));
                sleep(ANSWER_TIME).await;
                self.change_links(links);
            }
            Ok(Fault::Links(links)) => {
                self.change_links(links);
                answer(Ok(links.to_string()));
            }
            Ok(Fault::KillWorker(worker)) => answer(kill(&worker, processes)),
            Ok(Fault::PauseWorker { worker, time }) => {
                answer(self.pause(&worker, processes, time));
            }
            Ok(Fault::DamageCheckpoint { job, step }) => {
                let damaged =
                    self.on_disk(job, move |folder, job| disks::damage(folder, job, step));
                let damaged = damaged.await;
                answer(damaged.map(|slice| format!("damaged {}", slice.display())));
            }
            Ok(Fault::FillDisk {
                job,
                time,
                leave_bytes,
            }) => answer(self.fill(job, time, leave_bytes).await),
            Ok(Fault::Mend) => {
                self.undo_all().await;
                answer(Ok("ended all faults that lasted".to_owned()));
            }
        }
    }

    /// Ends all faults that last.
    pub(crate) async fn mend(&self) {
        let _turn = self.answers.lock().await;
        self.undo_all().await;
    }

    async fn undo_all(&self) {
        self.relay.change(|links| *links = Default::default());
        let mut lasting = std::mem::take(&mut *self.lasting());
        lasting.shutdown().await;
    }
}

impl Chaos {
    fn change_links(&self, fault: LinkFault) {
        let until = Instant::now() + fault.time;
        self.relay.change(|links| {
            if fault.workers {
                links.workers.worsen(fault.slow, until);
            }
            if fault.coordinators {
                links.coordinators.worsen(fault.slow, until);
            }
        });
    }

    fn pause(
        &self,
        worker: &WorkerRef,
        processes: &Processes,
        time: Duration,
    ) -> Result<String, ChaosError> {
        let process = processes.get(worker);
        self.keep(processes::pause(worker, process)?, time)?;
        Ok(format!("paused {worker}{} for {time:?}", named(process)))
    }

    async fn fill(
        &self,
        job: JobId,
        time: Duration,
        leave_bytes: u64,
    ) -> Result<String, ChaosError> {
        let (folder, filler) = self
            .on_disk(job, move |folder, _| {
                let filler = disks::fill(folder, leave_bytes)?;
                Ok((folder.clone(), filler))
            })
            .await?;
        let (bytes, left) = (filler.bytes, filler.left_bytes);
        self.keep(filler, time)?;
        Ok(format!(
            "took {bytes} bytes on the disk of {} for {time:?}, {left} are left",
            folder.display()
        ))
    }

    /// Does something to the checkpoints of a job, on a thread that may wait for the disk.
    async fn on_disk<T: Send + 'static>(
        &self,
        job: JobId,
        work: impl FnOnce(&PathBuf, &JobId) -> Result<T, DiskError> + Send + 'static,
    ) -> Result<T, ChaosError> {
        let spec_file = self.workplace.folders.spec_file(&job);
        let done = spawn_blocking(move || {
            let folder = disks::checkpoints_of(&job, &spec_file)?;
            work(&folder, &job)
        });
        Ok(done.await??)
    }

    /// Drops `fault` after this time, or when all is mended.
    fn keep(&self, fault: impl Send + 'static, time: Duration) -> Result<(), ChaosError> {
        let mut lasting = self.lasting();
        while lasting.try_join_next().is_some() {}
        if lasting.len() >= MAX_LASTING {
            return Err(ChaosError::TooMany);
        }
        lasting.spawn(async move {
            sleep(time).await;
            drop(fault);
        });
        Ok(())
    }

    fn lasting(&self) -> std::sync::MutexGuard<'_, JoinSet<()>> {
        self.lasting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn kill(worker: &WorkerRef, processes: &Processes) -> Result<String, ChaosError> {
    let process = processes.get(worker);
    processes::signal(worker, process, Signal::KILL)?;
    Ok(format!("killed {worker}{}", named(process)))
}

fn named(process: Option<&Child>) -> String {
    process.map_or_else(String::new, |process| {
        format!(", process {}", process.pid())
    })
}
