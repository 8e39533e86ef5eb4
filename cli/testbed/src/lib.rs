//! Temporary clusters on this machine, and the commands for operators that run on them:
//! `convoy chaos`, `convoy bench allreduce` and `convoy bench scaling`. The public modules also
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

use anyhow::Context;

pub use bench::arguments::{BenchCommand, ClusterArguments};
pub use bench::{bench, bench_on_cluster};
pub use chaos::{ChaosArguments, chaos};

/// Runs `future` to completion on a single-threaded runtime.
fn block_on<T>(future: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the runtime")?;
    runtime.block_on(future)
}
