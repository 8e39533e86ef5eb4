//! The command line of the agent, and how it becomes the same configuration as a file.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use anyhow::bail;
use clap::Parser;
use convoy_client::Endpoints;
use convoy_common::config::AgentConfig;
use convoy_common::ids::{InvalidId, NodeId};
use convoy_common::limits::MAX_SLOTS;

/// Nobody means to wait longer than an hour.
const HOUR_MS: u64 = 3_600_000;
/// See [`HOUR_MS`].
const HOUR_S: u64 = 3_600;

/// Starts, watches and ends the workers of one node.
#[derive(Clone, Debug, Parser)]
#[command(name = "convoy-agent", version)]
pub(crate) struct Arguments {
    /// Configuration of this node, a TOML file; instead of all other flags but --allow-chaos and --check.
    #[arg(long, value_name = "FILE", conflicts_with_all = FLAGS)]
    config: Option<PathBuf>,
    /// Check the configuration with its credentials, interface, GPUs and folders, and end.
    #[arg(long)]
    pub(crate) check: bool,
    /// Addresses of the coordinators, http://HOST:PORT,http://HOST:PORT; any of them leads to the others.
    #[arg(long, required_unless_present = "config")]
    coordinator: Option<Endpoints>,
    /// Name of this node, unique in the cluster.
    #[arg(long, value_parser = node_id, required_unless_present = "config")]
    node_id: Option<NodeId>,
    /// Device slots: how many workers may run here at once; otherwise, with --gpus, one for each GPU.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_SLOTS)), required_unless_present_any = ["config", "gpus"])]
    slots: Option<u32>,
    /// Have each worker compute on a GPU of its own, of those that CUDA_VISIBLE_DEVICES shows to the agent.
    #[arg(long)]
    gpus: bool,
    /// Folder for specs and logs, one folder per job below it; relative paths of a job that was submitted start here.
    #[arg(long, required_unless_present = "config")]
    work_dir: Option<PathBuf>,
    /// Address at which other nodes reach the workers of this one, and on which they listen.
    #[arg(long, default_value = "127.0.0.1")]
    advertised_host: IpAddr,
    /// The worker to run; otherwise convoy-worker beside this binary.
    #[arg(long)]
    worker_binary: Option<PathBuf>,
    /// Milliseconds between SIGTERM and SIGKILL for a worker that is to end: enough to finish a step and leave, short
    /// enough to wait for at a terminal.
    #[arg(long, default_value_t = 5_000, value_parser = clap::value_parser!(u64).range(..=HOUR_MS))]
    stop_grace_ms: u64,
    /// Seconds that the agent waits at SIGTERM for its workers' jobs to go on without them; then, or told once more, it ends them.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(..=HOUR_S))]
    drain_s: u64,
    /// Milliseconds that the coordinators may be out of reach; then they are taken for gone, and the workers, which would
    /// train for nobody, are ended. Longer than a restart of a process takes.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(..=HOUR_MS))]
    coordinator_timeout_ms: u64,
    /// Folder with the certificate of this node, which `convoy join` writes.
    #[arg(long, value_name = "FOLDER")]
    credentials: Option<PathBuf>,
    /// File with the cluster's key, the same on every node.
    #[arg(long, value_name = "FILE")]
    cluster_key: Option<PathBuf>,
    /// Let everyone in who reaches this node, without a cluster key.
    #[arg(long)]
    insecure: bool,
    /// Address and port for Prometheus and for checks of the agent's health.
    #[arg(long, value_name = "ADDRESS:PORT")]
    metrics_listen: Option<SocketAddr>,
    /// Let chaos tests kill and pause what runs here, cut this node off, and damage checkpoints and fill disks; as `allow_chaos` of the file.
    #[arg(long)]
    allow_chaos: bool,
    /// Offer all slots without having tried whether workers can start here: where there is no other node, a job that fails says it best.
    #[arg(long, hide = true)]
    pub(crate) untried: bool,
    /// Folder from which the relative paths of jobs start, instead of the work folder: that of a spec which lies here.
    #[arg(long, value_name = "FOLDER", hide = true)]
    pub(crate) specs_from: Option<PathBuf>,
    /// Process that started this one: the agent ends when it ends.
    #[arg(long)]
    pub(crate) parent_pid: Option<u32>,
}

/// What a configuration file says as well.
const FLAGS: [&str; 14] = [
    "coordinator",
    "node_id",
    "slots",
    "gpus",
    "work_dir",
    "advertised_host",
    "worker_binary",
    "stop_grace_ms",
    "drain_s",
    "coordinator_timeout_ms",
    "credentials",
    "cluster_key",
    "insecure",
    "metrics_listen",
];

fn node_id(text: &str) -> Result<NodeId, InvalidId> {
    NodeId::try_from(text.to_owned())
}

impl Arguments {
    /// What the file or the flags say, checked; all paths of a file are absolute.
    ///
    /// # Errors
    /// Everything that is wrong with it.
    pub(crate) fn into_config(self) -> anyhow::Result<AgentConfig> {
        if let Some(path) = &self.config {
            let mut config: AgentConfig = convoy_documents::read(path)?;
            config.allow_chaos |= self.allow_chaos;
            return Ok(config);
        }
        let (Some(coordinator), Some(node_id), Some(work_dir)) =
            (self.coordinator, self.node_id, self.work_dir)
        else {
            bail!("--coordinator, --node-id and --work-dir are needed without --config");
        };
        let config = AgentConfig {
            node_id,
            coordinators: coordinator.addresses().to_vec(),
            slots: self.slots,
            gpus: self.gpus,
            interface: None,
            listen: Some(self.advertised_host),
            advertised_address: None,
            data_port_range: None,
            copy_port: 0,
            labels: Default::default(),
            work_dir,
            log_dir: None,
            input_dir: None,
            input_limit_mb: None,
            member_folders: Vec::new(),
            worker_binary: self.worker_binary,
            worker_memory_limit_mib: None,
            stop_grace_ms: self.stop_grace_ms,
            drain_s: self.drain_s,
            coordinator_timeout_ms: self.coordinator_timeout_ms,
            credentials: self.credentials,
            cluster_key: self.cluster_key,
            insecure: self.insecure,
            metrics_listen: self.metrics_listen,
            allow_chaos: self.allow_chaos,
        };
        // Told in the words of flags, before the check tells it in those of a file.
        config.listen_policy().check(self.advertised_host)?;
        if let Some(metrics) = config.metrics_listen {
            config.listen_policy().check(metrics.ip())?;
        }
        config.check()?;
        Ok(config)
    }
}
