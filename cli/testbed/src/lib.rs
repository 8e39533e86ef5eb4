//! Clusters of their own on this machine, who completed which step there and when, and what is tried on them: benchmarks and chaos.
//!
//! **Invariant:** nothing of them is left, however this process ends: everything that was started ends with it.

mod agents;
mod bench;
mod certificates;
mod chaos;
mod coordinators;
mod disk;
mod hosts;
mod member;
mod model_cluster;
mod processes;
mod small_job;
mod statistics;
mod steps;
mod submission;
mod svg;
mod timeline;
mod workplace;

pub use bench::{BenchCommand, ClusterArguments, bench, bench_on_cluster};
pub use chaos::{ChaosArguments, chaos};
pub use model_cluster::{ModelCluster, ModelJob};
