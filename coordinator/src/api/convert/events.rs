//! Protobuf conversions for cluster events.

use convoy_proto::v1;
use convoy_state_machine::event::{Event, EventKind};
use convoy_wire::not_finite::not_finite_step;
use tonic::Status;

use super::incoming::{job_id, node_id};
use crate::leader::{EventPage, EventQuery};

const DEFAULT_EVENT_LIMIT: u32 = 100;

pub(in crate::api) fn event_query(request: &v1::EventsRequest) -> Result<EventQuery, Status> {
    let mut kinds = request.kinds.iter();
    if let Some(unknown) = kinds.find(|kind| !EventKind::NAMES.contains(&kind.as_str())) {
        // Echo at most 64 characters of the caller's input.
        let (unknown, known) = (format!("{unknown:.64}"), EventKind::NAMES.join(", "));
        let reason = format!("kinds: unknown kind {unknown:?}, expected one of {known}");
        return Err(Status::invalid_argument(reason));
    }
    let limit = match request.most {
        0 => DEFAULT_EVENT_LIMIT,
        limit => limit,
    };
    let job = Some(request.job_id.as_str()).filter(|job| !job.is_empty());
    let node = Some(request.node_id.clone()).filter(|node| !node.is_empty());
    Ok(EventQuery {
        after: request.after,
        job: job.map(job_id).transpose()?,
        node: node.map(node_id).transpose()?,
        kinds: request.kinds.clone(),
        limit: limit as usize,
        newest: request.newest,
    })
}

pub(in crate::api) fn events(page: EventPage) -> v1::EventsReply {
    let events = page.events.into_iter();
    v1::EventsReply {
        events: events.map(|(number, entry)| event(number, entry)).collect(),
        next: page.next,
        more: page.more,
        oldest: page.oldest,
    }
}

/// An event as the status API shows it.
pub(crate) fn status_event(number: u64, entry: Event) -> convoy_status::Event {
    event(number, entry).into()
}

fn event(number: u64, event: Event) -> v1::Event {
    let (kind, text) = (event.kind.to_string(), event.text());
    let job = event.subject.job.as_ref();
    let not_finite = event.not_finite_step();
    let not_finite = not_finite.map(|step| not_finite_step(step, job));
    let subject = event.subject;
    v1::Event {
        number,
        unix_ms: event.unix_ms,
        kind,
        text,
        actor: super::accounts::user(event.actor.as_ref()),
        job_id: subject.job.map_or_else(String::new, |job| job.to_string()),
        node_id: subject
            .node
            .map_or_else(String::new, |node| node.to_string()),
        worker_id: subject.worker.map(|worker| worker.0),
        generation: subject.generation.map(|generation| generation.0),
        step: subject.step.map(|step| step.0),
        not_finite,
    }
}
