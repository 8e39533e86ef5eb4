//! Temporary clusters on this machine, and the commands for operators that run on them:
//! `convoy chaos`, and the benchmarks `allreduce`, `nodes` and `scaling`. The public modules also
//! serve `convoy-bench` and the test harness.
//!
//! **Invariant:** no started process outlives this one, however it exits.

pub mod agents;
pub mod bench;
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
mod submission;
mod svg;
pub mod timeline;

pub use bench::arguments::{BenchCommand, ClusterArguments};
pub use bench::{bench, bench_on_cluster};
pub use chaos::{ChaosArguments, chaos};
