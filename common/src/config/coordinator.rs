//! The coordinator's configuration file: `convoy-coordinator --config FILE`.

use std::net::SocketAddr;
use std::path::PathBuf;

use garde::Validate;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{ConfigErrors, WebhookConfig, rules};
use crate::address::CoordinatorAddress;
use crate::document::{self, Document, Finding, file_path};
use crate::limits::{MAX_COORDINATORS, MAX_LIFETIME_S};
use crate::listen::ListenPolicy;

/// The default certificate lifetime: 90 days, as in Docker Swarm. A node that is offline for a
/// fifth of the lifetime may miss its certificate renewal and have to rejoin.
pub const CERTIFICATE_LIFETIME_S: u64 = 90 * 86_400;

/// Webhooks are limited because each needs an async task on the leader, plus a thread while
/// sending.
const MAX_WEBHOOKS: usize = 32;

/// Configuration of one coordinator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields)]
pub struct CoordinatorConfig {
    /// Unique id of this coordinator. Ids are never reused: a coordinator that lost its data needs
    /// a new one.
    #[garde(range(min = 1, max = 1_000_000))]
    pub id: u64,
    /// Name of the cluster. Coordinators of other clusters are rejected.
    #[serde(default = "default_cluster_name")]
    #[schemars(length(min = 1, max = 64))]
    #[garde(custom(rules::cluster_name))]
    pub cluster: String,
    /// Address and port to listen on.
    #[schemars(with = "String", extend("format" = "socket-address"))]
    #[garde(skip)]
    pub listen: SocketAddr,
    /// Address at which others reach this coordinator. Default: its entry in `peers`, or else
    /// `listen`.
    #[serde(default)]
    #[garde(skip)]
    pub advertised_address: Option<CoordinatorAddress>,
    /// All coordinators of the cluster, including this one. Omit for a single coordinator.
    #[serde(default)]
    #[garde(length(max = MAX_COORDINATORS), dive)]
    pub peers: Vec<PeerConfig>,
    /// Join a running cluster, after `convoy cluster add`, instead of bootstrapping a new one.
    #[serde(default)]
    #[garde(skip)]
    pub join: bool,
    /// Folder for the log and snapshots; no other coordinator may use it.
    #[schemars(length(min = 1))]
    #[garde(custom(file_path))]
    pub data_dir: PathBuf,
    /// Timeouts and intervals.
    #[serde(default)]
    #[garde(dive)]
    pub timings: TimingsConfig,
    /// Folder with the cluster's certificate authority, which `convoy cluster init` or
    /// `convoy join` writes.
    #[serde(default)]
    #[garde(inner(custom(file_path)))]
    pub credentials: Option<PathBuf>,
    /// Seconds for which the certificates that this coordinator signs are valid.
    #[serde(default = "default_certificate_lifetime_s")]
    #[garde(range(min = 2, max = MAX_LIFETIME_S))]
    pub certificate_lifetime_s: u64,
    /// PEM file with a certificate chain of your site, for browsers and scripts.
    #[serde(default)]
    #[garde(inner(custom(file_path)))]
    pub site_certificate: Option<PathBuf>,
    /// PEM file with the key of `site_certificate`.
    #[serde(default)]
    #[garde(inner(custom(file_path)))]
    pub site_key: Option<PathBuf>,
    /// File with the cluster's key, the same on every node.
    #[serde(default)]
    #[garde(inner(custom(file_path)))]
    pub cluster_key: Option<PathBuf>,
    /// Allow access to this coordinator without authentication.
    #[serde(default)]
    #[garde(skip)]
    pub insecure: bool,
    /// Let chaos tests kill, pause and partition this coordinator, and forward faults to nodes.
    #[serde(default)]
    #[garde(skip)]
    pub allow_chaos: bool,
    /// Webhooks to notify of job and node events. Only the list of the current leader is used.
    #[serde(default)]
    #[garde(length(max = MAX_WEBHOOKS), dive)]
    pub webhooks: Vec<WebhookConfig>,
}

/// One coordinator of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields)]
pub struct PeerConfig {
    /// The coordinator's id.
    #[garde(range(min = 1, max = 1_000_000))]
    pub id: u64,
    /// The coordinator's address.
    #[garde(skip)]
    pub address: CoordinatorAddress,
}

/// A coordinator's timeouts and intervals, in milliseconds unless stated otherwise.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields, default)]
pub struct TimingsConfig {
    /// Duration of a Raft tick.
    #[garde(range(min = 1, max = 10_000))]
    pub raft_tick_ms: u64,
    /// Election timeout in ticks, randomized up to twice this value.
    #[garde(range(min = 2, max = 1_000))]
    pub election_ticks: u32,
    /// Ticks between the leader's heartbeats.
    #[garde(range(min = 1, max = 100))]
    pub heartbeat_ticks: u32,
    /// An agent or worker that is silent for this long is considered lost. Each sends a message
    /// every 500 ms.
    #[garde(range(min = 1_000, max = 3_600_000))]
    pub silence_ms: u64,
    /// How long a newly connected agent or worker has to send its first message.
    #[garde(range(min = 100, max = 60_000))]
    pub hello_ms: u64,
    /// How long a new worker may go without progress during startup (fetching inputs, launching and
    /// loading the job). Default: a minute more than `CONVOY_STARTUP_TIMEOUT_S`.
    #[garde(range(min = 1_000, max = 3_600_000))]
    pub attach_ms: Option<u64>,
    /// Timeout for connecting a job's workers into a training group (a generation), from the
    /// coordinator's first command until all are ready. Default: a minute more than
    /// `CONVOY_STARTUP_TIMEOUT_S`.
    #[garde(range(min = 1_000, max = 3_600_000))]
    pub forming_ms: Option<u64>,
    /// How long workers have to exit after their job ends, before the agent terminates them.
    #[garde(range(min = 100, max = 3_600_000))]
    pub finish_ms: u64,
    /// How long a job waits for a node with its current type of hardware before it moves to another
    /// type.
    #[garde(range(min = 1_000, max = 604_800_000))]
    pub other_hardware_ms: u64,
    /// Minimum time between two resizes of a job, unless a more urgent job needs its slots.
    #[garde(range(min = 100, max = 86_400_000))]
    pub resize_ms: u64,
    /// How long a job waits before webhooks get the event `job-waits-long`.
    #[garde(range(min = 1_000, max = 604_800_000))]
    pub long_wait_ms: u64,
}

impl Default for TimingsConfig {
    fn default() -> Self {
        Self {
            raft_tick_ms: 50,
            election_ticks: 6,
            heartbeat_ticks: 1,
            silence_ms: 3_000,
            hello_ms: 5_000,
            attach_ms: None,
            forming_ms: None,
            finish_ms: 10_000,
            other_hardware_ms: 600_000,
            resize_ms: 30_000,
            long_wait_ms: 1_800_000,
        }
    }
}

fn default_certificate_lifetime_s() -> u64 {
    CERTIFICATE_LIFETIME_S
}

fn default_cluster_name() -> String {
    "convoy".to_owned()
}

impl Document for CoordinatorConfig {
    const KIND: &'static str = "coordinator configuration";

    fn paths_mut(&mut self) -> Vec<&mut PathBuf> {
        let mut paths = vec![&mut self.data_dir];
        paths.extend(&mut self.cluster_key);
        paths.extend(&mut self.credentials);
        paths.extend(&mut self.site_certificate);
        paths.extend(&mut self.site_key);
        for webhook in &mut self.webhooks {
            paths.push(&mut webhook.url_file);
            paths.extend(&mut webhook.secret_file);
        }
        paths
    }

    fn check_rules(&self) -> Vec<Finding> {
        let mut findings = rules::check_access(
            self.cluster_key.as_deref(),
            self.credentials.as_deref(),
            self.insecure,
        );
        let ip = Some(self.listen.ip());
        findings.extend(rules::check_listener("listen", ip, self.listen_policy()));
        findings.extend(rules::check_site_certificate(self));
        findings.extend(rules::check_fixed_port(self.listen));
        findings.extend(rules::check_peers(self));
        findings.extend(rules::check_webhook_names(self));
        findings.extend(rules::check_reachable(self));
        findings.extend(rules::check_election_timeout(&self.timings));
        // This rule allows time to fail over to another coordinator, which a single one can't do.
        if !self.peers.is_empty() {
            findings.extend(rules::check_silence_timeout(&self.timings));
        }
        findings
    }
}

impl CoordinatorConfig {
    /// Parses and validates TOML. `file_name` is only for messages.
    ///
    /// # Errors
    /// All problems, with source locations.
    pub fn parse(
        source: &(impl AsRef<[u8]> + ?Sized),
        file_name: &str,
    ) -> Result<Self, ConfigErrors> {
        document::parse(source, file_name)
    }

    /// Validates a configuration built from flags.
    ///
    /// # Errors
    /// All problems, without source locations.
    pub fn check(&self) -> Result<(), ConfigErrors> {
        document::check(self, "command line")
    }

    /// How listeners are protected from unauthenticated peers.
    #[must_use]
    pub fn listen_policy(&self) -> ListenPolicy {
        ListenPolicy::new(
            self.cluster_key.is_some() || self.credentials.is_some(),
            self.insecure,
        )
    }

    /// The address at which others reach this coordinator, falling back to `bound_address`.
    #[must_use]
    pub fn advertised(&self, bound_address: SocketAddr) -> CoordinatorAddress {
        let own_entry = self.peers.iter().find(|peer| peer.id == self.id);
        self.advertised_address
            .as_ref()
            .or(own_entry.map(|own_entry| &own_entry.address))
            .cloned()
            .unwrap_or_else(|| bound_address.into())
    }

    /// The cluster id in Raft messages and files: the FNV-1a hash of the cluster's name.
    #[must_use]
    pub fn cluster_id(&self) -> u64 {
        const OFFSET: u64 = 0xcbf2_9ce4_8422_2325;
        const PRIME: u64 = 0x0100_0000_01b3;
        self.cluster.bytes().fold(OFFSET, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(PRIME)
        })
    }
}
