//! The cluster event log of a fake coordinator, with pagination and long polling.

use std::ops::RangeInclusive;
use std::sync::Mutex;
use std::time::Duration;

use convoy_proto::v1;
use tokio::sync::Notify;
use tokio::time::timeout;

const MAX_PAGE_EVENTS: usize = 100;

/// Events with odd numbers belong to job `toy-1`.
#[derive(Default)]
pub(super) struct FakeEventLog {
    events: Mutex<Vec<v1::Event>>,
    added: Notify,
}

impl FakeEventLog {
    pub(super) fn add(&self, numbers: RangeInclusive<u64>) {
        let event = |number: u64| v1::Event {
            number,
            job_id: format!("toy-{}", number % 2),
            ..Default::default()
        };
        self.events.lock().unwrap().extend(numbers.map(event));
        self.added.notify_waiters();
    }

    pub(super) fn clear(&self) {
        self.events.lock().unwrap().clear();
    }

    pub(super) async fn long_poll(&self, request: &v1::EventsRequest) -> v1::EventsReply {
        // Subscribe before reading, so that no notification is missed.
        let added = self.added.notified();
        let reply = self.page(request);
        if !reply.events.is_empty() || request.wait_ms == 0 {
            return reply;
        }
        let max_wait = Duration::from_millis(u64::from(request.wait_ms));
        let _ = timeout(max_wait, added).await;
        self.page(request)
    }

    fn page(&self, request: &v1::EventsRequest) -> v1::EventsReply {
        let events = self.events.lock().unwrap();
        let new = events.iter().filter(|event| event.number > request.after);
        let mut matching: Vec<v1::Event> = new
            .filter(|event| request.job_id.is_empty() || event.job_id == request.job_id)
            .cloned()
            .collect();
        let limit = match request.most {
            0 => MAX_PAGE_EVENTS,
            limit => MAX_PAGE_EVENTS.min(limit as usize),
        };
        let more = matching.len() > limit && !request.newest;
        if request.newest {
            matching.drain(..matching.len().saturating_sub(limit));
        }
        matching.truncate(limit);
        let last = events.last().map_or(0, |event| event.number);
        let next = match matching.last() {
            Some(last_returned) if more => last_returned.number,
            Some(_) | None => last.max(request.after),
        };
        v1::EventsReply {
            events: matching,
            next,
            more,
            oldest: events.first().map_or(1, |event| event.number),
        }
    }
}
