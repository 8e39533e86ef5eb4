//! The baseline of the coordinator benchmark: three etcd members on loopback, with default
//! settings, so that every write is fsynced before it is acknowledged.

mod wire;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use convoy_testbed::child_process::{ChildProcess, Replicas, free_addresses};
use convoy_testbed::polling::eventually;
use tokio::time::timeout;
use tonic::transport::Channel;
use wire::KvClient;

use super::{MEMBERS, VALUE_BYTES};

const START_TIMEOUT: Duration = Duration::from_secs(30);
/// After this, a write is retried on the next member, since the leader that it was forwarded to may
/// be gone.
const WRITE_TIMEOUT: Duration = Duration::from_millis(250);
const RETRY_DELAY: Duration = Duration::from_millis(10);

#[derive(Clone, Debug)]
pub(super) struct EtcdBinary {
    path: PathBuf,
    /// From the output of `--version`, such as `3.4.23`.
    pub(super) version: String,
}

/// A running etcd cluster.
pub(super) struct Etcd {
    program: EtcdBinary,
    folder: PathBuf,
    client_addresses: Vec<SocketAddr>,
    peer_addresses: Vec<SocketAddr>,
    pub(super) members: Replicas,
}

/// One writer or reader.
pub(super) struct Client {
    kv: KvClient,
    key: Vec<u8>,
    write_count: u64,
}

impl EtcdBinary {
    /// Checks that `path` runs and is etcd.
    pub(super) fn find(path: &Path) -> anyhow::Result<Self> {
        let output = Command::new(path).arg("--version").output();
        let output = output.with_context(|| {
            format!(
                "{} can't be started: install etcd (`apt-get install etcd-server` on Debian), \
                 pass --etcd PATH, or pass --without-etcd to measure only Convoy",
                path.display()
            )
        })?;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let line = text.lines().next().unwrap_or_default();
        match line.strip_prefix("etcd Version: ") {
            Some(version) => Ok(Self {
                path: path.to_owned(),
                version: version.to_owned(),
            }),
            None => bail!(
                "{} is not etcd: its --version output is {line:?}",
                path.display()
            ),
        }
    }
}

impl Etcd {
    /// Starts the members with their data in `folder`, and waits for a leader.
    pub(super) async fn start(etcd_binary: EtcdBinary, folder: &Path) -> anyhow::Result<Self> {
        let mut addresses = free_addresses(2 * MEMBERS)?;
        let mut etcd = Self {
            program: etcd_binary,
            folder: folder.to_owned(),
            peer_addresses: addresses.split_off(MEMBERS),
            client_addresses: addresses,
            members: Replicas::default(),
        };
        for index in 0..MEMBERS {
            let process = etcd.start_member(index)?;
            etcd.members.processes.push(Some(process));
        }
        etcd.leader().await?;
        Ok(etcd)
    }

    fn start_member(&self, index: usize) -> anyhow::Result<ChildProcess> {
        let name = |index| format!("etcd-{}", index + 1);
        let (client, peer) = (
            format!("http://{}", self.client_addresses[index]),
            format!("http://{}", self.peer_addresses[index]),
        );
        let initial_cluster: Vec<_> = (0..MEMBERS)
            .map(|index| format!("{}=http://{}", name(index), self.peer_addresses[index]))
            .collect();
        let data = self.folder.join(name(index));
        let arguments = [
            ("--name", name(index)),
            ("--listen-client-urls", client.clone()),
            ("--advertise-client-urls", client),
            ("--listen-peer-urls", peer.clone()),
            ("--initial-advertise-peer-urls", peer),
            ("--initial-cluster", initial_cluster.join(",")),
            ("--initial-cluster-state", "new".to_owned()),
            ("--log-level", "error".to_owned()),
            ("--logger", "zap".to_owned()),
        ];
        let mut command = Command::new(&self.program.path);
        for (flag, value) in arguments {
            command.args([flag, value.as_str()]);
        }
        command.arg("--data-dir").arg(data);
        let log = self.folder.join(format!("{}.log", name(index)));
        ChildProcess::start(&name(index), &command, &log)
    }

    /// Waits until a member reports that it is the leader, and returns its index.
    pub(super) async fn leader(&self) -> anyhow::Result<usize> {
        eventually("etcd to elect a leader", START_TIMEOUT, async || {
            self.members.check()?;
            for (index, address) in self.client_addresses.iter().enumerate() {
                let is_running = matches!(self.members.processes.get(index), Some(Some(_)));
                if !is_running {
                    continue;
                }
                if let Ok(status) = status(*address).await
                    && status.is_leader()
                {
                    return Ok(Some(index));
                }
            }
            Ok(None)
        })
        .await
    }

    /// Restarts a killed member and waits until it has caught up with the leader.
    pub(super) async fn restart(&mut self, index: usize) -> anyhow::Result<()> {
        self.members.processes[index] = Some(self.start_member(index)?);
        let leader = self.client_addresses[self.leader().await?];
        eventually(
            "the restarted etcd server to catch up",
            START_TIMEOUT,
            async || {
                self.members.check()?;
                let statuses = (
                    status(leader).await,
                    status(self.client_addresses[index]).await,
                );
                let (Ok(leader), Ok(other)) = statuses else {
                    return Ok(None);
                };
                Ok((other.raft_applied_index >= leader.raft_applied_index).then_some(()))
            },
        )
        .await
    }

    /// Creates `count` clients that share `connections` connections to the leader.
    pub(super) async fn clients(
        &self,
        count: usize,
        connections: usize,
    ) -> anyhow::Result<Vec<Client>> {
        let channels = connect(self.client_addresses[self.leader().await?], connections).await?;
        let client = |number: usize| {
            Client::new(
                channels[number % channels.len()].clone(),
                &format!("note-{number}"),
            )
        };
        Ok((0..count).map(client).collect())
    }

    /// One client for each member, for [`write_with_failover`].
    pub(super) fn client_per_member(&self) -> anyhow::Result<Vec<Client>> {
        let lazy_client = |address: &SocketAddr| -> anyhow::Result<Client> {
            let channel = super::endpoint(*address)?.connect_lazy();
            Ok(Client::new(channel, "note-0"))
        };
        self.client_addresses.iter().map(lazy_client).collect()
    }
}

impl Client {
    fn new(channel: Channel, key: &str) -> Self {
        Self {
            kv: KvClient::new(channel),
            key: key.as_bytes().to_vec(),
            write_count: 0,
        }
    }

    /// Writes a new 200-byte value to this client's key.
    pub(super) async fn write(&mut self) -> anyhow::Result<()> {
        self.write_count += 1;
        let value = format!("{:0VALUE_BYTES$}", self.write_count).into_bytes();
        self.kv.put(self.key.clone(), value).await?;
        Ok(())
    }

    /// Does a linearizable read of this client's key. Fails if the key was never written.
    pub(super) async fn read(&mut self) -> anyhow::Result<()> {
        let value_bytes = self.kv.get(self.key.clone()).await?;
        ensure!(
            value_bytes == VALUE_BYTES,
            "etcd returned a value of {value_bytes} bytes, but {VALUE_BYTES} bytes were written"
        );
        Ok(())
    }
}

/// Tries the members in turn, starting at `index`, until one accepts a write. Leaves `index` at
/// that member.
pub(super) async fn write_with_failover(clients: &mut [Client], index: &mut usize) {
    loop {
        let count = clients.len();
        let client = &mut clients[*index % count];
        if let Ok(Ok(())) = timeout(WRITE_TIMEOUT, client.write()).await {
            return;
        }
        *index = (*index + 1) % count;
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

async fn status(address: SocketAddr) -> anyhow::Result<wire::StatusResponse> {
    let channel = super::endpoint(address)?.connect().await?;
    Ok(KvClient::new(channel).status().await?)
}

async fn connect(address: SocketAddr, connections: usize) -> anyhow::Result<Vec<Channel>> {
    let endpoint = super::endpoint(address)?;
    let connections = (0..connections).map(|_| endpoint.connect());
    futures::future::try_join_all(connections)
        .await
        .with_context(|| format!("can't connect to {address}"))
}
