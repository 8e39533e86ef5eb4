//! Converts cluster events to spans, without I/O. Each job is one trace: a root span `job` with a
//! child span for each phase. A generation is a fixed set of workers, its members, that train
//! together.
//!
//! | span | from | to |
//! |---|---|---|
//! | `job` | submission | the job ends |
//! | `waiting` | submission | its workers have slots |
//! | `forming` | its workers have slots | the first generation starts |
//! | `training` | a generation starts | a member is lost, or another generation starts |
//! | `recovery` | a member is lost | the next generation starts |

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use convoy_common::ids::{JobId, WorkerId};
use convoy_state_machine::event::Event;
use convoy_state_machine::event::EventKind::{
    AttemptFailed, AuthorityRotated, CheckpointLost, CheckpointSaved, ClusterRecovered,
    CoordinatorChanged, CoordinatorRemoved, Evaluated, GenerationFormed, GenerationPlanned,
    GenerationStarted, JobCancelled, JobChanged, JobFailed, JobFinished, JobMoved, JobPaused,
    JobPlaced, JobRemoved, JobResized, JobRestarted, JobRestored, JobResumed, JobStalled,
    JobSubmitted, JobWaitsLong, JoinTokenCreated, JoinTokensRevoked, LeaderElected, LimitsSet,
    NodeBarred, NodeDrains, NodeFaulty, NodeJoined, NodeLost, NodeRemoved, NodeReturned,
    NodeRevoked, NodeSlotsChanged, QuotaSet, StepNotFinite, UserAdded, UserRevoked, VersionChanged,
    WorkerEnded, WorkerLost, WorkerPlaced, WorkerSlow, WorkerStarted,
};
use opentelemetry::trace::{
    Event as SpanEvent, SpanContext, SpanId, SpanKind, Status, TraceFlags, TraceId, TraceState,
};
use opentelemetry::{InstrumentationScope, KeyValue};
use opentelemetry_sdk::trace::{SpanData, SpanEvents, SpanLinks};

/// The number of events that SDKs allow per span (OpenTelemetry specification, "Span Limits").
const MAX_SPAN_EVENTS: usize = 128;

/// The open traces of all jobs that have not ended.
pub(super) struct JobTraces {
    cluster: u64,
    last_event_time: SystemTime,
    jobs: BTreeMap<JobId, Trace>,
}

/// The open spans of one job.
struct Trace {
    root: SpanData,
    phase: SpanData,
    /// Workers that are not in a generation yet. Losing one does not interrupt training.
    joiners: BTreeSet<WorkerId>,
    /// The time and event number of the first loss of a member in the current phase.
    first_loss: Option<(SystemTime, u64)>,
}

impl JobTraces {
    pub(super) fn new(cluster: u64) -> Self {
        Self {
            cluster,
            last_event_time: SystemTime::UNIX_EPOCH,
            jobs: BTreeMap::new(),
        }
    }

    pub(super) fn last_event_time(&self) -> SystemTime {
        self.last_event_time
    }

    /// The event's job, if it has no open trace (its submission event was missed) and this event
    /// can start one.
    pub(super) fn untracked_job(&self, event: &Event) -> Option<JobId> {
        let job = event.subject.job.clone()?;
        let starts_trace = matches!(event.kind, JobPlaced | GenerationStarted);
        (starts_trace && !self.jobs.contains_key(&job)).then_some(job)
    }

    /// Processes an event and returns the spans that it ends. `submitted_ms` is the submission time
    /// of an [`Self::untracked_job`].
    pub(super) fn on_event(
        &mut self,
        number: u64,
        event: &Event,
        submitted_ms: Option<u64>,
    ) -> Vec<SpanData> {
        self.last_event_time = system_time(event.unix_ms);
        let (time, Some(job)) = (self.last_event_time, &event.subject.job) else {
            return Vec::new();
        };
        if event.kind == JobSubmitted || self.untracked_job(event).is_some() {
            let submitted = submitted_ms.map_or(time, system_time);
            let trace = Trace::start(self.cluster, job, number, submitted);
            self.jobs.insert(job.clone(), trace);
        }
        let Some(trace) = self.jobs.get_mut(job) else {
            return Vec::new();
        };
        trace.add_span_event(event, time);
        if !matches!(event.kind, JobFinished | JobFailed | JobCancelled) {
            return trace.on_event(number, event, time).into_iter().collect();
        }
        let ended = self.jobs.remove(job);
        ended
            .map(|trace| trace.end(event, time))
            .unwrap_or_default()
    }
}

impl Trace {
    fn start(cluster: u64, job: &JobId, number: u64, time: SystemTime) -> Self {
        // Include the time in the trace id, since `convoy run` numbers the jobs of each folder
        // from 1.
        let since_epoch = time.duration_since(SystemTime::UNIX_EPOCH);
        let name = format!(
            "{cluster} {job} {}",
            since_epoch.unwrap_or_default().as_nanos()
        );
        let trace = TraceId::from_bytes(first_bytes(blake3::hash(name.as_bytes())));
        // The root span has the number 0 and no parent.
        let mut root = span(trace, 0, SpanId::INVALID, "job", time);
        root.attributes = vec![KeyValue::new("convoy.job", job.to_string())];
        let phase = phase_span(&root, "waiting", number, time);
        Self {
            root,
            phase,
            joiners: BTreeSet::new(),
            first_loss: None,
        }
    }

    /// Returns the phase span that this event ends, or reveals to have ended earlier.
    fn on_event(&mut self, number: u64, event: &Event, time: SystemTime) -> Option<SpanData> {
        let event_subject = &event.subject;
        match event.kind {
            JobPlaced => return Some(self.start_phase("forming", number, time)),
            GenerationFormed => return self.start_recovery(),
            GenerationStarted => {
                self.joiners.clear();
                let ended = self.start_phase("training", number, time);
                let generation = event_subject.generation;
                let generation =
                    generation.map(|number| int_attribute("convoy.generation", number.0));
                self.phase.attributes.extend(generation);
                return Some(ended);
            }
            WorkerPlaced => self.joiners.extend(event_subject.worker),
            WorkerLost => {
                let is_joiner = event_subject
                    .worker
                    .is_some_and(|id| self.joiners.contains(&id));
                if !is_joiner {
                    self.first_loss.get_or_insert((time, number));
                }
            }
            JobSubmitted | JobRestored | JobFinished | JobFailed | JobCancelled | WorkerStarted
            | WorkerEnded | AttemptFailed | GenerationPlanned | Evaluated | CheckpointSaved
            | NodeBarred | NodeJoined | NodeLost | NodeDrains | NodeReturned | NodeRemoved
            | LeaderElected | CoordinatorChanged | CoordinatorRemoved | VersionChanged
            | JobChanged | JobResized | QuotaSet | CheckpointLost | WorkerSlow | JobPaused
            | JobResumed | JobRemoved | JobMoved | ClusterRecovered | UserAdded | UserRevoked
            | JoinTokenCreated | JoinTokensRevoked | NodeRevoked | AuthorityRotated
            | StepNotFinite | JobWaitsLong | JobStalled | NodeFaulty | JobRestarted | LimitsSet
            | NodeSlotsChanged => {}
        }
        None
    }

    /// Attaches the event to the current phase span.
    fn add_span_event(&mut self, event: &Event, time: SystemTime) {
        let span_events = &mut self.phase.events;
        if span_events.len() == MAX_SPAN_EVENTS {
            span_events.dropped_count += 1;
            return;
        }
        let event_subject = &event.subject;
        let node = event_subject.node.as_ref();
        let step = event_subject
            .step
            .map(|step| int_attribute("convoy.step", step.0));
        let attributes = [KeyValue::new("message", event.text())]
            .into_iter()
            .chain(node.map(|node| KeyValue::new("convoy.node", node.to_string())))
            .chain(step);
        let span_event = SpanEvent::new(event.kind.to_string(), time, attributes.collect(), 0);
        span_events.events.push(span_event);
    }

    /// Starts a new phase and returns the span of the previous one.
    fn start_phase(&mut self, name: &'static str, number: u64, time: SystemTime) -> SpanData {
        self.first_loss = None;
        let next = phase_span(&self.root, name, number, time);
        let mut ended = std::mem::replace(&mut self.phase, next);
        ended.end_time = time;
        ended
    }

    /// Called when a generation is formed. If a member was lost during training, ends the
    /// `training` span retroactively at that loss and returns it.
    fn start_recovery(&mut self) -> Option<SpanData> {
        let (time, number) = self.first_loss.take()?;
        if self.phase.name != "training" {
            return None;
        }
        let mut ended = self.start_phase("recovery", number, time);
        // The span events from the loss on belong to the new `recovery` span.
        let span_events = &mut ended.events.events;
        let first_later = span_events
            .iter()
            .position(|span_event| span_event.timestamp >= time);
        self.phase.events.events = span_events.split_off(first_later.unwrap_or(span_events.len()));
        Some(ended)
    }

    fn end(mut self, event: &Event, time: SystemTime) -> Vec<SpanData> {
        self.phase.end_time = time;
        self.root.end_time = time;
        if event.kind == JobFailed {
            self.root.status = Status::error(event.text());
        }
        vec![self.phase, self.root]
    }
}

/// A child span of `root` that starts with event `number`.
fn phase_span(root: &SpanData, name: &'static str, number: u64, time: SystemTime) -> SpanData {
    let context = &root.span_context;
    span(context.trace_id(), number, context.span_id(), name, time)
}

/// A span whose id is derived from the trace id and `number`, an event's number or 0 for the root.
fn span(
    trace: TraceId,
    number: u64,
    parent: SpanId,
    name: &'static str,
    time: SystemTime,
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
        start_time: time,
        end_time: time,
        attributes: Vec::new(),
        dropped_attributes_count: 0,
        events: SpanEvents::default(),
        links: SpanLinks::default(),
        status: Status::Unset,
        instrumentation_scope: InstrumentationScope::builder("convoy.jobs").build(),
    }
}

fn first_bytes<const N: usize>(hash: blake3::Hash) -> [u8; N] {
    std::array::from_fn(|index| hash.as_bytes()[index])
}

fn system_time(unix_ms: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(unix_ms)
}

fn int_attribute(key: &'static str, value: u64) -> KeyValue {
    KeyValue::new(key, i64::try_from(value).unwrap_or(i64::MAX))
}

#[cfg(test)]
mod tests {
    use convoy_common::ids::Generation;
    use convoy_state_machine::event::{EventKind, EventSubject};

    use super::*;

    /// Events at seconds 1, 2, ..., each with an optional worker id or generation.
    type Scenario = [(EventKind, Option<u64>)];

    /// The spans built by a coordinator that missed the first `skipped` events.
    fn spans_skipping(skipped: usize, events: &Scenario) -> Vec<SpanData> {
        let mut job_traces = JobTraces::new(1);
        let mut ended = Vec::new();
        for (number, (kind, detail)) in (1..).zip(events).skip(skipped) {
            let event_subject = EventSubject {
                job: Some("tiny-1".to_owned().try_into().unwrap()),
                worker: detail.map(|id| WorkerId(u32::try_from(id).unwrap())),
                generation: detail.map(Generation),
                ..EventSubject::default()
            };
            let event = Event::from_text(number * 1_000, *kind, "told".to_owned(), event_subject);
            let submitted = job_traces.untracked_job(&event).map(|_| 1_000);
            ended.extend(job_traces.on_event(number, &event, submitted));
        }
        ended
    }

    fn spans_of(events: &Scenario) -> Vec<SpanData> {
        spans_skipping(0, events)
    }

    fn seconds(spans: &[SpanData]) -> Vec<(&str, u64, u64)> {
        let second = |time: SystemTime| time.duration_since(system_time(0)).unwrap().as_secs();
        let interval = |span: &SpanData| (second(span.start_time), second(span.end_time));
        let spans = spans.iter().map(|span| (&*span.name, interval(span)));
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
        let expected = [
            ("waiting", 1, 2),
            ("forming", 2, 4),
            ("training", 4, 5),
            ("recovery", 5, 7),
            ("training", 7, 8),
            ("job", 1, 8),
        ];
        assert_eq!(seconds(&spans), expected);
        let (root, phases) = spans.split_last().unwrap();
        for phase in phases {
            let (context, root) = (&phase.span_context, &root.span_context);
            assert_eq!(phase.parent_span_id, root.span_id());
            assert_eq!(context.trace_id(), root.trace_id());
            assert!(context.is_valid());
        }
        let ids = spans
            .iter()
            .map(|span| span.span_context.span_id().to_bytes());
        let ids: BTreeSet<_> = ids.collect();
        assert_eq!(ids.len(), spans.len());
        assert_eq!(phases[3].events[0].name, "worker-lost");
    }

    #[test]
    fn lost_joiner_does_not_interrupt_training() {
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
    fn coordinator_that_joined_later_builds_the_same_trace() {
        let events = [
            (JobSubmitted, None),
            (JobPlaced, None),
            (GenerationStarted, Some(1)),
            (GenerationStarted, Some(2)),
            (JobFinished, None),
        ];
        let (all, later) = (spans_of(&events), spans_skipping(3, &events));
        // Skip `later[0]`: the phase during which the coordinator joined starts too early.
        assert_eq!(later[1], all[3]);
        let (last, expected) = (later.last().unwrap(), all.last().unwrap());
        assert_eq!(last.span_context, expected.span_context);
        assert_eq!(seconds(&later).last(), Some(&("job", 1, 5)));
    }
}
