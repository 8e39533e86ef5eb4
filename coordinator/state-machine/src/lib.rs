//! The coordinator's replicated state, and the pure decision logic on it.
//!
//! [`Cluster::apply`] is the only way to change the state, and it is deterministic. It emits no
//! side effects: [`actions`] derives them from the state, so that a new leader continues where the
//! old one stopped.
//!
//! `apply` never reaches the modules in the folder `leader_only`, so they may change freely. An
//! edit of any other module can change how old journals are replayed: see `migrations`.
//!
//! [`codec`] serializes commands and snapshots. The state is cheap to clone, so snapshots can be
//! written in the background.
//!
//! **Invariant:** no clock, no randomness, no I/O, no threads, no hash maps; `clippy.toml` beside
//! this crate enforces it.
//!
//! **Boundary:** nothing here knows of protobuf, sockets or consensus.

pub mod cluster;
pub mod codec;
pub mod command;
pub mod curve;
pub mod event;
pub mod failure;
pub mod goodput;
pub mod hardware;
pub mod history;
mod holders;
pub mod job;
pub mod keyed_queue;
mod leader_only;
pub mod limits;
pub mod lost_copies;
pub mod member_losses;
pub mod members;
mod migrations;
pub mod node;
pub mod numerics;
pub mod planned;
pub mod records;
pub mod rejection;
pub mod replica;
pub mod retention;
pub mod shared_map;
pub mod spec;
pub mod starts;
pub mod suspicion;
pub mod text;
pub mod time_tracker;
pub mod usage_history;
pub mod version;
pub mod worker_set;

#[cfg(test)]
mod tests;

pub use cluster::Cluster;
pub use command::{Command, CommandResult, Envelope, Outcome};
pub use leader_only::{
    actions, backups, cause, changed_code, copies, digest_mismatch, hardware_search, membership,
    moved_commands, poll, runs, scheduler, slices, time, view,
};
pub use rejection::Rejection;
