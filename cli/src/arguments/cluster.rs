//! What can be typed about a cluster: which one it is, and who coordinates it.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use convoy_cli::arguments::ClusterFlags;
use convoy_client::CoordinatorAddress;
use convoy_common::accounts::HostRole;
use convoy_common::ids::NodeId;

use super::access::{MAX_HOURS, one_of};
use super::jobs::node_id;
use super::{InitArguments, OutputForm};

/// Enough to set a cluster up, as in kubeadm.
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
    /// Make this host the first coordinator of a new cluster, and print the lines for the others.
    Init(InitArguments),
    #[command(flatten)]
    Running(ClusterRequest),
}

/// What is asked of a cluster that runs.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterRequest {
    /// Print a line with which hosts join.
    Token {
        /// What they become. A coordinator can do everything, so guard its token well.
        #[arg(value_parser = one_of::<HostRole>(&["node", "coordinator"]))]
        role: HostRole,
        /// Hours until it expires.
        #[arg(long, default_value_t = JOIN_TOKEN_HOURS, value_parser = clap::value_parser!(u32).range(1..=MAX_HOURS))]
        hours: u32,
    },
    /// End all join tokens; hosts that have joined stay.
    RevokeTokens,
    /// End the certificate and the sessions of a node at once, and all join tokens.
    RevokeNode {
        /// Its name, as `convoy nodes` prints it.
        #[arg(value_parser = node_id)]
        node: NodeId,
    },
    /// Show the leader and the state of the others.
    Status {
        /// Output format.
        #[arg(short, long, value_enum, default_value_t = OutputForm::Table)]
        output: OutputForm,
    },
    /// Add a coordinator that was started with `join = true`.
    Add {
        /// Its id, which must be new.
        id: u64,
        /// Its address, http://HOST:PORT.
        address: CoordinatorAddress,
    },
    /// Remove a coordinator for good.
    Remove {
        /// Its id.
        id: u64,
    },
    /// Replace a coordinator by a new one that was started with `join = true`.
    Replace {
        /// The id of the old one, which may be dead.
        old: u64,
        /// The id of the new one, which no other ever had.
        new: u64,
        /// The address of the new one, http://HOST:PORT.
        address: CoordinatorAddress,
        /// Timeout in seconds; the same command continues later.
        #[arg(long, default_value_t = 600)]
        timeout_s: u64,
    },
    /// Save the state of the cluster, for `convoy-coordinator --recover-from`.
    Backup {
        /// Where to write it; an existing file is replaced once the backup is complete.
        file: PathBuf,
        /// Take it from any coordinator, also without a leader. It may lack the newest changes.
        #[arg(long)]
        stale: bool,
    },
    /// Make another coordinator the leader.
    TransferLeader {
        /// Its id; by default the one with the most complete log.
        #[arg(long)]
        to: Option<u64>,
    },
}
