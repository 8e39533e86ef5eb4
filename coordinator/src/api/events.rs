//! Long polling for cluster events. Callers wait here, outside the leader loop.

use std::time::Duration;

use convoy_proto::v1;
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use super::{Api, convert};
use crate::leader::{Event, StateRead};

/// The longest that one poll waits. It is shorter than typical proxy timeouts; a client that wants
/// to wait longer polls again.
pub(super) const MAX_POLL_WAIT: Duration = Duration::from_secs(20);

/// Which coordinator's state a read is served from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadSource {
    /// The leader's state, which includes every acknowledged write.
    Leader,
    /// This coordinator's state, which may be stale.
    Local,
}

impl ReadSource {
    pub(super) fn event(self, read: StateRead) -> Event {
        match self {
            Self::Leader => Event::client(read),
            Self::Local => Event::StaleRead(read),
        }
    }
}

impl Api {
    /// Returns the requested events. If there are none yet, waits for one for up to
    /// `request.wait_ms`.
    pub(super) async fn events_page(
        &self,
        request: &v1::EventsRequest,
        source: ReadSource,
    ) -> Result<v1::EventsReply, Status> {
        let mut query = convert::event_query(request)?;
        let wait = Duration::from_millis(request.wait_ms.into()).min(MAX_POLL_WAIT);
        let deadline = Instant::now() + wait;
        let mut newest = self.newest_event.clone();
        loop {
            // Do this before the read, so that an event that arrives during the read ends the wait
            // below.
            newest.mark_unchanged();
            let page_query = query.clone();
            let page = self
                .call_leader(|reply| {
                    source.event(StateRead::Events {
                        query: page_query,
                        reply,
                    })
                })
                .await?;
            // Don't rescan the events that were filtered out.
            query.after = page.next;
            let is_done = !page.events.is_empty() || wait.is_zero();
            // With nothing to return, wait for any new event and read again. At the deadline,
            // return the empty page.
            let should_retry =
                !is_done && matches!(timeout_at(deadline, newest.changed()).await, Ok(Ok(())));
            if !should_retry {
                return Ok(convert::events(page));
            }
        }
    }
}
