//! Arguments of `convoy cluster init` and `convoy join`.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use clap::Args;
use convoy_client::CoordinatorAddress;
use convoy_common::ids::{NodeId, UserName};
use convoy_common::limits::MAX_SLOTS;

use super::access::{address, user_name};
use super::jobs::node_id;

/// How the coordinator or agent of this host is run.
#[derive(Debug, Args)]
pub(crate) struct HostOptions {
    /// IP address at which other hosts reach this one; by default the source address of the route
    /// to them.
    #[arg(long, value_name = "IP")]
    pub(crate) advertise: Option<IpAddr>,
    /// Address and port that a coordinator listens on; by default port 7700 of --advertise, or of
    /// all interfaces.
    #[arg(long, value_name = "IP:PORT")]
    pub(crate) listen: Option<SocketAddr>,
    /// Folder for configuration, credentials and data; by default ~/.local/state/convoy.
    #[arg(long, value_name = "FOLDER")]
    pub(crate) dir: Option<PathBuf>,
    /// Set up and start the systemd service from the .deb package, instead of running in the
    /// foreground.
    #[arg(long, conflicts_with = "dir")]
    pub(crate) systemd: bool,
    /// Add credentials to the existing coordinator or agent that uses this configuration file and a
    /// cluster key; starts nothing.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["dir", "systemd"])]
    pub(crate) config: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct InitArguments {
    /// Name of a new cluster; by default convoy.
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// Name of the first admin, whom you will be logged in as; by default admin.
    #[arg(long, value_name = "NAME", value_parser = user_name)]
    pub(crate) admin: Option<UserName>,
    #[command(flatten)]
    pub(crate) host: HostOptions,
}

#[derive(Debug, Args)]
pub(crate) struct JoinArguments {
    /// Any coordinator, HOST or HOST:PORT.
    #[arg(value_parser = address)]
    pub(crate) address: CoordinatorAddress,
    /// A token from `convoy cluster init` or `convoy cluster token`; by default it is read from
    /// standard input.
    #[arg(long)]
    pub(crate) token: Option<String>,
    /// Name of the node; by default the host name.
    #[arg(long, value_parser = node_id)]
    pub(crate) name: Option<NodeId>,
    /// Workers that a node runs at once; by default one per GPU, or one per CPU without GPUs.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_SLOTS)))]
    pub(crate) slots: Option<u32>,
    /// Train on CPUs even if this host has GPUs.
    #[arg(long)]
    pub(crate) no_gpus: bool,
    /// Mark this host as one that may vanish with its disk, such as a spot machine; the cluster
    /// then forgets it.
    #[arg(long)]
    pub(crate) ephemeral: bool,
    /// A folder or URL prefix that jobs of users with the member role may use on this node; can be
    /// repeated.
    #[arg(long = "member-folder", value_name = "FOLDER")]
    pub(crate) member_folders: Vec<String>,
    #[command(flatten)]
    pub(crate) host: HostOptions,
}
