//! `convoy bench`: all benchmarks that are written in Rust, and a model of a cluster for the
//! scheduler. Those that are scripts are in `deploy/benchmarks`.
//!
//! The competitors of a benchmark take turns, so that noise on the machine affects them equally. In
//! comparisons with PyTorch, each competitor is a `group` of processes that run either a hidden
//! `convoy-worker` command or a Python script. Multi-node benchmarks run as jobs on a cluster.

mod allreduce;
mod arguments;
mod cluster;
mod confidence;
mod coordinator;
mod data;
mod elastic_job;
mod goodput;
mod group;
mod machine;
mod model_cluster;
mod processes;
mod python;
mod queue;
mod recovery;
mod report;
mod run;
mod scaling;
mod spares;
mod timeline;
mod train;
mod training_group;
mod watchers;
mod weak_nodes;

pub use arguments::BenchCommand;
pub use model_cluster::{ModelCluster, ModelJob};
pub use run::{bench, bench_on_cluster};
