//! A common interface to Convoy, torchrun and torchft for benchmarks with faults: start the
//! workers, find their PIDs, and replace lost ones.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Context;
use convoy_output::eprint_line;
use convoy_process::default_environment;
use convoy_testbed::certificates::Security;
use convoy_testbed::child_process::ChildProcess;
use convoy_testbed::hosts::{Host, Hosts};
use convoy_testbed::polling::eventually;
use convoy_testbed::steps::{StepFormat, StepReader};
use serde_json::{Value, json};

use super::{Competitor, RecoveryBench, Timeouts, WORKERS};
use crate::elastic_job::{BATCH, ElasticJob};
use crate::processes::children;
use crate::python::Python;
use crate::timeline::Timeline;
use crate::training_group::TrainingGroup;

const SCRIPT: &str = concat!(
    include_str!("../small_cnn.py"),
    include_str!("../spares/sleeping.py"),
    include_str!("../recovery.py")
);
/// Importing PyTorch takes ten seconds on a cold disk; more than this is a hang.
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// The default poll interval of torchft's lighthouse; lowered for short heartbeat timeouts.
const TICK_MS: u32 = 100;
/// Short timeouts get more frequent heartbeats, so that at least this many fit into one.
const HEARTBEATS_PER_TIMEOUT: u32 = 10;
/// torchft's default interval between heartbeats.
const HEARTBEAT_MS: u32 = 100;

/// Workers that train together until this is dropped.
pub(crate) enum WorkerGroup {
    Convoy(Box<ElasticJob>),
    Torchrun(Torchrun),
    Torchft(Torchft),
}

/// The `torchrun` launcher, which starts and restarts its own workers.
pub(crate) struct Torchrun {
    launcher: ChildProcess,
    program: String,
    workers: usize,
    steps: StepReader,
}

/// torchft's lighthouse (its coordinator) and replicas. The benchmark restarts lost replicas.
pub(crate) struct Torchft {
    lighthouse: ChildProcess,
    replicas: Vec<ChildProcess>,
    runner: ScriptRunner,
    steps: StepReader,
}

/// What torchrun or torchft trains.
pub(crate) struct PeerJob {
    pub(crate) workers: usize,
    /// The global batch size while no worker is missing.
    pub(crate) batch: u32,
    /// If set, the model of `sleeping.py` is trained with these parameters instead of the small
    /// CNN.
    pub(crate) sleep: Option<Value>,
}

/// Starts `recovery.py` in one of its roles: torchrun's launcher, or torchft's lighthouse or
/// replica.
pub(crate) struct ScriptRunner {
    python: Python,
    config: String,
    folder: PathBuf,
    hub: Host,
    nodes: Vec<Host>,
}

impl WorkerGroup {
    pub(super) async fn start(
        bench: &RecoveryBench<'_>,
        folder: &Path,
        competitor: Competitor,
        timeouts: Timeouts,
    ) -> anyhow::Result<Self> {
        let runner = || {
            let python = bench
                .python
                .context("the comparison with torchrun and torchft needs Python")?;
            let job = PeerJob {
                workers: WORKERS,
                batch: BATCH,
                sleep: None,
            };
            ScriptRunner::create(python, bench.hosts, folder, &job, timeouts)
        };
        let convoy = async |security| bench.start_convoy(folder, security).await.map(Box::new);
        Ok(match competitor {
            Competitor::Convoy => Self::Convoy(convoy(Security::Plaintext).await?),
            Competitor::ConvoyTls => Self::Convoy(convoy(Security::Tls).await?),
            Competitor::Torchrun => Self::Torchrun(Torchrun::start(&runner()?)?),
            Competitor::Torchft { .. } => Self::Torchft(Torchft::start(runner()?).await?),
        })
    }

    pub(crate) async fn worker_pid(&self, index: usize) -> anyhow::Result<u32> {
        match self {
            Self::Convoy(job) => job.worker_pid(index).await,
            Self::Torchrun(torchrun) => torchrun.worker_pid(index).await,
            Self::Torchft(torchft) => {
                let replica = torchft.replicas.get(index);
                Ok(replica
                    .context("the requested torchft replica does not exist")?
                    .pid())
            }
        }
    }

    /// Starts a replacement for the killed worker `index`, unless the competitor does that itself.
    pub(crate) fn replace(&mut self, index: usize) -> anyhow::Result<()> {
        match self {
            Self::Convoy(_) | Self::Torchrun(_) => Ok(()),
            Self::Torchft(torchft) => {
                torchft.replicas[index] = torchft.runner.start_replica(index)?;
                Ok(())
            }
        }
    }
}

impl TrainingGroup for WorkerGroup {
    fn timeline(&mut self) -> anyhow::Result<Timeline> {
        match self {
            Self::Convoy(job) => job.timeline(),
            Self::Torchrun(Torchrun { steps, .. }) | Self::Torchft(Torchft { steps, .. }) => {
                Ok(Timeline::from_completions(steps.poll()?))
            }
        }
    }

    async fn supervise(&mut self) -> anyhow::Result<()> {
        match self {
            Self::Convoy(job) => job.supervise().await,
            Self::Torchrun(torchrun) => torchrun.launcher.check(),
            Self::Torchft(torchft) => torchft.supervise(),
        }
    }
}

impl Torchrun {
    pub(crate) fn start(runner: &ScriptRunner) -> anyhow::Result<Self> {
        let launcher = runner.start_process(&runner.hub, "torchrun", 0)?;
        let program = runner.python.process_name();
        Ok(Self {
            launcher,
            program,
            workers: runner.nodes.len(),
            steps: runner.steps(),
        })
    }

    async fn worker_pid(&self, index: usize) -> anyhow::Result<u32> {
        eventually("torchrun to start its workers", START_TIMEOUT, async || {
            self.launcher.check()?;
            let mut workers = children(self.launcher.pid(), &self.program)?;
            workers.sort_unstable();
            // Some workers are missing during a restart.
            Ok((workers.len() == self.workers).then(|| workers[index]))
        })
        .await
    }
}

impl Torchft {
    pub(crate) async fn start(runner: ScriptRunner) -> anyhow::Result<Self> {
        let lighthouse = runner.start_process(&runner.hub, "lighthouse", 0)?;
        let address = runner.folder.join("lighthouse");
        eventually("torchft's lighthouse", START_TIMEOUT, async || {
            lighthouse.check()?;
            Ok(address.exists().then_some(()))
        })
        .await?;
        let replicas = (0..runner.nodes.len()).map(|index| runner.start_replica(index));
        Ok(Self {
            lighthouse,
            replicas: replicas.collect::<anyhow::Result<_>>()?,
            steps: runner.steps(),
            runner,
        })
    }

    /// Restarts replicas that have exited, as a launcher would.
    fn supervise(&mut self) -> anyhow::Result<()> {
        self.lighthouse.check()?;
        for (index, replica) in self.replicas.iter_mut().enumerate() {
            if let Err(error) = replica.check() {
                eprint_line(format_args!(
                    "restarting a torchft replica that exited: {error:#}"
                ));
                *replica = self.runner.start_replica(index)?;
            }
        }
        Ok(())
    }
}

impl ScriptRunner {
    pub(crate) fn create(
        python: &Python,
        hosts: &Hosts,
        folder: &Path,
        job: &PeerJob,
        timeouts: Timeouts,
    ) -> anyhow::Result<Self> {
        let script = folder.join("recovery.py");
        std::fs::write(&script, Python::with_protocol(SCRIPT))
            .with_context(|| format!("can't write {}", script.display()))?;
        let lost_after_ms = timeouts.heartbeat_timeout_ms;
        let config = json!({
            "folder": folder,
            "members": job.workers,
        "batch": job.batch,
        "sleep": job.sleep,
            "timeout_ms": timeouts.collective_timeout_ms,
            "join_timeout_ms": START_TIMEOUT.as_millis() as u64,
            "tick_ms": TICK_MS.min(lost_after_ms / HEARTBEATS_PER_TIMEOUT).max(1),
            "heartbeat_timeout_ms": lost_after_ms,
            "heartbeat_ms": HEARTBEAT_MS.min(lost_after_ms / HEARTBEATS_PER_TIMEOUT).max(1),
        });
        Ok(Self {
            python: python.clone(),
            config: config.to_string(),
            folder: folder.to_owned(),
            hub: hosts.hub().clone(),
            nodes: (0..job.workers)
                .map(|index| hosts.node(index).clone())
                .collect(),
        })
    }

    fn start_replica(&self, index: usize) -> anyhow::Result<ChildProcess> {
        self.start_process(&self.nodes[index], "replica", index)
    }

    fn start_process(&self, host: &Host, role: &str, index: usize) -> anyhow::Result<ChildProcess> {
        let script = self.folder.join("recovery.py");
        let mut command: Command = self.python.command_for_file(&script);
        command
            .args([role, "--config", &self.config])
            .args(["--member", &index.to_string()])
            .args(["--address", &host.address.to_string()])
            .env("OMP_NUM_THREADS", "1")
            .env("MKL_NUM_THREADS", "1")
            // Use the same environment that Convoy gives its workers that have no GPU.
            .envs(default_environment(false))
            .env("GLOO_SOCKET_IFNAME", host.interface())
            // Otherwise restarted workers find stale addresses in torchrun's store, and may retry
            // them forever.
            .env("TORCH_DISABLE_SHARE_RDZV_TCP_STORE", "1");
        let log = self.folder.join(format!("{role}-{index}.log"));
        ChildProcess::start_in(&host.namespace, &format!("{role} {index}"), &command, &log)
    }

    fn steps(&self) -> StepReader {
        StepReader::new(vec![self.folder.clone()], StepFormat::Lines)
    }
}
