//! Reads the cluster's event log in order, across leader changes.

use std::time::Duration;

use convoy_common::ids::JobId;
use convoy_proto::v1;

use crate::error::ClientError;
use crate::jobs::{CALL_TIMEOUT, JobsClient, stub};

/// How long a coordinator waits for the next event. Must be less than the timeout after which the
/// client tries another coordinator.
const LONG_POLL_MS: u32 = 1_000;

/// Following fails after this long without a leader.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(60);

/// Where to start reading.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventsFrom {
    /// After the event with this number; 0 starts at the oldest retained event.
    After(u64),
    /// With this many of the newest events, limited to what fits in one response.
    Newest(u32),
}

/// A page of events, oldest first.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct EventBatch {
    pub events: Vec<v1::Event>,
    /// The number of events since the previous batch that are no longer retained.
    pub missed: u64,
    /// Whether more events are available immediately.
    pub more: bool,
}

/// A cursor over the event log. Events have the same numbers on every coordinator, so reading
/// resumes at a new leader without gaps or duplicates.
#[derive(Clone, Debug)]
pub struct EventReader {
    jobs: JobsClient,
    /// Empty for all events.
    job_id: String,
    /// The count of [`EventsFrom::Newest`]; cleared by the first read.
    newest: Option<u32>,
    /// The number of the last event that was scanned.
    cursor: u64,
}

impl EventReader {
    /// Reads the events of `job`, or all events if it is `None`.
    #[must_use]
    pub fn new(jobs: JobsClient, job: Option<&JobId>, from: EventsFrom) -> Self {
        let (newest, cursor) = match from {
            EventsFrom::After(number) => (None, number),
            EventsFrom::Newest(count) => (Some(count), 0),
        };
        Self {
            jobs,
            job_id: job.map(ToString::to_string).unwrap_or_default(),
            newest,
            cursor,
        }
    }

    /// Returns the events available now, possibly none. Cancel safe.
    ///
    /// # Errors
    /// If the leader rejects the request, or can't be found.
    pub async fn read(&mut self) -> Result<EventBatch, ClientError> {
        self.fetch(0, CALL_TIMEOUT).await
    }

    /// Waits for the next events. Cancel safe.
    ///
    /// # Errors
    /// If the leader rejects the request, or none was found for a minute.
    pub async fn next(&mut self) -> Result<EventBatch, ClientError> {
        loop {
            let batch = self.fetch(LONG_POLL_MS, FOLLOW_TIMEOUT).await?;
            if !batch.events.is_empty() || batch.missed > 0 {
                return Ok(batch);
            }
        }
    }

    async fn fetch(&mut self, wait_ms: u32, timeout: Duration) -> Result<EventBatch, ClientError> {
        let request = v1::EventsRequest {
            after: self.cursor,
            job_id: self.job_id.clone(),
            most: self.newest.unwrap_or_default(),
            // A request for the newest events does not long-poll.
            wait_ms: self.newest.map_or(wait_ms, |_| 0),
            newest: self.newest.is_some(),
            ..Default::default()
        };
        let call = |connection| async { stub(connection).events(request.clone()).await };
        let jobs = &self.jobs;
        let reply = jobs.caller.query("list the events", timeout, call).await?;
        Ok(self.advance(reply))
    }

    /// Advances the cursor and drops events that were already read: a stale leader may lag behind
    /// the cursor.
    fn advance(&mut self, reply: v1::EventsReply) -> EventBatch {
        let old_cursor = self.cursor;
        // Starting at the newest or the oldest retained events misses nothing.
        let has_no_cursor = self.newest.is_some() || old_cursor == 0;
        self.newest = None;
        let missed = match has_no_cursor {
            true => 0,
            false => reply.oldest.saturating_sub(old_cursor + 1),
        };
        let mut events = reply.events;
        events.retain(|event| event.number > old_cursor);
        let last_number = events.last().map_or(0, |event| event.number);
        self.cursor = old_cursor.max(reply.next).max(last_number);
        EventBatch {
            events,
            missed,
            // Report no more events unless the cursor has moved, or the caller would repeat the
            // same request forever.
            more: reply.more && self.cursor > old_cursor,
        }
    }
}
