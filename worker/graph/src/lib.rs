//! The training engine for built-in and exported networks, which are graphs of ATen calls. It
//! connects a [`Trainer`](convoy_graph_training::Trainer), which runs on libtorch, to Convoy's data
//! readers and to the worker's `Engine` interface.

mod canary;
mod classes;
mod engine;
mod evaluation;
mod load;
mod regions;
mod timed_allreduce;
mod timed_products;
mod trainer_spec;

pub use canary::numerics_class_on;
pub use engine::GraphEngine;
pub use load::{GraphLoader, build_trainer};
pub use regions::shared_reductions;
pub use timed_allreduce::AllreduceBench;
pub use trainer_spec::estimate;
