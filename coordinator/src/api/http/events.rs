//! Events, page by page or as a stream, and a job as it changes.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, Query, State};
use axum::http::header::ACCEPT;
use axum::http::{HeaderMap, HeaderValue};
use axum::response::sse::{Event as Message, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use convoy_proto::v1;
use convoy_status::{Event, EventPage, Job};
use futures::stream::{self, Stream, StreamExt};
use serde::Deserialize;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::sleep;
use tokio_stream::wrappers::WatchStream;
use utoipa::IntoParams;

use super::super::events::Source;
use super::super::{Api, convert};
use super::extract::{Checked, Stale, source};
use super::forward::EVENT_STREAM;
use super::problem::{Refusal, Refusals};
use crate::leader::{ClientRequest, Event as Asked, NumberedView};

/// Streams that one coordinator serves, and requests that wait: each is a connection with something to say now and then.
pub(in super::super) const MOST_STREAMS: usize = 2_000;

/// A browser whose stream ended opens it again after so long.
const RETRY: Duration = Duration::from_millis(500);

/// A job is told twice a second at most: people see no more.
const JOB_PERIOD: Duration = Duration::from_millis(500);

/// How long each look for new events waits for one.
const LOOK_MS: u32 = 15_000;

/// Which events are wanted.
#[derive(Clone, Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct EventsAsked {
    /// Only events with a larger number: `next` of the page before.
    after: Option<u64>,
    /// So many at most, 100 if it is left out.
    #[param(minimum = 1)]
    limit: Option<u32>,
    /// Only those of this job.
    job: Option<String>,
    /// Only those of this node.
    node: Option<String>,
    /// Only those of these kinds, with commas between them.
    #[param(example = "leader-elected,coordinator-changed")]
    kinds: Option<String>,
    /// The newest instead of the oldest, still oldest first.
    newest: Option<bool>,
    /// `ok` lets any coordinator answer from its own copy.
    stale: Option<Stale>,
}

/// What happened, oldest first
///
/// With `Accept: text/event-stream` the events that follow come as they happen: `id` is their number, so that `Last-Event-ID` goes on
/// where a stream ended, at any coordinator.
#[utoipa::path(get, path = "/v1/events", tag = "cluster", params(EventsAsked), responses((status = 200, body = EventPage), Refusals))]
pub(super) async fn events(
    State(api): State<Api>,
    Checked(Query(asked)): Checked<Query<EventsAsked>>,
    headers: HeaderMap,
) -> Result<Response, Refusal> {
    let accepts = headers.get(ACCEPT).map(HeaderValue::as_bytes);
    if accepts == Some(EVENT_STREAM.as_bytes()) {
        return stream_events(api, asked, &headers).await;
    }
    page(&api, asked).await.map(IntoResponse::into_response)
}

/// What happened to a job, oldest first
#[utoipa::path(get, path = "/v1/jobs/{job}/events", tag = "jobs", params(("job" = String, Path, description = "Its id"), EventsAsked), responses((status = 200, body = EventPage), Refusals))]
pub(super) async fn job_events(
    State(api): State<Api>,
    Checked(Path(job)): Checked<Path<String>>,
    Checked(Query(mut asked)): Checked<Query<EventsAsked>>,
) -> Result<Json<EventPage>, Refusal> {
    asked.job = Some(job);
    page(&api, asked).await
}

async fn page(api: &Api, asked: EventsAsked) -> Result<Json<EventPage>, Refusal> {
    let source = source(asked.stale);
    let page = api.events_page(&request(asked, 0), source).await?;
    Ok(Json(page.into()))
}

fn request(asked: EventsAsked, wait_ms: u32) -> v1::EventsRequest {
    let kinds = asked.kinds.as_deref().unwrap_or_default().split(',');
    let kinds = kinds.filter(|kind| !kind.is_empty());
    v1::EventsRequest {
        after: asked.after.unwrap_or_default(),
        job_id: asked.job.unwrap_or_default(),
        node_id: asked.node.unwrap_or_default(),
        kinds: kinds.map(str::to_owned).collect(),
        most: asked.limit.unwrap_or_default(),
        wait_ms,
        newest: asked.newest.unwrap_or_default(),
    }
}

/// Events that are on their way to a listener.
struct Listener {
    api: Api,
    asked: v1::EventsRequest,
    ready: VecDeque<Event>,
    _place: OwnedSemaphorePermit,
}

async fn stream_events(
    api: Api,
    mut asked: EventsAsked,
    headers: &HeaderMap,
) -> Result<Response, Refusal> {
    let place = place(&api.streams)?;
    let last = headers.get("last-event-id");
    let last = last.and_then(|last| last.to_str().ok()?.parse().ok());
    // Who names no event hears those that follow.
    let newest = *api.newest_event.borrow();
    let after = last.or(asked.after).unwrap_or(newest);
    asked.after = Some(after);
    // Who goes on misses none.
    asked.newest = asked.newest.filter(|_| last.is_none());
    // Refused now, or never.
    let mut asked = request(asked, 0);
    let first = api.events_page(&asked, Source::Here).await?;
    asked.wait_ms = LOOK_MS;
    asked.after = first.next;
    asked.newest = false;
    let listener = Listener {
        api,
        asked,
        ready: first.events.into_iter().map(Event::from).collect(),
        _place: place,
    };
    // With a number from the beginning: a stream that ends before its first event goes on there too.
    let begin = Message::default().id(after.to_string());
    Ok(streamed(begin, stream::unfold(listener, Listener::next)))
}

impl Listener {
    /// The next event as a message; the end where this coordinator ends.
    async fn next(mut self) -> Option<(Message, Self)> {
        loop {
            if let Some(event) = self.ready.pop_front() {
                let message = Message::default()
                    .event("event")
                    .id(event.number.to_string())
                    .json_data(&event);
                return Some((message.ok()?, self));
            }
            let page = self.api.events_page(&self.asked, Source::Here).await.ok()?;
            self.asked.after = page.next;
            self.ready.extend(page.events.into_iter().map(Event::from));
        }
    }
}

/// A job at once, and again after each change
///
/// A stream of `text/event-stream`: `event` is `job`, `data` the whole job. It ends when the leader does: browsers open it again by themselves.
#[utoipa::path(get, path = "/v1/jobs/{job}/live", tag = "jobs", params(("job" = String, Path, description = "Its id")), responses((status = 200, body = Job, content_type = "text/event-stream"), Refusals))]
pub(super) async fn live(
    State(api): State<Api>,
    Checked(Path(job)): Checked<Path<String>>,
) -> Result<Response, Refusal> {
    let (place, job) = (place(&api.streams)?, convert::job_id(&job)?);
    let views = api
        .ask(|reply| Asked::Client(ClientRequest::Watch { job, reply }))
        .await?;
    let watcher = Watcher {
        views: WatchStream::new(views),
        told: false,
        _place: place,
    };
    let messages = stream::unfold(watcher, Watcher::next);
    Ok(streamed(Message::default(), messages))
}

/// A job on its way to somebody who watches it.
struct Watcher {
    views: WatchStream<NumberedView>,
    /// Whether it was told once.
    told: bool,
    _place: OwnedSemaphorePermit,
}

impl Watcher {
    /// The job once it has changed; the end where its leader leads no longer.
    async fn next(mut self) -> Option<(Message, Self)> {
        if std::mem::replace(&mut self.told, true) {
            // What changes meanwhile is told together.
            sleep(JOB_PERIOD).await;
        }
        let view = self.views.next().await?;
        let job = Job::from(convert::job_view(&view));
        let message = Message::default().event("job").json_data(&job).ok()?;
        Some((message, self))
    }
}

fn streamed(begin: Message, messages: impl Stream<Item = Message> + Send + 'static) -> Response {
    let begin = stream::once(async { begin.retry(RETRY) });
    let messages = begin.chain(messages).map(Ok::<_, Infallible>);
    // nginx would hold the events back.
    let unbuffered = [("x-accel-buffering", "no")];
    (
        unbuffered,
        Sse::new(messages).keep_alive(KeepAlive::default()),
    )
        .into_response()
}

pub(super) fn place(streams: &Arc<Semaphore>) -> Result<OwnedSemaphorePermit, Refusal> {
    let place = Arc::clone(streams).try_acquire_owned();
    place.map_err(|_| {
        Refusal::busy(format!(
            "{MOST_STREAMS} streams are open here already: ask another coordinator"
        ))
    })
}
