//! Arguments of `convoy cluster`: creating a cluster, and managing its join tokens and
//! coordinators.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use convoy_cli::arguments::ClusterFlags;
use convoy_client::CoordinatorAddress;
use convoy_common::accounts::HostRole;
use convoy_common::ids::NodeId;

use super::access::{MAX_HOURS, one_of};
use super::jobs::node_id;
use super::{InitArguments, OutputFormat};

/// The default lifetime of a join token: long enough to set up a cluster, and the same as in
/// kubeadm.
pub(crate) const JOIN_TOKEN_HOURS: u32 = 24;

#[derive(Debug, Args)]
pub(crate) struct ClusterArguments {
    #[command(flatten)]
    pub(crate) coordinators: ClusterFlags,
    #[command(subcommand)]
    pub(crate) command: ClusterCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Make this host the first coordinator of a new cluster, and print the join commands for other
    /// hosts.
    Init(InitArguments),
    /// Replace the certificate authority while jobs train, so that its old key stops working.
    ///
    /// Continues a rotation that was interrupted. Users stay logged in; join tokens and the tokens
    /// of `convoy token` and `convoy dashboard` are revoked.
    RotateAuthority(RotateArguments),
    #[command(flatten)]
    Running(ClusterRequest),
}

#[derive(Debug, Args)]
pub(crate) struct RotateArguments {
    /// Don't wait for nodes that are lost. They are locked out until they join again.
    #[arg(long)]
    pub(crate) skip_absent_nodes: bool,
    /// Give up if a step takes longer than this many seconds. The cluster stays available.
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    pub(crate) timeout: u32,
}

/// Subcommands that act on a running cluster.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterRequest {
    /// Issue a join token, and print the command with which hosts join.
    Token {
        /// Role of the joining hosts. A coordinator has full control, so keep its token safe.
        #[arg(value_parser = one_of::<HostRole>(&["node", "coordinator"]))]
        role: HostRole,
        /// Hours until the token expires.
        #[arg(long, default_value_t = JOIN_TOKEN_HOURS, value_parser = clap::value_parser!(u32).range(1..=MAX_HOURS))]
        hours: u32,
    },
    /// Revoke all join tokens; hosts that have joined are not affected.
    RevokeTokens,
    /// Immediately revoke a node's certificate and sessions, and all join tokens.
    RevokeNode {
        /// Name of the node, as `convoy nodes` prints it.
        #[arg(value_parser = node_id)]
        node: NodeId,
    },
    /// Show the leader and the state of each coordinator.
    Status {
        /// Output format.
        #[arg(short, long, value_enum, default_value_t = OutputFormat::Table)]
        output: OutputFormat,
    },
    /// Add a coordinator that was started with `join = true`.
    Add {
        /// The coordinator's id, which must be new.
        id: u64,
        /// The coordinator's address, http://HOST:PORT.
        address: CoordinatorAddress,
    },
    /// Remove a coordinator permanently.
    Remove {
        /// The coordinator's id.
        id: u64,
    },
    /// Replace a coordinator by a new one that was started with `join = true`.
    Replace {
        /// Id of the old coordinator, which may be down.
        old: u64,
        /// Id of the new coordinator; it must never have been used.
        new: u64,
        /// Address of the new coordinator, http://HOST:PORT.
        address: CoordinatorAddress,
        /// Timeout in seconds; rerun the command to continue after a timeout.
        #[arg(long, default_value_t = 600)]
        timeout_s: u64,
    },
    /// Save the state of the cluster, for `convoy-coordinator --recover-from`.
    Backup {
        /// Output file; an existing one is replaced once the backup is complete.
        file: PathBuf,
        /// Accept a backup from any coordinator, even without a leader. It may lack the newest
        /// changes.
        #[arg(long)]
        stale: bool,
    },
    /// Make another coordinator the leader.
    TransferLeader {
        /// Id of the new leader; by default the coordinator with the most complete log.
        #[arg(long)]
        to: Option<u64>,
    },
    /// Send a test message to each webhook in the leader's configuration.
    TestWebhooks,
}
