//! Arguments of `convoy kubernetes`, the entry points for the pods of the Helm chart.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use convoy_client::{CoordinatorAddress, Endpoints};
use convoy_common::ids::NodeId;

use super::jobs::node_id;

#[derive(Debug, Subcommand)]
pub(crate) enum KubernetesCommand {
    /// Start a coordinator from its existing data, or else as a replacement for the one that had
    /// its address.
    Coordinator(Box<CoordinatorPod>),
    /// Get a certificate, and start an agent.
    Agent(AgentPod),
    /// After `convoy cluster rotate-authority`, store this pod's certificate authority and a new
    /// join token for nodes in the Secret.
    UpdateSecret {
        /// Folder on the pod's volume.
        #[arg(long, value_name = "FOLDER", default_value = "/var/lib/convoy")]
        dir: PathBuf,
        /// Name of the Secret.
        #[arg(long, value_name = "NAME", default_value = "convoy-credentials")]
        secret: String,
    },
    /// Pass the backup on standard input to this pod's coordinator, which is waiting for it.
    Recover {
        /// Folder on the pod's volume.
        #[arg(long, value_name = "FOLDER", default_value = "/var/lib/convoy")]
        dir: PathBuf,
    },
}

#[derive(Debug, Args)]
pub(crate) struct CoordinatorPod {
    /// The configuration that all coordinators share, without id, peers, addresses and folders.
    #[arg(long, value_name = "FILE")]
    pub(crate) config: PathBuf,
    /// Folder on the pod's volume.
    #[arg(long, value_name = "FOLDER")]
    pub(crate) dir: PathBuf,
    /// Address at which other pods reach this one, http://HOST:PORT.
    #[arg(long)]
    pub(crate) address: CoordinatorAddress,
    /// Comma-separated addresses of all coordinators. Only the first may create the cluster.
    #[arg(long, value_name = "ADDRESSES")]
    pub(crate) coordinators: Endpoints,
    /// The Secret, in the pod's namespace, that is filled when the cluster is created.
    #[arg(long, value_name = "NAME")]
    pub(crate) secret: String,
    /// Instead of creating an empty cluster, wait for `convoy kubernetes recover`.
    #[arg(long)]
    pub(crate) recover: bool,
}

#[derive(Debug, Args)]
pub(crate) struct AgentPod {
    /// The configuration that all agents share, without node_id and credentials.
    #[arg(long, value_name = "FILE")]
    pub(crate) config: PathBuf,
    /// Folder for the pod's own configuration and certificate.
    #[arg(long, value_name = "FOLDER")]
    pub(crate) dir: PathBuf,
    /// Name of the node.
    #[arg(long, value_parser = node_id)]
    pub(crate) name: NodeId,
    /// The pod's address; used unless the configuration names an interface.
    #[arg(long, value_name = "IP")]
    pub(crate) address: IpAddr,
    /// File with a join token for nodes.
    #[arg(long, value_name = "FILE")]
    pub(crate) token_file: PathBuf,
}
