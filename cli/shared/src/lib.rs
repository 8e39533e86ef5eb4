//! Code shared by the `convoy` commands: cluster selection, job specs, terminal output and error
//! reporting.
//!
//! **Boundary:** implements no command itself.

pub mod arguments;
pub mod audit;
pub mod browser;
pub mod clusters;
pub mod config_file;
pub mod coordinators;
pub mod display;
pub mod early_stop;
pub mod failure;
pub mod formatting;
pub mod goodput;
pub mod growth;
pub mod host;
pub mod inputs;
mod interrupt;
pub mod lost_time;
pub mod not_finite;
pub mod packages;
pub mod profile;
pub mod queue;
pub mod raw_data;
pub mod result_file;
mod runtime;
pub mod script_arguments;
pub mod script_failure;
pub mod settings;
pub mod shared_locks;
pub mod spec_file;
pub mod starting_weights;
pub mod streaming;
pub mod summary;
pub mod timestamps;
pub mod unsaved;
pub mod worker_program;

pub use interrupt::{Interrupt, Interrupts};
pub use runtime::block_on;
