//! A group of workers of any contender: what runs, whom to disturb, and who puts a new one in the place of one that is lost.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Context;
use convoy_output::eprint_line;
use convoy_process::Spawner;
use serde_json::json;

use super::super::elastic::{BATCH, ElasticJob, Size};
use super::super::python::Python;
use super::turn::Stage;
use super::{COORDINATORS, Contender, MEMBERS, Timers};
use crate::certificates::Security;
use crate::hosts::{Host, Hosts};
use crate::member::Member;
use crate::processes::children;
use crate::steps::{Format, Steps, Watched};
use crate::workplace::eventually;

const SCRIPT: &str = concat!(
    include_str!("../small_cnn.py"),
    include_str!("../recovery.py")
);
/// Importing PyTorch takes ten seconds on a cold disk; more than this is a hang.
const START_LIMIT: Duration = Duration::from_secs(120);
/// The lighthouse of torchft looks for changes as often as it does by default, or more often with shorter heartbeats.
const TICK_MS: u32 = 100;
/// Heartbeats within the time after which one is missed; torchft's default sends one every 100 ms.
const HEARTBEATS_WITHIN: u32 = 10;
const HEARTBEAT_MS: u32 = 100;

/// Workers that train together until this is dropped.
pub(super) enum Group {
    Convoy(Box<ElasticJob>),
    Torchrun(Torchrun),
    Torchft(Torchft),
}

/// `torchrun`, and the workers that it starts and starts again.
pub(super) struct Torchrun {
    launcher: Member,
    program: String,
    steps: Steps,
}

/// A lighthouse and replicas; in the place of one that is lost this process starts another.
pub(super) struct Torchft {
    lighthouse: Member,
    replicas: Vec<Member>,
    scripts: Scripts,
    steps: Steps,
}

/// How the script is started.
struct Scripts {
    python: Python,
    config: String,
    folder: PathBuf,
    center: Host,
    nodes: Vec<Host>,
}

impl Group {
    /// Starts `contender` below `folder`.
    pub(super) async fn start(
        stage: Stage<'_>,
        contender: Contender,
        timers: Timers,
    ) -> anyhow::Result<Self> {
        let Stage {
            spawner,
            hosts,
            folder,
            dataset,
            python,
        } = stage;
        let scripts = || {
            let python = python.context("contenders of Python need one")?;
            Scripts::write(python, hosts, folder, timers)
        };
        match contender {
            Contender::Convoy | Contender::ConvoyTls => {
                let size = Size {
                    security: if contender == Contender::ConvoyTls {
                        Security::Tls
                    } else {
                        Security::Plaintext
                    },
                    coordinators: COORDINATORS,
                    workers: MEMBERS as u32,
                };
                let job = ElasticJob::start(spawner, hosts, folder, dataset, size).await?;
                Ok(Self::Convoy(Box::new(job)))
            }
            Contender::Torchrun => Ok(Self::Torchrun(Torchrun::start(spawner, &scripts()?)?)),
            Contender::Torchft { .. } => {
                Ok(Self::Torchft(Torchft::start(spawner, scripts()?).await?))
            }
        }
    }

    /// The process at `place`, from 0.
    pub(super) async fn process(&self, place: usize) -> anyhow::Result<u32> {
        match self {
            Self::Convoy(job) => job.worker(place).await,
            Self::Torchrun(torchrun) => torchrun.worker(place).await,
            Self::Torchft(torchft) => {
                let replica = torchft.replicas.get(place);
                Ok(replica.context("there is no such replica")?.pid())
            }
        }
    }

    /// After the one at `place` was killed: starts another, where this is not what the contender does itself.
    pub(super) fn replace(&mut self, spawner: &Spawner, place: usize) -> anyhow::Result<()> {
        match self {
            Self::Convoy(_) | Self::Torchrun(_) => Ok(()),
            Self::Torchft(torchft) => {
                torchft.replicas[place] = torchft.scripts.replica(spawner, place)?;
                Ok(())
            }
        }
    }
}

impl Watched for Group {
    fn steps(&mut self) -> &mut Steps {
        match self {
            Self::Convoy(job) => job.steps(),
            Self::Torchrun(torchrun) => &mut torchrun.steps,
            Self::Torchft(torchft) => &mut torchft.steps,
        }
    }

    async fn tend(&mut self, spawner: &Spawner) -> anyhow::Result<()> {
        match self {
            Self::Convoy(job) => job.tend(spawner).await,
            Self::Torchrun(torchrun) => torchrun.launcher.check(),
            Self::Torchft(torchft) => torchft.tend(spawner),
        }
    }
}

impl Torchrun {
    fn start(spawner: &Spawner, scripts: &Scripts) -> anyhow::Result<Self> {
        let launcher = scripts.member(spawner, &scripts.center, "torchrun", 0)?;
        let program = scripts.python.name();
        Ok(Self {
            launcher,
            program,
            steps: scripts.steps(),
        })
    }

    async fn worker(&self, place: usize) -> anyhow::Result<u32> {
        eventually("the workers of torchrun", START_LIMIT, async || {
            self.launcher.check()?;
            let mut workers = children(self.launcher.pid(), &self.program)?;
            workers.sort_unstable();
            // Between two starts there are fewer.
            Ok((workers.len() == MEMBERS).then(|| workers[place]))
        })
        .await
    }
}

impl Torchft {
    async fn start(spawner: &Spawner, scripts: Scripts) -> anyhow::Result<Self> {
        let lighthouse = scripts.member(spawner, &scripts.center, "lighthouse", 0)?;
        let address = scripts.folder.join("lighthouse");
        eventually("torchft's lighthouse", START_LIMIT, async || {
            lighthouse.check()?;
            Ok(address.exists().then_some(()))
        })
        .await?;
        let replicas = (0..MEMBERS).map(|place| scripts.replica(spawner, place));
        Ok(Self {
            lighthouse,
            replicas: replicas.collect::<anyhow::Result<_>>()?,
            steps: scripts.steps(),
            scripts,
        })
    }

    /// Starts replicas again that ended, as a launcher would.
    fn tend(&mut self, spawner: &Spawner) -> anyhow::Result<()> {
        self.lighthouse.check()?;
        for (place, replica) in self.replicas.iter_mut().enumerate() {
            if let Err(ended) = replica.check() {
                eprint_line(format_args!("started again: {ended:#}"));
                *replica = self.scripts.replica(spawner, place)?;
            }
        }
        Ok(())
    }
}

impl Scripts {
    fn write(
        python: &Python,
        hosts: &Hosts,
        folder: &Path,
        timers: Timers,
    ) -> anyhow::Result<Self> {
        let script = folder.join("recovery.py");
        std::fs::write(&script, Python::whole(SCRIPT))
            .with_context(|| format!("can't write {}", script.display()))?;
        let lost_after_ms = timers.heartbeat_timeout_ms;
        let config = json!({
            "folder": folder,
            "members": MEMBERS,
            "batch": BATCH,
            "timeout_ms": timers.collective_timeout_ms,
            "join_timeout_ms": START_LIMIT.as_millis() as u64,
            "tick_ms": TICK_MS.min(lost_after_ms / HEARTBEATS_WITHIN).max(1),
            "heartbeat_timeout_ms": lost_after_ms,
            "heartbeat_ms": HEARTBEAT_MS.min(lost_after_ms / HEARTBEATS_WITHIN).max(1),
        });
        Ok(Self {
            python: python.clone(),
            config: config.to_string(),
            folder: folder.to_owned(),
            center: hosts.center().clone(),
            nodes: (0..MEMBERS)
                .map(|place| hosts.node(place).clone())
                .collect(),
        })
    }

    fn replica(&self, spawner: &Spawner, place: usize) -> anyhow::Result<Member> {
        self.member(spawner, &self.nodes[place], "replica", place)
    }

    fn member(
        &self,
        spawner: &Spawner,
        host: &Host,
        role: &str,
        place: usize,
    ) -> anyhow::Result<Member> {
        let script = self.folder.join("recovery.py");
        let mut command: Command = self.python.file(&script);
        command
            .args([role, "--config", &self.config])
            .args(["--member", &place.to_string()])
            .args(["--address", &host.address.to_string()])
            .env("OMP_NUM_THREADS", "1")
            .env("MKL_NUM_THREADS", "1")
            // As Convoy sets it for its workers.
            .env("OMP_WAIT_POLICY", "passive")
            .env("GLOO_SOCKET_IFNAME", host.interface())
            // Otherwise workers that torchrun starts again find addresses of the last ones in its store, and may try them for ever.
            .env("TORCH_DISABLE_SHARE_RDZV_TCP_STORE", "1");
        let log = self.folder.join(format!("{role}-{place}.log"));
        Member::start_on(host, spawner, &format!("{role} {place}"), &command, &log)
    }

    fn steps(&self) -> Steps {
        Steps::new(vec![self.folder.clone()], Format::Lines)
    }
}
