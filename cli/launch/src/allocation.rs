//! An *allocation*: a temporary cluster of all nodes that run the same command, such as the tasks
//! of a Slurm step, the pods of an indexed Job, or hosts reached by ssh.
//!
//! [`LaunchConfig`] defines how the nodes find each other. At the [`rendezvous`], each node reports
//! its resources, and one of them builds the [`roster`], which is the layout of the cluster. Each
//! [`AllocationNode`] then starts an agent, and up to three also start a coordinator. The first of
//! these, the *founder*, creates the cluster and adds the others.
//!
//! A *local run* (`convoy run --workers N`) is an allocation of one node that skips the rendezvous.
//!
//! **Invariant:** once the roster exists no node is special, so the cluster needs only a majority
//! of its coordinators.

mod agent;
mod authority;
mod channel;
mod gpus;
mod launch_config;
mod log_tail;
mod node;
mod placement;
mod rendezvous;
mod replicas;
mod resources;
mod roster;
mod slurm;

pub use agent::LocalAgent;
pub use launch_config::{LaunchConfig, LaunchFlags};
pub use node::{AllocationNode, NodePaths};
pub use rendezvous::{
    Admission, JoinProposal, RendezvousOutcome, collect_findings, join_rendezvous,
};
pub use replicas::ReplicaFolders;
pub(crate) use roster::RunHistory;
pub use slurm::SlurmStep;
