//! Starts, kills and restarts local coordinator processes for benchmarks and chaos runs.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, anyhow};
use convoy_client::{Caller, CoordinatorsClient, Endpoints};
use convoy_process::{Spawner, sibling_binary};
use convoy_proto::v1;

use crate::certificates::{Security, Signer};
use crate::child_process::ChildProcess;
use crate::hosts::Host;
use crate::support::eventually;

/// Covers creating the log files and electing a leader.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// Shared by all coordinators.
const CREDENTIALS_DIR: &str = "credentials";

/// The coordinators of one cluster, each with its own data folder.
pub(crate) struct LocalCoordinators {
    program: PathBuf,
    host: Host,
    folder: PathBuf,
    addresses: Vec<SocketAddr>,
    members: Vec<Option<ChildProcess>>,
    caller: Caller,
    /// `None` without TLS.
    pub(crate) signer: Option<Signer>,
}

impl LocalCoordinators {
    /// Starts `count` coordinators on `host`, with their data under `folder`, and waits for a
    /// leader. `extra_config` is added to each TOML configuration.
    pub(crate) async fn start(
        spawner: &Spawner,
        host: &Host,
        folder: &Path,
        count: usize,
        security: Security,
        extra_config: &str,
    ) -> anyhow::Result<Self> {
        let addresses = host.free_addresses(count)?;
        let mut endpoints = Endpoints::new(addresses.iter().map(|address| (*address).into()))?;
        let signer = (security == Security::Tls)
            .then(|| Signer::create(&folder.join(CREDENTIALS_DIR)))
            .transpose()?;
        if let Some(signer) = &signer {
            endpoints = endpoints.with_credentials(signer.coordinator()?);
        }
        let mut coordinators = Self {
            program: sibling_binary("convoy-coordinator")?,
            host: host.clone(),
            folder: folder.to_owned(),
            addresses,
            members: Vec::new(),
            caller: Caller::new(endpoints),
            signer,
        };
        for index in 0..count {
            coordinators.write_config(index, extra_config)?;
            let child_process = coordinators.start_member(spawner, index, &["--create-cluster"])?;
            coordinators.members.push(Some(child_process));
        }
        coordinators.leader().await?;
        if let Some(signer) = &coordinators.signer {
            let admin = signer.admin(coordinators.caller()).await?;
            coordinators.caller =
                Caller::new(coordinators.endpoints().clone().with_credentials(admin));
        }
        Ok(coordinators)
    }

    fn start_member(
        &self,
        spawner: &Spawner,
        index: usize,
        extra_args: &[&str],
    ) -> anyhow::Result<ChildProcess> {
        let mut command = Command::new(&self.program);
        command
            .arg("--config")
            .arg(self.config_path(index))
            .args(extra_args);
        let name = format!("coordinator {}", index + 1);
        let log = self.folder.join(format!("coordinator-{}.log", index + 1));
        ChildProcess::start_on(&self.host, spawner, &name, &command, &log)
    }

    fn config_path(&self, index: usize) -> PathBuf {
        self.folder.join(format!("coordinator-{}.toml", index + 1))
    }

    fn write_config(&self, index: usize, extra_config: &str) -> anyhow::Result<()> {
        let (id, listen) = (index + 1, self.addresses[index]);
        let access = match self.signer {
            Some(_) => format!("credentials = \"{CREDENTIALS_DIR}\""),
            // Acceptable, because only processes on this machine can reach the cluster.
            None => "insecure = true".to_owned(),
        };
        let mut text = format!(
            "id = {id}\nlisten = \"{listen}\"\ndata_dir = \"coordinator-{id}\"\n{access}\n{extra_config}"
        );
        for (index, address) in self.addresses.iter().enumerate() {
            let id = index + 1;
            text += &format!("[[peers]]\nid = {id}\naddress = \"http://{address}\"\n");
        }
        let path = self.config_path(index);
        std::fs::write(&path, text).with_context(|| format!("can't write {}", path.display()))
    }

    /// # Errors
    /// If a coordinator has exited unexpectedly.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        self.members
            .iter()
            .flatten()
            .try_for_each(ChildProcess::check)
    }

    pub(crate) fn endpoints(&self) -> &Endpoints {
        self.caller.endpoints()
    }

    /// A new, independent caller, which finds the leader as any client does.
    pub(crate) fn caller(&self) -> Caller {
        Caller::new(self.caller.endpoints().clone())
    }

    /// Waits until a coordinator reports itself as leader, and returns its index.
    pub(crate) async fn leader(&self) -> anyhow::Result<usize> {
        let coordinators = CoordinatorsClient::new(self.caller());
        let leader = eventually("a coordinator to lead", START_TIMEOUT, async || {
            self.check()?;
            let status = coordinators.status().await.ok();
            let leader_status =
                status.filter(|status| status.role() == v1::CoordinatorRole::Leader);
            Ok(leader_status.and_then(|status| usize::try_from(status.id).ok()?.checked_sub(1)))
        });
        leader.await
    }

    /// The leader's address and process.
    pub(crate) async fn leader_process(&self) -> anyhow::Result<(SocketAddr, &ChildProcess)> {
        let index = self.leader().await?;
        let child_process = self.members.get(index).and_then(Option::as_ref);
        let child_process =
            child_process.with_context(|| format!("coordinator {} was stopped", index + 1))?;
        Ok((self.addresses[index], child_process))
    }

    pub(crate) fn kill(&mut self, index: usize) -> anyhow::Result<()> {
        match self.members[index].take() {
            Some(child_process) => child_process.kill(),
            None => Ok(()),
        }
    }

    /// The index and exit reason of each coordinator that is not running.
    pub(crate) fn exited(&self) -> Vec<(usize, anyhow::Error)> {
        let members = self.members.iter().enumerate();
        let exited = members.filter_map(|(index, child_process)| {
            let result = match child_process {
                Some(child_process) => child_process.check(),
                None => Err(anyhow!("coordinator {} was stopped", index + 1)),
            };
            Some((index, result.err()?))
        });
        exited.collect()
    }

    /// Restarts an exited coordinator without waiting for it.
    pub(crate) fn respawn(&mut self, spawner: &Spawner, index: usize) -> anyhow::Result<()> {
        self.members[index] = Some(self.start_member(spawner, index, &[])?);
        Ok(())
    }

    /// Restarts a killed coordinator and waits until it has caught up with the leader.
    pub(crate) async fn restart(&mut self, spawner: &Spawner, index: usize) -> anyhow::Result<()> {
        self.respawn(spawner, index)?;
        let coordinators = CoordinatorsClient::new(self.caller());
        eventually("a coordinator to catch up", START_TIMEOUT, async || {
            self.check()?;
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
