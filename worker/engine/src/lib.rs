//! Defines [`Engine`], the interface between a worker and the code that computes its training
//! steps. `convoy-graph` implements it for built-in and exported networks, and `convoy-python` for
//! a user's PyTorch script.
//!
//! **Boundary:** the worker never asks which engine it has. **Absent:** this crate depends on
//! neither libtorch nor Python.

mod engine;
mod error;
mod group;
mod job;
pub mod numerics;
mod probes;
mod profiling;
mod readers;
mod recomputation;
mod reducer;
mod samples;

pub use engine::{Comparison, CopyBuffers, Engine, EngineLoader, IncomingState, StepRequest};
pub use error::{EngineError, diagnose};
pub use group::{AllreduceTimer, Group, NewAllreduceTimer};
pub use job::{ClassResult, ComputeTimer, JobDescription, JobPlan};
pub use probes::ProbesAhead;
pub use profiling::{IsWaiting, LineSampler, ProfileDetail};
pub use readers::{BATCHES_AHEAD_PER_SHARD, DATA_THREADS, Readers, data_threads};
pub use recomputation::recomputed_shard;
pub use reducer::{GroupReducer, SharedReduction};
