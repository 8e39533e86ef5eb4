//! Writes scalars to TensorBoard event files in the background.
//!
//! An [`EventWriter`] queues scalars, and its own thread (`file_writer`) writes them periodically
//! or when flushed. `event` defines the messages, and `record` their framing in the file.
//!
//! **Invariant:** the caller never waits for the disk. Values that can't be written are dropped,
//! with a single warning.
//!
//! **Absent:** this crate does not use libtorch, and does not know what the values mean.

mod event;
mod file_writer;
mod record;
#[cfg(test)]
mod tests;
mod writer;

pub use writer::{EventWriter, Scalars, SessionStart};
