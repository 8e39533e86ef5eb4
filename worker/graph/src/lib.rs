//! The engine of built-in and exported networks: a [`Trainer`](convoy_training::Trainer) on
//! libtorch, fed by Convoy's readers.

mod canary;
mod classes;
mod engine;
mod evaluation;
mod load;
mod regions;
mod timed_allreduce;
mod trainer_spec;

pub use canary::numerics_class_on;
pub use engine::GraphEngine;
pub use load::{GraphLoader, build_trainer};
pub use regions::shared_reductions;
pub use timed_allreduce::AllreduceBench;
pub use trainer_spec::estimate;
