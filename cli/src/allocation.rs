//! A cluster that lives as long as one command, on all nodes that run this command: the tasks of a
//! Slurm step, the pods of an indexed Job, hosts reached by ssh.
//!
//! [`Launch`] says how the nodes find each other. At the [`rendezvous`] each says what it has, and
//! one of them makes the [`roster`]. Then each becomes a [`Member`]: it starts an agent, and up to
//! three start a coordinator. The first of these, the founder, begins alone and adds the others.
//!
//! **Invariant:** after the roster no member is special, so a majority of the coordinators is all
//! that the cluster needs.

mod channel;
mod gpus;
mod launch;
mod member;
mod placement;
mod rendezvous;
mod replicas;
mod roster;
mod slurm;

pub(crate) use launch::{Launch, LaunchFlags};
pub(crate) use member::{Member, Workplace};
pub(crate) use rendezvous::{Met, Outcome, Proposal, meet, survey};
pub(crate) use replicas::Replicas;
pub(crate) use roster::Past;
pub(crate) use slurm::Step;
