//! Temporary clusters on this machine, and `convoy chaos`, which runs on them. The public modules
//! serve `convoy-bench` and the test harness.
//!
//! **Invariant:** no started process outlives this one, however it exits.

pub mod agents;
pub mod certificates;
mod chaos;
pub mod child_process;
pub mod coordinator_files;
pub mod coordinators;
mod disk;
pub mod hosts;
pub mod namespace;
pub mod polling;
pub mod scratch_folder;
pub mod small_job;
pub mod statistics;
pub mod steps;
pub mod submission;
pub mod svg;
pub mod timeline;

pub use chaos::{ChaosArguments, chaos};
