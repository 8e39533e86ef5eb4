//! Types and logic shared by all Convoy processes: ids, addresses, the job spec, configuration
//! files, sample order and limits.
//!
//! **Invariant:** pure. No clock, no randomness, no I/O, no threads; `clippy.toml` beside this
//! crate enforces it.

pub mod accounts;
pub mod address;
pub mod balance;
pub mod best;
pub mod bucket;
pub mod command;
pub mod config;
pub mod confinement;
pub mod diagnostic;
pub mod digest;
pub mod document;
pub mod exit;
pub mod goodput;
pub mod hangs;
pub mod ids;
pub mod inputs;
pub mod job_kind;
pub mod ledger;
pub mod limits;
pub mod listen;
pub mod logged_values;
pub mod lost_time;
pub mod memory;
pub mod metrics;
pub mod mixture;
mod nearest;
pub mod not_finite;
pub mod order;
pub mod output_files;
pub mod owner;
pub mod panics;
pub mod partition;
pub mod placeholder;
pub mod profile;
pub mod redaction;
pub mod relay;
pub mod sample_plan;
pub mod schedule;
pub mod scheduling;
pub mod script;
pub mod skipped;
pub mod spec;
pub mod stacks;
pub mod task;
pub mod timeline;
pub mod topology;
pub mod trained;
pub mod units;
pub mod user_limits;
pub mod watch;
pub mod worker_stage;

pub use nearest::nearest;

#[cfg(test)]
mod property_tests;
