//! Events as spans: one trace for each job, with what it did one after the other. Pure.
//!
//! | span | from | to |
//! |---|---|---|
//! | `job` | submission | end |
//! | `waiting` | submission | its workers have slots |
//! | `forming` | then | the first generation trains |
//! | `training` | a generation trains | a member is lost, or another generation trains |
//! | `recovery` | the loss | the next generation trains |

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use convoy_common::ids::{JobId, WorkerId};
use convoy_state_machine::event::Event;
use convoy_state_machine::event::EventKind::{
    AttemptFailed, CheckpointLost, CheckpointSaved, ClusterRecovered, CoordinatorChanged,
    CoordinatorRemoved, Evaluated, GenerationFormed, GenerationPlanned, GenerationStarted,
    JobCancelled, JobChanged, JobFailed, JobFinished, JobMoved, JobPaused, JobPlaced, JobRemoved,
    JobResized, JobRestored, JobResumed, JobSubmitted, JoinTokenCreated, JoinTokensRevoked,
    LeaderElected, NodeBarred, NodeDrains, NodeJoined, NodeLost, NodeRemoved, NodeReturned,
    NodeRevoked, QuotaSet, UserAdded, UserRevoked, VersionChanged, WorkerEnded, WorkerLost,
    WorkerPlaced, WorkerSlow, WorkerStarted,
};
use opentelemetry::trace::{
    Event as Mark, SpanContext, SpanId, SpanKind, Status, TraceFlags, TraceId, TraceState,
};
use opentelemetry::{InstrumentationScope, KeyValue};
use opentelemetry_sdk::trace::{SpanData, SpanEvents, SpanLinks};

/// As many marks as SDKs allow a span (OpenTelemetry specification, "Span Limits").
const MOST_MARKS: usize = 128;

/// The jobs that are not over.
pub(super) struct Spans {
    cluster: u64,
    newest: SystemTime,
    jobs: BTreeMap<JobId, Trace>,
}

/// A job whose spans have not all ended.
struct Trace {
    whole: SpanData,
    part: SpanData,
    /// Lives that no generation has trained with yet: their loss interrupts nobody.
    newcomers: BTreeSet<WorkerId>,
    /// The first loss of a member since the part began: when, and the event's number.
    lost: Option<(SystemTime, u64)>,
}

impl Spans {
    pub(super) fn of(cluster: u64) -> Self {
        Self {
            cluster,
            newest: SystemTime::UNIX_EPOCH,
            jobs: BTreeMap::new(),
        }
    }

    /// When the newest event was.
    pub(super) fn newest(&self) -> SystemTime {
        self.newest
    }

    /// The job of this event, if its spans begin with it although its submission was not heard.
    pub(super) fn unknown(&self, event: &Event) -> Option<JobId> {
        let job = event.subject.job.clone()?;
        let begins = matches!(event.kind, JobPlaced | GenerationStarted);
        (begins && !self.jobs.contains_key(&job)).then_some(job)
    }

    /// Takes the event with this number, and returns the spans that end with it. A job that was [`Self::unknown`] was submitted then.
    pub(super) fn hear(
        &mut self,
        number: u64,
        event: &Event,
        submitted_ms: Option<u64>,
    ) -> Vec<SpanData> {
        self.newest = moment(event.unix_ms);
        let (at, Some(job)) = (self.newest, &event.subject.job) else {
            return Vec::new();
        };
        if event.kind == JobSubmitted || self.unknown(event).is_some() {
            let submitted = submitted_ms.map_or(at, moment);
            let trace = Trace::begin(self.cluster, job, number, submitted);
            self.jobs.insert(job.clone(), trace);
        }
        let Some(trace) = self.jobs.get_mut(job) else {
            return Vec::new();
        };
        trace.mark(event, at);
        if !matches!(event.kind, JobFinished | JobFailed | JobCancelled) {
            return trace.hear(number, event, at).into_iter().collect();
        }
        let ended = self.jobs.remove(job);
        ended.map(|trace| trace.end(event, at)).unwrap_or_default()
    }
}

impl Trace {
    fn begin(cluster: u64, job: &JobId, number: u64, at: SystemTime) -> Self {
        // With its time, since `convoy run` numbers the jobs of each folder from 1.
        let at_ns = at.duration_since(SystemTime::UNIX_EPOCH);
        let name = format!("{cluster} {job} {}", at_ns.unwrap_or_default().as_nanos());
        let trace = TraceId::from_bytes(first_bytes(blake3::hash(name.as_bytes())));
        let mut whole = span(trace, 0, SpanId::INVALID, "job", at);
        whole.attributes = vec![KeyValue::new("convoy.job", job.to_string())];
        let part = part(&whole, "waiting", number, at);
        Self {
            whole,
            part,
            newcomers: BTreeSet::new(),
            lost: None,
        }
    }

    /// The part that ends with this event, or is known now to have ended.
    fn hear(&mut self, number: u64, event: &Event, at: SystemTime) -> Option<SpanData> {
        let about = &event.subject;
        match event.kind {
            JobPlaced => return Some(self.next("forming", number, at)),
            GenerationFormed => return self.interrupted(),
            GenerationStarted => {
                self.newcomers.clear();
                let ended = self.next("training", number, at);
                let generation = about.generation;
                let generation = generation.map(|number| count("convoy.generation", number.0));
                self.part.attributes.extend(generation);
                return Some(ended);
            }
            WorkerPlaced => self.newcomers.extend(about.worker),
            WorkerLost => {
                let is_newcomer = about.worker.is_some_and(|id| self.newcomers.contains(&id));
                if !is_newcomer {
                    self.lost.get_or_insert((at, number));
                }
            }
            JobSubmitted | JobRestored | JobFinished | JobFailed | JobCancelled | WorkerStarted
            | WorkerEnded | AttemptFailed | GenerationPlanned | Evaluated | CheckpointSaved
            | NodeBarred | NodeJoined | NodeLost | NodeDrains | NodeReturned | NodeRemoved
            | LeaderElected | CoordinatorChanged | CoordinatorRemoved | VersionChanged
            | JobChanged | JobResized | QuotaSet | CheckpointLost | WorkerSlow | JobPaused
            | JobResumed | JobRemoved | JobMoved | ClusterRecovered | UserAdded | UserRevoked
            | JoinTokenCreated | JoinTokensRevoked | NodeRevoked => {}
        }
        None
    }

    /// Notes the event at the part in which it happens.
    fn mark(&mut self, event: &Event, at: SystemTime) {
        let marks = &mut self.part.events;
        if marks.len() == MOST_MARKS {
            marks.dropped_count += 1;
            return;
        }
        let about = &event.subject;
        let node = about.node.as_ref();
        let step = about.step.map(|step| count("convoy.step", step.0));
        let attributes = [KeyValue::new("message", event.text())]
            .into_iter()
            .chain(node.map(|node| KeyValue::new("convoy.node", node.to_string())))
            .chain(step);
        let mark = Mark::new(event.kind.to_string(), at, attributes.collect(), 0);
        marks.events.push(mark);
    }

    /// The part that ends now, where another begins.
    fn next(&mut self, name: &'static str, number: u64, at: SystemTime) -> SpanData {
        self.lost = None;
        let next = part(&self.whole, name, number, at);
        let mut ended = std::mem::replace(&mut self.part, next);
        ended.end_time = at;
        ended
    }

    /// Training that ended with the loss of a member, as is known once the others form a group without it.
    fn interrupted(&mut self) -> Option<SpanData> {
        let (at, number) = self.lost.take()?;
        if self.part.name != "training" {
            return None;
        }
        let mut ended = self.next("recovery", number, at);
        let marks = &mut ended.events.events;
        let first_later = marks.iter().position(|mark| mark.timestamp >= at);
        self.part.events.events = marks.split_off(first_later.unwrap_or(marks.len()));
        Some(ended)
    }

    fn end(mut self, event: &Event, at: SystemTime) -> Vec<SpanData> {
        self.part.end_time = at;
        self.whole.end_time = at;
        if event.kind == JobFailed {
            self.whole.status = Status::error(event.text());
        }
        vec![self.part, self.whole]
    }
}

/// A span within `whole` that begins with the event of this number.
fn part(whole: &SpanData, name: &'static str, number: u64, at: SystemTime) -> SpanData {
    let context = &whole.span_context;
    span(context.trace_id(), number, context.span_id(), name, at)
}

fn span(
    trace: TraceId,
    number: u64,
    parent: SpanId,
    name: &'static str,
    at: SystemTime,
) -> SpanData {
    let mut id = blake3::Hasher::new();
    id.update(&trace.to_bytes()).update(&number.to_le_bytes());
    let id = SpanId::from_bytes(first_bytes(id.finalize()));
    let state = TraceState::default();
    SpanData {
        span_context: SpanContext::new(trace, id, TraceFlags::SAMPLED, false, state),
        parent_span_id: parent,
        parent_span_is_remote: false,
        span_kind: SpanKind::Internal,
        name: name.into(),
        start_time: at,
        end_time: at,
        attributes: Vec::new(),
        dropped_attributes_count: 0,
        events: SpanEvents::default(),
        links: SpanLinks::default(),
        status: Status::Unset,
        instrumentation_scope: InstrumentationScope::builder("convoy.jobs").build(),
    }
}

fn first_bytes<const N: usize>(hash: blake3::Hash) -> [u8; N] {
    std::array::from_fn(|at| hash.as_bytes()[at])
}

fn moment(unix_ms: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(unix_ms)
}

fn count(key: &'static str, value: u64) -> KeyValue {
    KeyValue::new(key, i64::try_from(value).unwrap_or(i64::MAX))
}

#[cfg(test)]
mod tests {
    use convoy_common::ids::Generation;
    use convoy_state_machine::event::{EventKind, EventSubject};

    use super::*;

    /// Each a second after the one before, from the first second on.
    type Story = [(EventKind, Option<u64>)];

    /// What a coordinator tells that heard all events but the first few.
    fn told_from(heard: usize, events: &Story) -> Vec<SpanData> {
        let mut spans = Spans::of(1);
        let mut told = Vec::new();
        for (number, (kind, detail)) in (1..).zip(events).skip(heard) {
            let about = EventSubject {
                job: Some("tiny-1".to_owned().try_into().unwrap()),
                worker: detail.map(|id| WorkerId(u32::try_from(id).unwrap())),
                generation: detail.map(Generation),
                ..EventSubject::default()
            };
            let event = Event::from_text(number * 1_000, *kind, "told".to_owned(), about);
            let submitted = spans.unknown(&event).map(|_| 1_000);
            told.extend(spans.hear(number, &event, submitted));
        }
        told
    }

    fn spans_of(events: &Story) -> Vec<SpanData> {
        told_from(0, events)
    }

    fn seconds(spans: &[SpanData]) -> Vec<(&str, u64, u64)> {
        let second = |at: SystemTime| at.duration_since(moment(0)).unwrap().as_secs();
        let shown = |span: &SpanData| (second(span.start_time), second(span.end_time));
        let spans = spans.iter().map(|span| (&*span.name, shown(span)));
        spans.map(|(name, (from, to))| (name, from, to)).collect()
    }

    #[test]
    fn a_loss_splits_training_where_it_happened() {
        let spans = spans_of(&[
            (JobSubmitted, None),
            (JobPlaced, None),
            (GenerationFormed, Some(1)),
            (GenerationStarted, Some(1)),
            (WorkerLost, Some(0)),
            (GenerationFormed, Some(2)),
            (GenerationStarted, Some(2)),
            (JobFinished, None),
        ]);
        let told = [
            ("waiting", 1, 2),
            ("forming", 2, 4),
            ("training", 4, 5),
            ("recovery", 5, 7),
            ("training", 7, 8),
            ("job", 1, 8),
        ];
        assert_eq!(seconds(&spans), told);
        let (whole, parts) = spans.split_last().unwrap();
        for part in parts {
            let (part_of, whole) = (&part.span_context, &whole.span_context);
            assert_eq!(part.parent_span_id, whole.span_id());
            assert_eq!(part_of.trace_id(), whole.trace_id());
            assert!(part_of.is_valid());
        }
        let ids = spans
            .iter()
            .map(|span| span.span_context.span_id().to_bytes());
        let ids: BTreeSet<_> = ids.collect();
        assert_eq!(ids.len(), spans.len());
        assert_eq!(parts[3].events[0].name, "worker-lost");
    }

    #[test]
    fn a_newcomer_that_is_lost_interrupts_nobody() {
        let spans = spans_of(&[
            (JobSubmitted, None),
            (JobPlaced, None),
            (GenerationStarted, Some(1)),
            (WorkerPlaced, Some(1)),
            (WorkerLost, Some(1)),
            (GenerationFormed, Some(2)),
            (JobFailed, None),
        ]);
        assert_eq!(
            seconds(&spans)[2..],
            [("training", 3, 7), ("job", 1, 7)],
            "{spans:?}"
        );
        assert_eq!(spans.last().unwrap().status, Status::error("told"));
    }

    #[test]
    fn coordinator_that_came_later_tells_the_same_trace() {
        let events = [
            (JobSubmitted, None),
            (JobPlaced, None),
            (GenerationStarted, Some(1)),
            (GenerationStarted, Some(2)),
            (JobFinished, None),
        ];
        let (all, later) = (spans_of(&events), told_from(3, &events));
        // The part in which it came begins too early.
        assert_eq!(later[1], all[3]);
        let (last, same) = (later.last().unwrap(), all.last().unwrap());
        assert_eq!(last.span_context, same.span_context);
        assert_eq!(seconds(&later).last(), Some(&("job", 1, 5)));
    }
}
