//! What the commands of `convoy` share: which cluster is meant, how specs are read, what people see, and how errors end a command.
//!
//! **Boundary:** no command of its own.

pub mod arguments;
pub mod audit;
pub mod clusters;
pub mod config_file;
pub mod display;
pub mod failure;
pub mod goodput;
pub mod inputs;
mod interrupt;
pub mod moment;
pub mod profile;
pub mod queue;
pub mod result_file;
pub mod settings;
pub mod spec_file;
pub mod summary;
pub mod words;
pub mod worker_program;

pub use interrupt::{Interrupt, Interrupts};
