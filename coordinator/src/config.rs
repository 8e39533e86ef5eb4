//! A coordinator's runtime settings and timeouts, built from its configuration file or from the
//! defaults for a coordinator embedded in `convoy run`.

use std::collections::BTreeMap;
use std::env;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use convoy_access::Access;
use convoy_common::address::CoordinatorAddress;
use convoy_common::config::{CoordinatorConfig, TimingsConfig, WebhookConfig};
use convoy_common::limits::MAX_MESSAGE_BYTES;
use convoy_consensus::{ReplicaId, ReplicaLimits};
use convoy_journal::JournalLimits;
use convoy_process::{HEARTBEAT_TIMEOUT, STARTUP_TIMEOUT};
use tokio::sync::mpsc;

use crate::api::LocalOutputs;
use crate::certificates::CertificateSettings;

/// The cluster number of every coordinator that runs inside another process.
pub(crate) const EMBEDDED_CLUSTER: u64 = 1;

#[derive(Clone, Debug)]
pub struct CoordinatorSettings {
    /// Port 0 lets the system choose. Addresses other than loopback must be allowed by `access`.
    pub listen: SocketAddr,
    /// The address that others connect to, if it differs from `listen`.
    pub advertised: Option<CoordinatorAddress>,
    /// How peers and clients are authenticated.
    pub access: Access,
    /// Used if `access` has a certificate authority.
    pub certificates: CertificateSettings,
    /// Sent to hosts that join.
    pub cluster_name: String,
    /// For a cluster that lasts for a single command: the number of its first job. Job ids are used
    /// as folder names, so they must not repeat those of earlier runs.
    pub first_job: Option<u64>,
    pub timings: Timings,
    /// Set if the whole cluster ends with this process.
    pub shutdown_stops_agents: bool,
    /// Whether clients may inject faults into this coordinator and into nodes.
    pub allow_chaos: bool,
    /// The OpenTelemetry collector for job spans, taken from the environment. Needs the `otlp`
    /// feature.
    pub collector: Option<String>,
    pub webhooks: Vec<WebhookConfig>,
    /// If set, output files are read through this instead of from agents.
    pub local_outputs: Option<Arc<dyn LocalOutputs>>,
    pub replica: ReplicaSettings,
    /// Receives fatal errors. If `None`, a fatal error is printed to standard error and exits the
    /// process, which suits a standalone coordinator.
    pub failures: Option<mpsc::UnboundedSender<String>>,
}

/// The settings of a coordinator's Raft replica.
#[derive(Clone, Debug)]
pub struct ReplicaSettings {
    /// Unique in the cluster, and never reused.
    pub id: ReplicaId,
    /// The cluster's number. Peers and data folders with a different number are rejected.
    pub cluster: u64,
    /// Holds the log and snapshots. Must not be shared with another coordinator.
    pub data_dir: PathBuf,
    pub start_mode: StartMode,
    /// The other coordinators; may include this one. With [`StartMode::Create`], all voters of the
    /// new cluster.
    pub peers: BTreeMap<ReplicaId, CoordinatorAddress>,
    /// One tick of Raft.
    pub raft_tick: Duration,
    /// Ticks without a message from the leader before an election. Randomized up to twice this
    /// value.
    pub election_ticks: u32,
    /// Ticks between the leader's heartbeats.
    pub heartbeat_ticks: u32,
    pub limits: ReplicaLimits,
}

/// How a coordinator starts, which determines what its data folder must contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartMode {
    /// Creates a new cluster. The folders of all voters must be empty.
    Create,
    /// Joins a running cluster. The folder may be empty.
    Join,
    /// Restarts. The folder must hold this coordinator's data.
    Open,
}

impl CoordinatorSettings {
    /// A single-coordinator cluster that runs inside another process and ends with it. `data_dir`
    /// must be empty.
    #[must_use]
    pub fn embedded(data_dir: PathBuf) -> Self {
        Self {
            listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
            advertised: None,
            access: Access::default(),
            certificates: CertificateSettings::default(),
            cluster_name: String::new(),
            first_job: Some(1),
            timings: Timings::default(),
            shutdown_stops_agents: true,
            allow_chaos: false,
            collector: collector(),
            webhooks: Vec::new(),
            local_outputs: None,
            replica: ReplicaSettings {
                id: ReplicaId(1),
                cluster: EMBEDDED_CLUSTER,
                data_dir,
                start_mode: StartMode::Create,
                peers: BTreeMap::new(),
                raft_tick: Duration::from_millis(50),
                election_ticks: 6,
                heartbeat_ticks: 1,
                limits: embedded_limits(),
            },
            failures: None,
        }
    }

    /// Like [`Self::embedded`], but reopens the data of an interrupted or killed process.
    /// [`Self::first_job`] must be the same as before.
    #[must_use]
    pub fn embedded_reopened(data_dir: PathBuf) -> Self {
        let mut settings = Self::embedded(data_dir);
        settings.replica.start_mode = StartMode::Open;
        settings
    }

    /// Settings from a configuration file. `create` is set on the first start of a new cluster.
    #[must_use]
    pub fn from_file(file: &CoordinatorConfig, access: Access, create: bool) -> Self {
        let start_mode = match (create, file.join) {
            (true, _) => StartMode::Create,
            (false, true) => StartMode::Join,
            (false, false) => StartMode::Open,
        };
        let timings = &file.timings;
        let peers = file.peers.iter();
        Self {
            listen: file.listen,
            advertised: Some(file.advertised(file.listen)),
            access,
            certificates: CertificateSettings::from_file(file),
            cluster_name: file.cluster.clone(),
            first_job: None,
            timings: Timings {
                heartbeat_timeout: Duration::from_millis(timings.silence_ms),
                failover_grace: Duration::from_millis(timings.silence_ms),
                hello_timeout: Duration::from_millis(timings.hello_ms),
                attach_timeout: timings
                    .attach_ms
                    .map_or_else(startup_timeout, Duration::from_millis),
                forming_timeout: timings
                    .forming_ms
                    .map_or_else(startup_timeout, Duration::from_millis),
                finish_timeout: Duration::from_millis(timings.finish_ms),
                hardware_wait: Duration::from_millis(timings.other_hardware_ms),
                resize_cooldown: Duration::from_millis(timings.resize_ms),
                long_wait: Duration::from_millis(timings.long_wait_ms),
                ..Timings::default()
            },
            shutdown_stops_agents: false,
            allow_chaos: file.allow_chaos,
            collector: collector(),
            webhooks: file.webhooks.clone(),
            local_outputs: None,
            replica: ReplicaSettings {
                id: ReplicaId(file.id),
                cluster: file.cluster_id(),
                data_dir: file.data_dir.clone(),
                start_mode,
                peers: peers
                    .map(|peer| (ReplicaId(peer.id), peer.address.clone()))
                    .collect(),
                raft_tick: Duration::from_millis(timings.raft_tick_ms),
                election_ticks: timings.election_ticks,
                heartbeat_ticks: timings.heartbeat_ticks,
                limits: replica_limits(),
            },
            failures: None,
        }
    }
}

fn collector() -> Option<String> {
    first_nonempty_var(&[
        "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT",
        "OTEL_EXPORTER_OTLP_ENDPOINT",
    ])
}

/// The first non-empty environment variable of `variables`, as the "OpenTelemetry Protocol
/// Exporter" specification prescribes.
pub(crate) fn first_nonempty_var(variables: &[&str]) -> Option<String> {
    let mut values = variables.iter().filter_map(|name| env::var(name).ok());
    values.find(|text| !text.is_empty())
}

/// Limits under which any client message fits into one log entry.
pub(crate) fn replica_limits() -> ReplicaLimits {
    ReplicaLimits {
        max_entry_bytes: MAX_MESSAGE_BYTES as u64 + (64 << 10),
        ..ReplicaLimits::default()
    }
}

/// Limits for a coordinator embedded in `convoy run`. One job's log is only a few hundred
/// kilobytes, so less space is preallocated, which speeds up the start.
fn embedded_limits() -> ReplicaLimits {
    ReplicaLimits {
        journal: JournalLimits {
            segment_bytes: 6 << 20,
            reserve_bytes: 0,
            min_free_bytes: 16 << 20,
        },
        ..replica_limits()
    }
}

/// The leader loop's timeouts and intervals.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Timings {
    /// How often deadlines are checked.
    pub tick: Duration,
    /// A peer that is silent for this long is lost. Peers send a heartbeat every 500 ms.
    pub heartbeat_timeout: Duration,
    /// The extra time that a new leader gives peers until their first message.
    pub failover_grace: Duration,
    /// A session's first message must come within this time.
    pub hello_timeout: Duration,
    /// How long to wait after a worker's exit for its final report, which uses another connection.
    pub settle_time: Duration,
    /// How long to wait, after a collective breaks, for a worker exit or failure that explains it.
    pub symptom_timeout: Duration,
    /// The time allowed from a worker's placement to its first session. In this time the worker
    /// starts, loads libtorch and opens its data.
    pub attach_timeout: Duration,
    /// The time allowed for forming a group of workers, from the `Stop` directive to the last
    /// `Ready` report.
    pub forming_timeout: Duration,
    /// The time allowed for preparing the next group while training continues, from the
    /// `PrepareNext` directive to the last `NextReady` report.
    pub switch_timeout: Duration,
    /// How long ready workers wait for others that are still loading the job.
    pub gather_timeout: Duration,
    /// The time allowed from the last worker's `Trained` report until the final checkpoint's
    /// manifest is written.
    pub final_checkpoint_timeout: Duration,
    /// How long the workers of an ended job have to exit before their agent terminates them.
    pub finish_timeout: Duration,
    /// How long a job waits for a node that computes the same results as its previous ones before
    /// it moves to other hardware automatically.
    pub hardware_wait: Duration,
    /// The minimum time between changes of a job's size.
    pub resize_cooldown: Duration,
    /// How long a job waits before webhooks are notified.
    pub long_wait: Duration,
    /// The time between progress records in the log.
    pub progress_period: Duration,
}

impl Default for Timings {
    fn default() -> Self {
        Self {
            tick: Duration::from_millis(100),
            heartbeat_timeout: HEARTBEAT_TIMEOUT.get(),
            failover_grace: HEARTBEAT_TIMEOUT.get(),
            hello_timeout: Duration::from_secs(5),
            settle_time: Duration::from_millis(300),
            symptom_timeout: Duration::from_secs(5),
            attach_timeout: startup_timeout(),
            forming_timeout: startup_timeout(),
            switch_timeout: Duration::from_secs(15),
            gather_timeout: Duration::from_secs(3),
            final_checkpoint_timeout: Duration::from_secs(300),
            finish_timeout: Duration::from_secs(10),
            hardware_wait: Duration::from_secs(600),
            resize_cooldown: Duration::from_secs(30),
            long_wait: Duration::from_millis(TimingsConfig::default().long_wait_ms),
            progress_period: Duration::from_secs(5),
        }
    }
}

/// How much longer than [`STARTUP_TIMEOUT`] the leader waits by default.
pub(crate) const STARTUP_MARGIN: Duration = Duration::from_secs(60);

/// The leader's timeout for a worker's startup. It is longer than the agents' and workers' own
/// startup timeout, so that their more informative errors are reported first.
fn startup_timeout() -> Duration {
    STARTUP_TIMEOUT.get() + STARTUP_MARGIN
}

/// A duration in milliseconds, saturating at `u64::MAX`.
pub(crate) fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
