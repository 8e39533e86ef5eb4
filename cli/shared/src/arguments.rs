//! Command-line flags and value parsers shared by several `convoy` commands.

use std::fmt;
use std::net::Ipv6Addr;
use std::path::{Path, PathBuf};

use clap::Args;
use convoy_client::{Caller, CoordinatorAddress, Endpoints};
use convoy_common::ids::{InvalidId, JobId};
use convoy_common::limits::{MAX_DATA_SHARDS, MAX_SLOTS};
use convoy_setup::commands::shell_quote;

use crate::clusters::{self, ClusterSelection};

/// Where `convoy run` keeps its logs and state, unless `--work-dir` is given.
pub const DEFAULT_WORK_DIR: &str = ".convoy";

/// Flags that select a cluster, shared by all commands that connect to one.
#[derive(Clone, Debug, Default, Args)]
pub struct ClusterFlags {
    /// Comma-separated coordinator addresses (http://HOST:PORT); any coordinator of the cluster
    /// works.
    ///
    /// Defaults to the variable CONVOY_COORDINATORS, then to the default cluster in the
    /// configuration file, then to http://127.0.0.1:7700.
    #[arg(
        long = "coordinator",
        alias = "coordinators",
        global = true,
        value_name = "ADDRESSES",
        help_heading = HEADING
    )]
    lists: Vec<Endpoints>,
    /// Name of the cluster in the configuration file.
    ///
    /// The file is ~/.config/convoy/config.toml, unless CONVOY_CONFIG names another. Can also be
    /// set with the variable CONVOY_CLUSTER.
    #[arg(
        long = "cluster",
        id = "cluster-name",
        global = true,
        value_name = "NAME",
        conflicts_with = "lists",
        help_heading = HEADING
    )]
    cluster: Option<String>,
    /// File with the cluster key, if the cluster has one.
    ///
    /// Can also be set with the variable CONVOY_CLUSTER_KEY.
    #[arg(long, global = true, value_name = "FILE", help_heading = HEADING)]
    cluster_key: Option<PathBuf>,
    /// Act as an admin with the credentials of a coordinator on this host, instead of a login.
    #[arg(long, global = true, value_name = "FOLDER", help_heading = HEADING)]
    credentials: Option<PathBuf>,
}

const HEADING: &str = "Which cluster";

impl ClusterFlags {
    /// A client for the cluster's leader. Its calls fail immediately if no coordinator is
    /// listening.
    ///
    /// # Errors
    /// See [`Self::endpoints`].
    pub fn caller(&self) -> anyhow::Result<Caller> {
        Ok(Caller::new(self.endpoints()?.with_fail_fast()))
    }

    /// The file of `--cluster-key`.
    #[must_use]
    pub fn key_file(&self) -> Option<&Path> {
        self.cluster_key.as_deref()
    }

    /// Whether a flag names the cluster.
    #[must_use]
    pub fn is_named(&self) -> bool {
        !self.lists.is_empty() || self.cluster.is_some()
    }

    /// The given flags for a suggested command, each after a space.
    #[must_use]
    pub fn repeated(&self) -> String {
        let addresses = self.lists.iter().flat_map(Endpoints::addresses);
        let addresses = Vec::from_iter(addresses.map(ToString::to_string)).join(",");
        let path = |path: &PathBuf| path.display().to_string();
        let flags = [
            (
                "coordinator",
                Some(addresses).filter(|text| !text.is_empty()),
            ),
            ("cluster", self.cluster.clone()),
            ("cluster-key", self.cluster_key.as_ref().map(path)),
            ("credentials", self.credentials.as_ref().map(path)),
        ];
        let text = |(name, value): (&str, Option<String>)| {
            value.map(|value| format!(" --{name} {}", shell_quote(&value)))
        };
        flags.into_iter().filter_map(text).collect()
    }

    /// Whether any of these flags was given.
    #[must_use]
    pub fn is_given(&self) -> bool {
        self.is_named() || self.cluster_key.is_some() || self.credentials.is_some()
    }

    /// The coordinators' addresses, with the user's credentials.
    ///
    /// # Errors
    /// If the cluster selection is invalid, there are too many addresses, or the configuration file
    /// or the credentials can't be read.
    pub fn endpoints(&self) -> anyhow::Result<Endpoints> {
        let addresses = self.lists.iter().flat_map(Endpoints::addresses);
        let addresses: Vec<CoordinatorAddress> = addresses.cloned().collect();
        let selection = ClusterSelection {
            coordinators: Some(addresses).filter(|addresses| !addresses.is_empty()),
            cluster: self.cluster.clone(),
            key: self.cluster_key.clone(),
        };
        clusters::endpoints(selection, self.credentials.as_deref())
    }
}

/// Flags with which nodes that run the same command find each other, named as in torchrun.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "On several nodes (under srun, none of these is needed)")]
pub struct RendezvousFlags {
    /// Number of nodes that run this command, N or MIN:MAX.
    #[arg(long, value_name = "MIN:MAX", value_parser = node_range)]
    pub nnodes: Option<NodeRange>,
    /// Address (of one of the nodes) at which the nodes find each other. The default port is 29400.
    /// All nodes need the same address and the same --cluster-key.
    #[arg(long, alias = "rdzv_endpoint", value_name = "HOST:PORT", value_parser = rendezvous_endpoint)]
    pub rdzv_endpoint: Option<String>,
    /// Number of workers on this node; by default one per GPU with --gpus, or else one.
    #[arg(long, alias = "nproc_per_node", value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_SLOTS)))]
    pub nproc_per_node: Option<u32>,
    /// Address or interface at which other nodes reach this one; by default the one on its route to
    /// the rendezvous.
    #[arg(long, alias = "local_addr", value_name = "IP|INTERFACE")]
    pub local_addr: Option<String>,
}

impl RendezvousFlags {
    /// Whether any of these flags was given.
    #[must_use]
    pub fn is_given(&self) -> bool {
        self.nnodes.is_some()
            || self.rdzv_endpoint.is_some()
            || self.nproc_per_node.is_some()
            || self.local_addr.is_some()
    }
}

/// The minimum number of nodes that a run needs to start, and the maximum that it uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeRange {
    pub min: u32,
    pub max: u32,
}

impl NodeRange {
    #[must_use]
    pub fn exactly(nodes: u32) -> Self {
        Self {
            min: nodes,
            max: nodes,
        }
    }
}

impl fmt::Display for NodeRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.min == self.max {
            true => write!(f, "{}", self.min),
            false => write!(f, "{} to {}", self.min, self.max),
        }
    }
}

fn node_range(text: &str) -> Result<NodeRange, String> {
    let (min, max) = text.split_once(':').unwrap_or((text, text));
    match (min.parse(), max.parse()) {
        (Ok(min @ 1..), Ok(max @ ..=MAX_DATA_SHARDS)) if min <= max => Ok(NodeRange { min, max }),
        (_, _) => Err(format!(
            "expected N or MIN:MAX, with 1 <= MIN <= MAX <= {MAX_DATA_SHARDS}"
        )),
    }
}

fn rendezvous_endpoint(text: &str) -> Result<String, String> {
    const DEFAULT_PORT: u16 = 29_400;
    if let Ok(ip) = text.trim_matches(['[', ']']).parse::<Ipv6Addr>() {
        return Ok(format!("[{ip}]:{DEFAULT_PORT}"));
    }
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) => (host, port.parse().ok()),
        None => (text, Some(DEFAULT_PORT)),
    };
    let is_valid = |symbol: char| symbol.is_ascii_alphanumeric() || "-_.:[]".contains(symbol);
    match port {
        Some(port @ 1..) if !host.is_empty() && host.chars().all(is_valid) => {
            Ok(format!("{host}:{port}"))
        }
        Some(_) | None => Err("expected HOST or HOST:PORT, with a port from 1 to 65535".to_owned()),
    }
}

/// Parses the id of a job.
///
/// # Errors
/// If `text` is not a valid job id.
pub fn job_id(text: &str) -> Result<JobId, InvalidId> {
    JobId::try_from(text.to_owned())
}

/// Parses a required label.
///
/// # Errors
/// If key or value is missing.
pub fn label(text: &str) -> Result<(String, String), &'static str> {
    let pair = text
        .split_once('=')
        .map(|(key, value)| (key.trim().to_owned(), value.trim().to_owned()));
    pair.filter(|(key, value)| !key.is_empty() && !value.is_empty())
        .ok_or("expected KEY=VALUE, such as gpu=h100; `convoy nodes` lists each node's labels")
}
