//! The agent's command line, and its conversion to the [`AgentConfig`] that a configuration file
//! would give.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::bail;
use clap::{Args, Parser};
use convoy_client::Endpoints;
use convoy_common::config::{AgentConfig, SpotCloud};
use convoy_common::ids::{InvalidId, NodeId};
use convoy_common::limits::MAX_SLOTS;

/// The upper bound of the timeout flags. Anything above an hour is a mistake.
const HOUR_MS: u64 = 3_600_000;
/// The same bound in seconds.
const HOUR_S: u64 = 3_600;

/// Starts, monitors and stops the workers of one node.
#[derive(Clone, Debug, Parser)]
#[command(name = "convoy-agent", version)]
pub(crate) struct Arguments {
    /// TOML configuration file of this node; replaces all other flags except --allow-chaos, --check
    /// and --delegated-cgroup.
    #[arg(long, value_name = "FILE", conflicts_with_all = CONFIG_FLAGS)]
    config: Option<PathBuf>,
    /// Check the configuration, credentials, interface, GPUs and folders, then exit.
    #[arg(long)]
    pub(crate) check: bool,
    /// Limit each worker's memory, CPUs and processes with a child cgroup of the agent's own. The
    /// agent's cgroup must contain no other process.
    #[arg(long)]
    pub(crate) delegated_cgroup: bool,
    /// Coordinator addresses, http://HOST:PORT,http://HOST:PORT; one is enough to discover the
    /// others.
    #[arg(long, required_unless_present = "config")]
    coordinator: Option<Endpoints>,
    /// Name of this node, unique in the cluster.
    #[arg(long, value_parser = node_id, required_unless_present = "config")]
    node_id: Option<NodeId>,
    /// How many workers may run on this node at once; with --gpus, defaults to one per GPU.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_SLOTS)), required_unless_present_any = ["config", "gpus"])]
    slots: Option<u32>,
    /// Give each worker its own GPU, from those in the agent's CUDA_VISIBLE_DEVICES.
    #[arg(long)]
    gpus: bool,
    /// Spread the --slots over the GPUs, so that several workers can share one.
    #[arg(long, requires_all = ["gpus", "slots"])]
    share_gpus: bool,
    /// Don't start workers on a GPU while another program uses this many MiB of its memory; the
    /// default is 1000, and 0 turns the check off.
    #[arg(long, value_name = "MIB")]
    gpu_busy_mib: Option<u64>,
    /// Folder for specs and logs, with a subfolder per job; relative paths in submitted jobs are
    /// resolved against it.
    #[arg(long, required_unless_present = "config")]
    work_dir: Option<PathBuf>,
    /// Address on which this node's workers listen and other nodes reach them.
    #[arg(long, default_value = "127.0.0.1")]
    advertised_host: IpAddr,
    /// Worker binary to run; defaults to convoy-worker next to this binary.
    #[arg(long)]
    worker_binary: Option<PathBuf>,
    /// Python for jobs with a script: a program, or a virtual environment. Defaults to
    /// CONVOY_PYTHON, or python3.
    #[arg(long)]
    python: Option<PathBuf>,
    /// Offer --python as the environment of this name.
    #[arg(long, hide = true, requires = "python")]
    environment: Option<String>,
    /// Milliseconds between SIGTERM and SIGKILL when stopping a worker: long enough to finish a
    /// step and leave, short enough to wait for at a terminal.
    #[arg(long, default_value_t = 5_000, value_parser = clap::value_parser!(u64).range(..=HOUR_MS))]
    stop_grace_ms: u64,
    /// Seconds to wait after SIGTERM for jobs to continue without this node; after that, or at a
    /// second signal, its workers are stopped.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(..=HOUR_S))]
    drain_s: u64,
    /// Drain this node as soon as its cloud gives notice of reclaiming it: aws, azure or gcp.
    #[arg(long, value_name = "CLOUD")]
    spot: Option<SpotCloud>,
    /// Mark this node as temporary: it may vanish with its disk, and is removed from the cluster
    /// once it is gone. Implied by --spot.
    #[arg(long)]
    ephemeral: bool,
    /// Milliseconds the coordinators may be unreachable before they are considered gone and the
    /// workers are stopped. Should exceed the time of a process restart.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(..=HOUR_MS))]
    coordinator_timeout_ms: u64,
    /// Folder with the certificate of this node, which `convoy join` writes.
    #[arg(long, value_name = "FOLDER")]
    credentials: Option<PathBuf>,
    /// File with the cluster's key, the same on every node.
    #[arg(long, value_name = "FILE")]
    cluster_key: Option<PathBuf>,
    /// Accept anyone who can reach this node, without a cluster key.
    #[arg(long)]
    insecure: bool,
    /// Address and port for Prometheus metrics and health checks.
    #[arg(long, value_name = "ADDRESS:PORT")]
    metrics_listen: Option<SocketAddr>,
    /// Allow chaos tests to kill and pause processes, disconnect this node, corrupt checkpoints and
    /// gradients, and fill disks; same as `allow_chaos` in the configuration file.
    #[arg(long)]
    allow_chaos: bool,
    /// Offer all slots without checking that workers can start; with a single node, the failing job
    /// gives the clearest error.
    #[arg(long, hide = true)]
    pub(crate) untried: bool,
    /// Resolve relative paths in jobs against this folder, which holds a local spec, instead of the
    /// work folder.
    #[arg(long, value_name = "FOLDER", hide = true)]
    pub(crate) specs_from: Option<PathBuf>,
    /// The network file that the local spec names by its hash.
    #[arg(long, value_name = "FILE", hide = true, requires = "specs_from")]
    pub(crate) network_file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) run_access: RunAccess,
    /// Parent process; the agent exits when it does.
    #[arg(long)]
    pub(crate) parent_pid: Option<u32>,
}

// The flags with which `convoy run` controls who may connect to its agent.
#[derive(Clone, Copy, Debug, Default, Args)]
pub(crate) struct RunAccess {
    /// Accept --cluster-key from users' commands, but use only --credentials for calls.
    #[arg(long, hide = true, requires_all = ["credentials", "cluster_key"])]
    pub(crate) in_allocation: bool,
    /// Admit only the agent's own Unix user and root.
    #[arg(long, hide = true, conflicts_with_all = ["credentials", "cluster_key", "insecure"])]
    pub(crate) owner_only: bool,
}

/// The flags that a configuration file replaces.
const CONFIG_FLAGS: [&str; 19] = [
    "coordinator",
    "node_id",
    "slots",
    "gpus",
    "share_gpus",
    "gpu_busy_mib",
    "work_dir",
    "advertised_host",
    "worker_binary",
    "python",
    "stop_grace_ms",
    "drain_s",
    "spot",
    "ephemeral",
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
    /// Returns the validated configuration from the file or the flags. Paths from a file are
    /// absolute, except for the bare name of a Python.
    ///
    /// # Errors
    /// If the configuration is invalid; the error lists every problem.
    pub(crate) fn into_config(self) -> anyhow::Result<AgentConfig> {
        if let Some(path) = &self.config {
            let mut config = read_config(path)?;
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
            share_gpus: self.share_gpus,
            gpu_busy_mib: self.gpu_busy_mib,
            health_check: None,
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
            member_buckets: Vec::new(),
            member_variables: Vec::new(),
            member_nvlink: false,
            member_metadata: false,
            sandbox: true,
            worker_binary: self.worker_binary,
            environments: self
                .environment
                .into_iter()
                .zip(self.python.clone())
                .collect(),
            python: self.python,
            worker_memory_limit_mib: None,
            worker_process_limit: None,
            stop_grace_ms: self.stop_grace_ms,
            drain_s: self.drain_s,
            spot: self.spot,
            ephemeral: self.ephemeral,
            coordinator_timeout_ms: self.coordinator_timeout_ms,
            credentials: self.credentials,
            cluster_key: self.cluster_key,
            insecure: self.insecure,
            metrics_listen: self.metrics_listen,
            allow_chaos: self.allow_chaos,
        };
        // Check these first, so that the error names flags; `config.check` would name file keys.
        config.listen_policy().check(self.advertised_host)?;
        if let Some(metrics) = config.metrics_listen {
            config.listen_policy().check(metrics.ip())?;
        }
        config.check()?;
        Ok(config)
    }
}

/// Reads the file. A bare name of a Python that is not beside it is left to be looked up on `PATH`.
fn read_config(path: &Path) -> anyhow::Result<AgentConfig> {
    let mut config: AgentConfig = convoy_toml_files::read(path)?;
    if config.python.as_deref().is_none_or(Path::exists) {
        return Ok(config);
    }
    let written: AgentConfig = convoy_toml_files::read_unresolved(path)?;
    let is_bare = |python: &PathBuf| python.components().count() == 1;
    config.python = written.python.filter(is_bare).or(config.python);
    Ok(config)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn bare_name_of_a_python_is_left_for_the_search_path_unless_it_is_beside_the_file() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path().canonicalize().unwrap();
        fs::create_dir(folder.join("venv")).unwrap();
        let file = folder.join("agent.toml");
        for (written, expected) in [
            ("python3", PathBuf::from("python3")),
            ("venv", folder.join("venv")),
            ("./python3", folder.join("python3")),
        ] {
            let keys = "node_id = 'a'\ncoordinators = ['http://127.0.0.1:7700']\nwork_dir = 'work'";
            fs::write(&file, format!("{keys}\nslots = 1\npython = '{written}'")).unwrap();
            let arguments = Arguments::parse_from(["agent", "--config", file.to_str().unwrap()]);
            assert_eq!(arguments.into_config().unwrap().python, Some(expected));
        }
    }
}
