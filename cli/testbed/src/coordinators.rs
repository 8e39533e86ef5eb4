//! Starts, kills and restarts local coordinator processes for benchmarks and chaos runs.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow};
use convoy_client::{Caller, CoordinatorsClient, Endpoints};
use convoy_process::sibling_binary;
use convoy_proto::v1;

use crate::certificates::{Security, Signer};
use crate::child_process::{ChildProcess, Replicas};
use crate::coordinator_files::CoordinatorFiles;
use crate::hosts::Host;
use crate::polling::eventually;

/// Covers creating the log files and electing a leader.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// Shared by all coordinators.
const CREDENTIALS_DIR: &str = "credentials";

/// The coordinators of one cluster, each with its own data folder.
pub struct LocalCoordinators {
    host: Host,
    folder: PathBuf,
    addresses: Vec<SocketAddr>,
    pub members: Replicas,
    caller: Caller,
    /// `None` without TLS.
    pub signer: Option<Signer>,
}

impl LocalCoordinators {
    /// Starts `count` coordinators on `host`, with their data under `folder`, and waits for a
    /// leader. `extra_config` is added to each TOML configuration.
    pub async fn start(
        host: &Host,
        folder: &Path,
        count: usize,
        security: Security,
        extra_config: &str,
    ) -> anyhow::Result<Self> {
        let addresses = host.free_addresses(count)?;
        let mut endpoints = Endpoints::new(addresses.iter().map(|address| (*address).into()))?;
        let signer = match security {
            Security::Tls => Some(Signer::create(&folder.join(CREDENTIALS_DIR))?),
            Security::Plaintext => None,
        };
        if let Some(signer) = &signer {
            endpoints = endpoints.with_credentials(signer.coordinator()?);
        }
        let mut coordinators = Self {
            host: host.clone(),
            folder: folder.to_owned(),
            addresses,
            members: Replicas::default(),
            caller: Caller::new(endpoints),
            signer,
        };
        for index in 0..count {
            coordinators.write_config(index, extra_config)?;
            let process = coordinators.start_member(index, &["--create-cluster"])?;
            coordinators.members.processes.push(Some(process));
        }
        coordinators.leader().await?;
        // Until now the caller has used a coordinator's certificate. From here on it is an admin.
        if let Some(signer) = &coordinators.signer {
            let admin = signer.admin(coordinators.caller()).await?;
            coordinators.caller =
                Caller::new(coordinators.endpoints().clone().with_credentials(admin));
        }
        Ok(coordinators)
    }

    fn start_member(&self, index: usize, extra_args: &[&str]) -> anyhow::Result<ChildProcess> {
        let files = self.files(index);
        let mut command = files.command(&sibling_binary("convoy-coordinator")?);
        command.args(extra_args);
        let name = format!("coordinator {}", files.id);
        ChildProcess::start_in(&self.host.namespace, &name, &command, &files.log())
    }

    fn files(&self, index: usize) -> CoordinatorFiles<'_> {
        CoordinatorFiles {
            folder: &self.folder,
            id: index as u64 + 1,
        }
    }

    fn write_config(&self, index: usize, extra_config: &str) -> anyhow::Result<()> {
        let files = self.files(index);
        let access = match self.signer {
            Some(_) => format!("credentials = \"{CREDENTIALS_DIR}\""),
            // Acceptable, because only processes on this machine can reach the cluster.
            None => "insecure = true".to_owned(),
        };
        let data_dir = format!("coordinator-{}", files.id);
        let settings = format!("data_dir = \"{data_dir}\"\n{access}\n{extra_config}");
        let peers = (1..).zip(self.addresses.iter().copied());
        files.write_config(self.addresses[index], &settings, peers)
    }

    pub fn endpoints(&self) -> &Endpoints {
        self.caller.endpoints()
    }

    /// A new, independent caller, which finds the leader as any client does.
    pub fn caller(&self) -> Caller {
        Caller::new(self.caller.endpoints().clone())
    }

    /// Waits until a coordinator reports itself as leader, and returns its index.
    pub async fn leader(&self) -> anyhow::Result<usize> {
        let coordinators = CoordinatorsClient::new(self.caller());
        let leader = eventually("a leader to be elected", START_TIMEOUT, async || {
            self.members.check()?;
            let status = coordinators.status().await.ok();
            let leader_status =
                status.filter(|status| status.role() == v1::CoordinatorRole::Leader);
            // Ids start at 1, and indexes at 0.
            Ok(leader_status.and_then(|status| usize::try_from(status.id).ok()?.checked_sub(1)))
        });
        leader.await
    }

    /// The leader's address and process.
    pub async fn leader_process(&self) -> anyhow::Result<(SocketAddr, &ChildProcess)> {
        let index = self.leader().await?;
        let process = self.members.processes.get(index).and_then(Option::as_ref);
        let process = process.with_context(|| format!("coordinator {} was stopped", index + 1))?;
        Ok((self.addresses[index], process))
    }

    /// The index and exit reason of each coordinator that is not running.
    pub(crate) fn exited(&self) -> Vec<(usize, anyhow::Error)> {
        let members = self.members.processes.iter().enumerate();
        let exited = members.filter_map(|(index, process)| {
            let result = match process {
                Some(process) => process.check(),
                None => Err(anyhow!("coordinator {} was stopped", index + 1)),
            };
            Some((index, result.err()?))
        });
        exited.collect()
    }

    /// Restarts an exited coordinator without waiting for it.
    pub(crate) fn respawn(&mut self, index: usize) -> anyhow::Result<()> {
        self.members.processes[index] = Some(self.start_member(index, &[])?);
        Ok(())
    }

    /// Restarts a killed coordinator and waits until it has caught up with the leader.
    pub async fn restart(&mut self, index: usize) -> anyhow::Result<()> {
        self.respawn(index)?;
        let coordinators = CoordinatorsClient::new(self.caller());
        eventually("a coordinator to catch up", START_TIMEOUT, async || {
            self.members.check()?;
            let Ok(status) = coordinators.status().await else {
                return Ok(None);
            };
            let mut members = status.members.iter();
            let restarted = members.find(|member| member.id == index as u64 + 1);
            let progress = restarted.and_then(|member| member.progress.as_ref());
            let is_caught_up = progress.is_some_and(|progress| {
                progress.is_active && progress.matched >= status.last_index
            });
            Ok(is_caught_up.then_some(()))
        })
        .await
    }
}
