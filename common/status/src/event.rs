//! What happened in a cluster.

use convoy_proto::v1;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::unless_default;

/// Some events, oldest first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EventPage {
    /// The events.
    pub events: Vec<Event>,
    /// What to give as `after` for those that follow.
    pub next: u64,
    /// Whether some follow already.
    pub more: bool,
    /// The oldest event that is kept. Who asks for what came before it has missed some.
    pub oldest: u64,
}

/// Something that changed in the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Event {
    /// Names it at every coordinator, and counts up.
    pub number: u64,
    /// When, by the clock of the coordinator that led.
    pub unix_ms: u64,
    /// In one word.
    #[schema(example = "worker-lost")]
    pub kind: String,
    /// One sentence with subject and numbers.
    #[schema(example = "worker 2 on node gpu-01 ended: killed by signal 9 (SIGKILL)")]
    pub text: String,
    /// The user who asked for it; null if none did.
    pub actor: Option<String>,
    /// The job that it is about; null if it is about none.
    pub job: Option<String>,
    /// The node that it is about.
    pub node: Option<String>,
    /// The worker of the job that it is about.
    pub worker: Option<u32>,
    /// The generation that it is about.
    pub generation: Option<u64>,
    /// Completed steps at that time, where that matters.
    pub step: Option<u64>,
}

impl From<v1::EventsReply> for EventPage {
    fn from(page: v1::EventsReply) -> Self {
        Self {
            events: page.events.into_iter().map(Event::from).collect(),
            next: page.next,
            more: page.more,
            oldest: page.oldest,
        }
    }
}

impl From<v1::Event> for Event {
    fn from(event: v1::Event) -> Self {
        Self {
            number: event.number,
            unix_ms: event.unix_ms,
            kind: event.kind,
            text: event.text,
            actor: unless_default(event.actor),
            job: unless_default(event.job_id),
            node: unless_default(event.node_id),
            worker: event.worker_id,
            generation: event.generation,
            step: event.step,
        }
    }
}
