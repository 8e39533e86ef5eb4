//! How the leader loop responds to the sender of an event.

use tokio::sync::oneshot;

use crate::leader::LeaderError;

/// The channel for a response. The caller may have disconnected meanwhile.
#[derive(Debug)]
pub(crate) struct Reply<T>(pub(crate) oneshot::Sender<Result<T, LeaderError>>);

impl<T> Reply<T> {
    /// Whether the caller is still waiting.
    pub(in crate::leader) fn is_awaited(&self) -> bool {
        !self.0.is_closed()
    }

    pub(in crate::leader) fn send(self, result: Result<T, LeaderError>) {
        let _ = self.0.send(result);
    }
}
