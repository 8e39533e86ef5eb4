//! Test fixture: a group of in-process coordinators that can be killed and restarted, with helpers
//! to query them.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

use convoy_client::{Connection, CoordinatorAddress, Endpoints, JobsClient};
use convoy_common::ids::JobId;
use convoy_coordinator::{
    Coordinator, CoordinatorSettings, ReplicaId, ReplicaLimits, ReplicationError, StartError,
    StartMode,
};
use convoy_proto::v1;
use convoy_proto::v1::coordinators_client::CoordinatorsClient;
use tempfile::TempDir;
use tokio::sync::mpsc;

use crate::proxy::Proxy;

/// Far longer than any operation takes; only a hang reaches it.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

const POLL_PERIOD: Duration = Duration::from_millis(10);

pub(crate) const SPEC: &str = r#"{
  "name": "talk", "model": {"name": "small_cnn", "classes": 4},
  "data": {"format": "idx", "train_images": "/a", "train_labels": "/b", "test_images": "/c", "test_labels": "/d", "mean": [0.3], "std": [0.3]},
  "training": {"epochs": 1, "global_batch": 8, "data_shards": 2},
  "optimizer": {"name": "sgd", "learning_rate": 0.1},
  "elastic": {"min_workers": 1, "max_workers": 2},
  "checkpoints": {"folder": "/checkpoints"}
}"#;

/// An election timeout long enough that no test waits for it or triggers it by accident.
const LONG_ELECTION_TICKS: u32 = 40;

/// One coordinator, running or not.
pub(crate) struct Member {
    pub(crate) settings: CoordinatorSettings,
    running: Option<Coordinator>,
    /// Receives the coordinator's fatal errors.
    pub(crate) failures: mpsc::UnboundedReceiver<String>,
}

pub(crate) struct Group {
    pub(crate) members: BTreeMap<u64, Member>,
    /// Each group has its own loopback addresses, so that its ports are free even after a restart.
    subnet: u8,
    /// Keyed by the ids of (source, destination).
    proxies: BTreeMap<(u64, u64), Proxy>,
    folder: TempDir,
}

impl Group {
    pub(crate) async fn start_three() -> Self {
        Self::with_limits(ReplicaLimits::default()).await
    }

    /// Starts three coordinators that allow fault injection.
    pub(crate) async fn with_chaos() -> Self {
        let mut group = Self::unstarted(ReplicaLimits::default());
        for member in group.members.values_mut() {
            member.settings.allow_chaos = true;
        }
        group.start_all().await;
        group
    }

    pub(crate) async fn with_limits(limits: ReplicaLimits) -> Self {
        let mut group = Self::unstarted(limits);
        group.start_all().await;
        group
    }

    /// Starts three coordinators that connect through proxies and have a long election timeout.
    pub(crate) async fn through_proxies() -> Self {
        let mut group = Self::unstarted(ReplicaLimits::default());
        for from in 1..=3 {
            for to in (1..=3).filter(|to| *to != from) {
                let (listen, address) = (group.loopback_address(10 * from + to), group.address(to));
                let proxy = Proxy::start(listen, address).await;
                group.proxies.insert((from, to), proxy);
                let replica = &mut group.members.get_mut(&from).unwrap().settings.replica;
                replica.peers.insert(ReplicaId(to), listen.into());
                replica.election_ticks = LONG_ELECTION_TICKS;
            }
        }
        group.start_all().await;
        group
    }

    /// Breaks all outgoing Raft connections of coordinator `id`.
    pub(crate) fn break_connections_from(&self, id: u64) {
        let proxies = self.proxies.iter();
        for (_, proxy) in proxies.filter(|((from, _), _)| *from == id) {
            proxy.break_connections();
        }
    }

    fn unstarted(limits: ReplicaLimits) -> Self {
        static NEXT_SUBNET: AtomicU8 = AtomicU8::new(1);
        let mut group = Self {
            folder: tempfile::tempdir().unwrap(),
            subnet: NEXT_SUBNET.fetch_add(1, Ordering::Relaxed),
            members: BTreeMap::new(),
            proxies: BTreeMap::new(),
        };
        for id in 1..=3 {
            group.add_member(id, StartMode::Create, limits);
        }
        group
    }

    async fn start_all(&mut self) {
        for id in 1..=3 {
            self.start(id).await.unwrap();
        }
    }

    pub(crate) fn address(&self, id: u64) -> SocketAddr {
        self.loopback_address(id)
    }

    fn loopback_address(&self, number: u64) -> SocketAddr {
        // Mix in the pid, so that concurrent test processes use different addresses.
        let [_, process, ..] = std::process::id().to_be_bytes();
        let last = std::process::id().to_le_bytes()[0];
        let host = Ipv4Addr::new(
            127,
            1 + last % 200,
            process.wrapping_add(self.subnet),
            number as u8,
        );
        (host, 7_700).into()
    }

    pub(crate) fn folder(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Adds a coordinator without starting it. Its configured peers are 1 to 3.
    pub(crate) fn add_member(&mut self, id: u64, start_mode: StartMode, limits: ReplicaLimits) {
        let mut settings = CoordinatorSettings::embedded(self.folder(&id.to_string()));
        settings.listen = self.address(id);
        settings.shutdown_stops_agents = false;
        let replica = &mut settings.replica;
        replica.id = ReplicaId(id);
        replica.start_mode = start_mode;
        replica.limits = ReplicaLimits {
            journal: replica.limits.journal,
            max_entry_bytes: replica.limits.max_entry_bytes,
            ..limits
        };
        replica.peers = (1..=3)
            .map(|id| (ReplicaId(id), self.address(id).into()))
            .collect();
        let (failures, receiver) = mpsc::unbounded_channel();
        settings.failures = Some(failures);
        let member = Member {
            settings,
            running: None,
            failures: receiver,
        };
        self.members.insert(id, member);
    }

    /// Starts coordinator `id`, waiting for a killed instance to release the data folder.
    pub(crate) async fn start(&mut self, id: u64) -> Result<(), StartError> {
        let member = self.members.get_mut(&id).unwrap();
        member.running = Some(eventually(&member.settings).await?);
        member.settings.replica.start_mode = StartMode::Open;
        Ok(())
    }

    /// Stops the coordinator abruptly, so that its peers see a crash.
    pub(crate) fn kill(&mut self, id: u64) {
        drop(self.members.get_mut(&id).unwrap().running.take().unwrap());
    }

    /// Shuts the coordinator down gracefully, as SIGTERM does.
    pub(crate) async fn shut_down(&mut self, id: u64) {
        let coordinator = self.members.get_mut(&id).unwrap().running.take();
        coordinator.unwrap().shutdown().await;
    }

    fn running(&self) -> Vec<u64> {
        let members = self.members.iter();
        let running = members.filter(|(_, member)| member.running.is_some());
        running.map(|(id, _)| *id).collect()
    }

    pub(crate) fn endpoint(&self, id: u64) -> CoordinatorAddress {
        self.address(id).into()
    }

    pub(crate) fn endpoints(&self) -> Endpoints {
        Endpoints::new(self.members.keys().map(|id| self.endpoint(*id))).unwrap()
    }

    pub(crate) async fn jobs(&self) -> JobsClient {
        JobsClient::connect(&self.endpoints(), TIMEOUT)
            .await
            .unwrap()
    }

    pub(crate) async fn channel(&self, id: u64) -> Option<Connection> {
        let endpoint = tonic::transport::Endpoint::from_shared(self.endpoint(id).to_string());
        let channel = endpoint.unwrap().connect().await.ok()?;
        Some(Connection::new(channel, None))
    }

    /// The coordinator's own status, or `None` if it does not respond.
    pub(crate) async fn status(&self, id: u64) -> Option<v1::StatusReply> {
        let mut client = CoordinatorsClient::new(self.channel(id).await?);
        let reply = client.status(v1::StatusRequest { any: true }).await;
        reply.ok().map(tonic::Response::into_inner)
    }

    /// The status of the leader with the highest term, if any.
    pub(crate) async fn leader_status(&self) -> Option<v1::StatusReply> {
        let mut newest: Option<v1::StatusReply> = None;
        for id in self.running() {
            if let Some(status) = self.status(id).await
                && status.role() == v1::CoordinatorRole::Leader
                && newest
                    .as_ref()
                    .is_none_or(|newest| newest.term < status.term)
            {
                newest = Some(status);
            }
        }
        newest
    }

    pub(crate) async fn leader(&self) -> u64 {
        self.eventually("a leader", || async { self.leader_status().await })
            .await
            .id
    }

    pub(crate) async fn follower(&self) -> u64 {
        let leader = self.leader().await;
        let mut running = self.running().into_iter();
        running.find(|id| *id != leader).unwrap()
    }

    /// Waits until coordinator `id` has applied log entry `index`.
    pub(crate) async fn wait_for_applied(&self, id: u64, index: u64) -> v1::StatusReply {
        let description = format!("coordinator {id} to apply entry {index}");
        self.eventually(&description, || async {
            let status = self.status(id).await?;
            (status.applied >= index).then_some(status)
        })
        .await
    }

    /// Submits a job and waits until all three coordinators have applied it.
    pub(crate) async fn write_to_all(&self, jobs: &JobsClient) {
        submit(jobs).await;
        let applied = self.leader_status().await.unwrap().applied;
        for id in 1..=3 {
            self.wait_for_applied(id, applied).await;
        }
    }

    /// Calls `poll` until it returns `Some`. Panics after `TIMEOUT`.
    pub(crate) async fn eventually<T, F>(&self, description: &str, poll: impl Fn() -> F) -> T
    where
        F: Future<Output = Option<T>>,
    {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            if let Some(value) = poll().await {
                return value;
            }
            assert!(
                Instant::now() < deadline,
                "waited in vain for {description}"
            );
            tokio::time::sleep(POLL_PERIOD).await;
        }
    }
}

pub(crate) async fn submit(jobs: &JobsClient) -> JobId {
    jobs.submit(SPEC.to_owned(), 2).await.unwrap()
}

pub(crate) async fn assert_jobs_exist(jobs: &JobsClient, ids: &[&JobId]) {
    for id in ids {
        let view = jobs.describe(id).await.unwrap();
        assert_eq!(view.job_id, id.as_str());
    }
}

pub(crate) fn assert_mentions(text: &impl Debug, expected: &[&str]) {
    let text = format!("{text:?}");
    for part in expected {
        assert!(text.contains(part), "{part:?} is missing in {text}");
    }
}

/// Starts a coordinator, polling while a killed instance still holds the data folder or the port.
async fn eventually(settings: &CoordinatorSettings) -> Result<Coordinator, StartError> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match Coordinator::start(settings.clone()).await {
            Err(
                StartError::Replication(ReplicationError::Disk { .. })
                | StartError::AddressInUse { .. },
            ) if Instant::now() < deadline => {
                tokio::time::sleep(POLL_PERIOD).await;
            }
            started => return started,
        }
    }
}
