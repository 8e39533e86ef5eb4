//! An *allocation*: a temporary cluster of all nodes that run the same command, such as the tasks
//! of a Slurm step, the pods of an indexed Job, or hosts reached by ssh.
//!
//! [`LaunchConfig`] defines how the nodes find each other. At the [`rendezvous`] each reports its
//! resources, and one builds the [`roster`]. Each [`AllocationNode`] then starts an agent, and up
//! to three start a coordinator. The first of these, the *founder*, creates the cluster and adds
//! the others.
//!
//! **Invariant:** once the roster exists no node is special, so the cluster needs only a majority
//! of its coordinators.

mod channel;
mod gpus;
mod launch;
mod node;
mod placement;
mod rendezvous;
mod replicas;
mod roster;
mod slurm;

pub(crate) use launch::{LaunchConfig, LaunchFlags};
pub(crate) use node::{AllocationNode, NodePaths};
pub(crate) use rendezvous::{
    Admission, JoinProposal, RendezvousOutcome, collect_findings, join_rendezvous,
};
pub(crate) use replicas::ReplicaFolders;
pub(crate) use roster::RunHistory;
pub(crate) use slurm::SlurmStep;
