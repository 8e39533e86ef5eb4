//! Implements `convoy bench` and `convoy chaos`, with the temporary local clusters and step
//! timelines that they use.
//!
//! **Invariant:** no started process outlives this one, however it exits.

mod agents;
mod bench;
mod certificates;
mod chaos;
mod child_process;
mod coordinators;
mod disk;
mod hosts;
mod model_cluster;
mod processes;
mod small_job;
mod statistics;
mod steps;
mod submission;
mod support;
mod svg;
mod timeline;

pub use bench::{BenchCommand, ClusterArguments, bench, bench_on_cluster};
pub use chaos::{ChaosArguments, chaos};
pub use model_cluster::{ModelCluster, ModelJob};
