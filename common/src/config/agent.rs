//! `convoy-agent --config FILE`.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::PathBuf;

use garde::Validate;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{ConfigErrors, rules};
use crate::address::CoordinatorAddress;
use crate::document::{self, Document, Finding, file_path};
use crate::ids::NodeId;
use crate::limits::{MAX_COORDINATORS, MAX_SLOTS};
use crate::listen::Guard;

/// Nobody means to wait longer than an hour.
const HOUR_MS: u64 = 3_600_000;
/// See [`HOUR_MS`].
const HOUR_S: u64 = 3_600;

/// More than any machine has.
const MAX_MEMORY_MIB: u64 = 1 << 24;

/// More than any disk has.
const MAX_INPUT_MB: u64 = 1 << 40;

/// How the agent of a node runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields)]
pub struct AgentConfig {
    /// Name of this node, unique in the cluster.
    #[schemars(with = "String", extend("format" = "node-id"))]
    #[garde(skip)]
    pub node_id: NodeId,
    /// Addresses of the coordinators; any of them leads to the others.
    #[garde(length(min = 1, max = MAX_COORDINATORS))]
    pub coordinators: Vec<CoordinatorAddress>,
    /// Device slots: how many workers may run here at once. Default, with `gpus`: one for each GPU.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1, max = MAX_SLOTS))]
    pub slots: Option<u32>,
    /// Each worker computes on a GPU of its own, of those that `CUDA_VISIBLE_DEVICES` shows to the agent. Default: on processors.
    #[serde(default)]
    #[garde(skip)]
    pub gpus: bool,
    /// Network interface whose address the workers listen on; instead of `listen`.
    #[serde(default)]
    #[garde(skip)]
    pub interface: Option<String>,
    /// Address that the workers listen on for each other. Default: 127.0.0.1.
    #[serde(default)]
    #[garde(skip)]
    pub listen: Option<IpAddr>,
    /// Address at which other nodes reach the workers of this one. Default: the address that they listen on.
    #[serde(default)]
    #[garde(skip)]
    pub advertised_address: Option<IpAddr>,
    /// First and last port for the workers to listen on, one each. Default: any free port.
    #[serde(default)]
    #[garde(skip)]
    pub data_port_range: Option<[u16; 2]>,
    /// Port on which other nodes read checkpoints and inputs from here, and `convoy submit` uploads, at the address of the workers. Default: any free port.
    #[serde(default)]
    #[garde(skip)]
    pub copy_port: u16,
    /// What jobs may ask of a node.
    #[serde(default)]
    #[garde(skip)]
    pub labels: BTreeMap<String, String>,
    /// Folder for specs and, unless `log_dir` is set, logs; one folder per job below it. Relative paths of a job that was
    /// submitted start here.
    #[schemars(length(min = 1))]
    #[garde(custom(file_path))]
    pub work_dir: PathBuf,
    /// Folder for the workers' logs, one folder per job below it. Default: `work_dir`.
    #[serde(default)]
    #[garde(inner(custom(file_path)))]
    pub log_dir: Option<PathBuf>,
    /// Folder of the input store, which holds the networks, weights and data that were uploaded or downloaded. Default: `CONVOY_CACHE`, or
    /// `.inputs` in `work_dir`.
    #[serde(default)]
    #[garde(inner(custom(file_path)))]
    pub input_dir: Option<PathBuf>,
    /// Megabytes that the input store may take. Default: `CONVOY_CACHE_MB`, or 200,000.
    #[serde(default)]
    #[garde(range(min = 1, max = MAX_INPUT_MB))]
    pub input_limit_mb: Option<u64>,
    /// Folders in which the jobs of members may read and write, and beginnings of addresses (`s3://bucket/folder`) that they
    /// may read with this node's credentials. Default: none; members upload their data.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[garde(inner(custom(file_path)))]
    pub member_folders: Vec<PathBuf>,
    /// The worker to run. Default: `convoy-worker` beside the agent.
    #[serde(default)]
    #[garde(inner(custom(file_path)))]
    pub worker_binary: Option<PathBuf>,
    /// Mebibytes of memory that a worker may use; one that uses more is ended. Files that it maps don't count.
    #[serde(default)]
    #[garde(range(min = 1, max = MAX_MEMORY_MIB))]
    pub worker_memory_limit_mib: Option<u64>,
    /// Milliseconds between SIGTERM and SIGKILL for a worker that is to end.
    #[serde(default = "five_seconds")]
    #[garde(range(max = HOUR_MS))]
    pub stop_grace_ms: u64,
    /// Seconds that the agent waits at SIGTERM for its workers' jobs to go on without them; then it ends them.
    #[serde(default = "a_minute")]
    #[garde(range(max = HOUR_S))]
    pub drain_s: u64,
    /// Milliseconds that the coordinators may be out of reach before the workers are ended.
    #[serde(default = "ten_minutes")]
    #[garde(range(max = HOUR_MS))]
    pub coordinator_timeout_ms: u64,
    /// Folder with the certificate of this node, which `convoy join` writes and the agent renews.
    #[serde(default)]
    #[garde(inner(custom(file_path)))]
    pub credentials: Option<PathBuf>,
    /// File with the cluster's key, the same on every node.
    #[serde(default)]
    #[garde(inner(custom(file_path)))]
    pub cluster_key: Option<PathBuf>,
    /// Let everyone in who reaches this node, without a cluster key.
    #[serde(default)]
    #[garde(skip)]
    pub insecure: bool,
    /// Address and port at which Prometheus finds what the agent measures, and others whether it is well. Default: nowhere.
    #[serde(default)]
    #[garde(skip)]
    pub metrics_listen: Option<SocketAddr>,
    /// Let chaos tests kill and pause what runs here, cut this node off, damage checkpoints and fill disks.
    #[serde(default)]
    #[garde(skip)]
    pub allow_chaos: bool,
}

/// Enough to finish a step and leave, short enough to wait for.
fn five_seconds() -> u64 {
    5_000
}

/// Enough to save a checkpoint, and less than what systemd waits for a service to end.
fn a_minute() -> u64 {
    60
}

/// Workers train on without a coordinator, so that it may be away for long; but not for nobody, for good.
fn ten_minutes() -> u64 {
    600_000
}

impl Document for AgentConfig {
    const KIND: &'static str = "agent configuration";

    fn paths_mut(&mut self) -> Vec<&mut PathBuf> {
        let mut paths = vec![&mut self.work_dir];
        paths.extend(&mut self.log_dir);
        paths.extend(&mut self.input_dir);
        let is_folder = |path: &&mut PathBuf| !path.to_string_lossy().contains("://");
        paths.extend(self.member_folders.iter_mut().filter(is_folder));
        paths.extend(&mut self.worker_binary);
        paths.extend(&mut self.cluster_key);
        paths.extend(&mut self.credentials);
        paths
    }

    fn rules(&self) -> Vec<Finding> {
        let mut findings = rules::access(
            self.cluster_key.as_deref(),
            self.credentials.as_deref(),
            self.insecure,
        );
        findings.extend(rules::distinct(&self.coordinators));
        findings.extend(rules::interface(self.interface.as_deref(), self.listen));
        findings.extend(rules::listener("listen", self.listen, self.guard()));
        let metrics = self.metrics_listen.map(|address| address.ip());
        findings.extend(rules::listener("metrics_listen", metrics, self.guard()));
        findings.extend(rules::advertised(
            self.listen,
            self.interface.is_some(),
            self.advertised_address,
        ));
        findings.extend(rules::slots(self.slots, self.gpus));
        findings.extend(rules::ports(self.data_port_range, self.slots.unwrap_or(1)));
        findings.extend(rules::labels(&self.labels));
        findings
    }
}

impl AgentConfig {
    /// Reads a configuration from TOML and checks all of it. `file_name` is only for messages.
    ///
    /// # Errors
    /// Everything that is wrong, each with its place.
    pub fn parse(
        source: &(impl AsRef<[u8]> + ?Sized),
        file_name: &str,
    ) -> Result<Self, ConfigErrors> {
        document::parse(source, file_name)
    }

    /// Checks a configuration that was put together from flags.
    ///
    /// # Errors
    /// Everything that is wrong; without places.
    pub fn check(&self) -> Result<(), ConfigErrors> {
        document::check(self, "command line")
    }

    /// How strangers are kept out.
    #[must_use]
    pub fn guard(&self) -> Guard {
        Guard::of(
            self.cluster_key.is_some() || self.credentials.is_some(),
            self.insecure,
        )
    }

    /// The ports that workers may listen on; none means any.
    #[must_use]
    pub fn data_ports(&self) -> Option<RangeInclusive<u16>> {
        self.data_port_range.map(|[first, last]| first..=last)
    }

    /// Where workers listen if no interface is named.
    #[must_use]
    pub fn listen_address(&self) -> IpAddr {
        self.listen.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST))
    }
}
