//! Coordinators of a cluster on this machine, with real folders.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, anyhow};
use convoy_client::{Caller, CoordinatorsClient, Endpoints};
use convoy_process::{Spawner, sibling_binary};
use convoy_proto::v1;

use crate::certificates::{Security, Signer};
use crate::hosts::Host;
use crate::member::Member;
use crate::workplace::eventually;

/// Until somebody leads; the files of a new log are written before.
const START_LIMIT: Duration = Duration::from_secs(30);

/// The folder that all of them share.
const CREDENTIALS: &str = "credentials";

/// Coordinators of one cluster, with folders of their own.
pub(crate) struct Coordinators {
    program: PathBuf,
    host: Host,
    folder: PathBuf,
    addresses: Vec<SocketAddr>,
    members: Vec<Option<Member>>,
    caller: Caller,
    /// None in plaintext.
    pub(crate) signer: Option<Signer>,
}

impl Coordinators {
    /// Starts so many on `host` with their data below `folder` and waits until one leads. `more` are lines for their configurations.
    pub(crate) async fn start(
        spawner: &Spawner,
        host: &Host,
        folder: &Path,
        count: usize,
        security: Security,
        more: &str,
    ) -> anyhow::Result<Self> {
        let addresses = host.free_addresses(count)?;
        let mut endpoints = Endpoints::new(addresses.iter().map(|address| (*address).into()))?;
        let signer = (security == Security::Tls)
            .then(|| Signer::create(&folder.join(CREDENTIALS)))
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
        for place in 0..count {
            coordinators.write_config(place, more)?;
            let member = coordinators.start_member(spawner, place, &["--create-cluster"])?;
            coordinators.members.push(Some(member));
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
        place: usize,
        more: &[&str],
    ) -> anyhow::Result<Member> {
        let mut command = Command::new(&self.program);
        command
            .arg("--config")
            .arg(self.config_path(place))
            .args(more);
        let name = format!("coordinator {}", place + 1);
        let log = self.folder.join(format!("coordinator-{}.log", place + 1));
        Member::start_on(&self.host, spawner, &name, &command, &log)
    }

    fn config_path(&self, place: usize) -> PathBuf {
        self.folder.join(format!("coordinator-{}.toml", place + 1))
    }

    fn write_config(&self, place: usize, more: &str) -> anyhow::Result<()> {
        let (id, listen) = (place + 1, self.addresses[place]);
        let access = match self.signer {
            Some(_) => format!("credentials = \"{CREDENTIALS}\""),
            // Only processes of this machine reach any host of a cluster on it.
            None => "insecure = true".to_owned(),
        };
        let mut text = format!(
            "id = {id}\nlisten = \"{listen}\"\ndata_dir = \"coordinator-{id}\"\n{access}\n{more}"
        );
        for (place, address) in self.addresses.iter().enumerate() {
            let id = place + 1;
            text += &format!("[[peers]]\nid = {id}\naddress = \"http://{address}\"\n");
        }
        let path = self.config_path(place);
        std::fs::write(&path, text).with_context(|| format!("can't write {}", path.display()))
    }

    /// # Errors
    /// If one that should run does not.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        self.members.iter().flatten().try_for_each(Member::check)
    }

    /// Where any of them is reached.
    pub(crate) fn endpoints(&self) -> &Endpoints {
        self.caller.endpoints()
    }

    /// Clients of their own, found as any client is.
    pub(crate) fn caller(&self) -> Caller {
        Caller::new(self.caller.endpoints().clone())
    }

    /// The place of whoever leads, as it says itself.
    pub(crate) async fn leader(&self) -> anyhow::Result<usize> {
        let coordinators = CoordinatorsClient::new(self.caller());
        let found = eventually("a coordinator to lead", START_LIMIT, async || {
            self.check()?;
            let status = coordinators.status().await.ok();
            let leads = status.filter(|status| status.role() == v1::CoordinatorRole::Leader);
            Ok(leads.and_then(|status| usize::try_from(status.id).ok()?.checked_sub(1)))
        });
        found.await
    }

    /// The process of whoever leads.
    pub(crate) async fn leading_member(&self) -> anyhow::Result<(SocketAddr, &Member)> {
        let place = self.leader().await?;
        let member = self.members.get(place).and_then(Option::as_ref);
        let member = member.with_context(|| format!("coordinator {} was stopped", place + 1))?;
        Ok((self.addresses[place], member))
    }

    pub(crate) fn kill(&mut self, place: usize) -> anyhow::Result<()> {
        match self.members[place].take() {
            Some(member) => member.kill(),
            None => Ok(()),
        }
    }

    /// Places of those whose processes have ended, each with how.
    pub(crate) fn ended(&self) -> Vec<(usize, anyhow::Error)> {
        let members = self.members.iter().enumerate();
        let ended = members.filter_map(|(place, member)| {
            let checked = match member {
                Some(member) => member.check(),
                None => Err(anyhow!("coordinator {} was stopped", place + 1)),
            };
            Some((place, checked.err()?))
        });
        ended.collect()
    }

    /// Starts one again that has ended.
    pub(crate) fn start_again(&mut self, spawner: &Spawner, place: usize) -> anyhow::Result<()> {
        self.members[place] = Some(self.start_member(spawner, place, &[])?);
        Ok(())
    }

    /// Starts one that was killed and waits until it holds what the leader holds.
    pub(crate) async fn restart(&mut self, spawner: &Spawner, place: usize) -> anyhow::Result<()> {
        self.start_again(spawner, place)?;
        let coordinators = CoordinatorsClient::new(self.caller());
        eventually("a coordinator to catch up", START_LIMIT, async || {
            self.check()?;
            let Ok(status) = coordinators.status().await else {
                return Ok(None);
            };
            let mut others = status.members.iter();
            let other = others.find(|member| member.id == place as u64 + 1);
            let progress = other.and_then(|member| member.progress.as_ref());
            let is_even = progress.is_some_and(|progress| {
                progress.is_active && progress.matched >= status.last_index
            });
            Ok(is_even.then_some(()))
        })
        .await
    }
}
