//! Decides how long following a job waits for coordinators that can't be reached.

use std::time::Duration;

use convoy_cli::failure::emit;
use convoy_client::ClientError;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::units::duration;
use convoy_output::eprint_line;
use tokio::time::Instant;

/// The largest `coordinator_timeout_ms`, after which all agents have ended their workers.
const MAX_OUTAGE: Duration = Duration::from_hours(1);
/// How long agents may take to find the coordinators again. Until then they can't serve logs.
const RECONNECT_TIME: Duration = Duration::from_secs(15);

#[derive(Default)]
pub(super) enum Outage {
    #[default]
    None,
    Since(Instant),
    EndedAt(Instant),
}

impl Outage {
    /// Returns `error`, unless it means an outage that is still worth waiting for.
    pub(super) fn on_error(&mut self, error: anyhow::Error) -> anyhow::Result<()> {
        let cause = error.downcast_ref::<ClientError>();
        if !cause.is_some_and(ClientError::is_connection_loss) {
            return Err(error);
        }
        match self {
            Self::Since(start) if start.elapsed() >= MAX_OUTAGE => return Err(error),
            Self::Since(_) => {}
            Self::None | Self::EndedAt(_) => {
                let limit = duration(MAX_OUTAGE);
                let headline = format!("no coordinator responds; will keep trying for {limit}");
                emit(&Diagnostic::warning(Code::NO_CLUSTER, headline));
                *self = Self::Since(Instant::now());
            }
        }
        Ok(())
    }

    pub(super) fn on_response(&mut self) {
        if let Self::Since(_) = self {
            eprint_line("a coordinator responds again");
            *self = Self::EndedAt(Instant::now());
        }
    }

    /// Whether a log that can't be read now may become readable soon.
    pub(super) fn is_recent(&self) -> bool {
        match self {
            Self::None => false,
            Self::Since(_) => true,
            Self::EndedAt(end) => end.elapsed() < RECONNECT_TIME,
        }
    }
}
