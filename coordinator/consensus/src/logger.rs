//! Forwards the `slog` output of raft-rs to `tracing`.

use slog::{Drain, Level, Logger, Never, OwnedKVList, Record, o};

/// Creates the logger for raft-rs. Its info messages are demoted to debug, because the coordinator
/// logs elections and membership changes itself.
pub(crate) fn bridge() -> Logger {
    Logger::root(Bridge, o!())
}

struct Bridge;

impl Drain for Bridge {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, _values: &OwnedKVList) -> Result<(), Never> {
        match record.level() {
            Level::Critical | Level::Error => {
                tracing::error!(target: "raft", "{}", record.msg());
            }
            Level::Warning => tracing::warn!(target: "raft", "{}", record.msg()),
            Level::Info => tracing::debug!(target: "raft", "{}", record.msg()),
            Level::Debug | Level::Trace => tracing::trace!(target: "raft", "{}", record.msg()),
        }
        Ok(())
    }
}
