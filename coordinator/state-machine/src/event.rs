//! The cluster's event log, which numbers events and retains the newest ones.
//!
//! Events are derived from commands alone, so all coordinators number them alike and a reader can
//! resume at a new leader. They are stored as structured [`Fact`]s and formatted when read, so any
//! build may change the wording.
//!
//! **Invariant:** no decision depends on an event.

pub(crate) mod facts;
pub(crate) mod message;
mod subject;

use convoy_common::accounts::{HostRole, Role};
use convoy_common::ids::{ReplicaId, UserName, WorkerId};
use convoy_common::not_finite::NotFiniteStep;
use convoy_common::scheduling::{Priority, WorkerRange};
use convoy_common::user_limits::UserLimits;
use serde::{Deserialize, Serialize};

use crate::codec::is_default;
use crate::command::Slowness;
use crate::limits::{MAX_EVENT_BYTES, MAX_EVENTS};
use crate::migrations::event_text;
use crate::node::WithheldSlots;
use crate::shared_map::SharedMap;
use crate::text::truncate_text;
use crate::version::ClusterVersion;
use crate::worker_set::format_workers;

pub use subject::EventSubject;

/// Synchronized host clocks differ by less than this.
const MAX_CLOCK_SKEW_MS: u64 = 10_000;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The time by the leader's clock. It is never earlier than the previous event's, unless that
    /// event's clock was wrong.
    pub unix_ms: u64,
    pub kind: EventKind,
    /// The preformatted message, stored instead of `fact` before
    /// [`ClusterVersion::STRUCTURED_EVENTS`].
    #[serde(default, skip_serializing_if = "String::is_empty")]
    text: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    fact: Option<Fact>,
    /// The user who issued the command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub actor: Option<UserName>,
    #[serde(flatten)]
    pub subject: EventSubject,
}

impl Event {
    pub(crate) fn new(
        version: ClusterVersion,
        unix_ms: u64,
        fact: Fact,
        subject: EventSubject,
    ) -> Self {
        let kind = EventKind::from(&fact);
        if version < ClusterVersion::STRUCTURED_EVENTS {
            let text = event_text::describe(&fact, &subject);
            return Self::from_text(unix_ms, kind, text, subject);
        }
        Self {
            fact: Some(fact),
            ..Self::from_text(unix_ms, kind, String::new(), subject)
        }
    }

    /// An event with a preformatted message, as stored before
    /// [`ClusterVersion::STRUCTURED_EVENTS`].
    #[must_use]
    pub fn from_text(unix_ms: u64, kind: EventKind, text: String, subject: EventSubject) -> Self {
        Self {
            unix_ms,
            kind,
            text: truncate_text(text, MAX_EVENT_BYTES),
            fact: None,
            actor: None,
            subject,
        }
    }

    /// The details of an event of the kind [`EventKind::StepNotFinite`].
    #[must_use]
    pub fn not_finite_step(&self) -> Option<&NotFiniteStep> {
        let Some(Fact::StepNotFinite(step)) = &self.fact else {
            return None;
        };
        Some(step)
    }

    /// The one-sentence message, of at most [`MAX_EVENT_BYTES`]. The message about a step with NaN
    /// or infinite values may be longer; the limits on its fields bound its length.
    #[must_use]
    pub fn text(&self) -> String {
        let actor_suffix = self
            .actor
            .as_ref()
            .map_or_else(String::new, |name| format!(" (by {name})"));
        match &self.fact {
            Some(fact @ Fact::StepNotFinite(_)) => {
                message::describe(fact, &self.subject, format_workers)
            }
            Some(fact) => {
                truncate_text(
                    message::describe(fact, &self.subject, format_workers),
                    MAX_EVENT_BYTES - actor_suffix.len(),
                ) + &actor_suffix
            }
            None => self.text.clone(),
        }
    }
}

impl EventKind {
    /// The display names of all kinds.
    pub const NAMES: &[&str] = <Self as strum::VariantNames>::VARIANTS;
}

/// What happened, with the details that its message needs besides the [`EventSubject`]. A new
/// variant needs a new cluster version, because old journals must replay unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, strum::EnumDiscriminants)]
#[strum_discriminants(
    name(EventKind),
    doc = "The type of an event, displayed in kebab case.",
    derive(
        Serialize,
        Deserialize,
        strum::AsRefStr,
        strum::Display,
        strum::VariantNames
    ),
    strum(serialize_all = "kebab-case")
)]
pub enum Fact {
    JobSubmitted {
        workers: u32,
    },
    JobPlaced {
        slots: u32,
    },
    /// The job rolled back to the step in [`EventSubject`], which may be 0.
    JobRestored {
        reason: String,
    },
    JobFinished {
        epochs: u32,
        /// (correct, total) samples of the last evaluation.
        tested: Option<(u64, u64)>,
        /// The metrics of that evaluation, as in [`Fact::Evaluated`].
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        metrics: Vec<(String, u64)>,
    },
    JobFailed {
        reason: String,
    },
    JobCancelled {
        reason: String,
    },
    /// Lost workers were assigned new processes.
    WorkerPlaced {
        workers: Vec<WorkerId>,
    },
    WorkerStarted {
        pid: u32,
    },
    /// A worker exited as expected.
    WorkerEnded {
        #[serde(rename = "how")]
        description: String,
    },
    /// A worker exited unexpectedly or was evicted.
    WorkerLost {
        #[serde(rename = "how")]
        description: String,
    },
    /// No generation could be formed, although all workers were connected.
    AttemptFailed {
        unreachable: Vec<WorkerId>,
    },
    GenerationFormed {
        workers: u32,
        #[serde(rename = "wanted")]
        job_size: u32,
        #[serde(default, skip_serializing_if = "is_default")]
        spares: u32,
    },
    GenerationPlanned {
        workers: u32,
        #[serde(default, skip_serializing_if = "is_default")]
        spares: u32,
    },
    /// The members started training.
    GenerationStarted {
        workers: u32,
    },
    Evaluated {
        /// None for a network without an accuracy.
        correct: Option<u64>,
        samples: u64,
        /// The first few test metrics as (name, `f64` bits). They are stored from
        /// [`ClusterVersion::EVENT_METRICS`] on.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        metrics: Vec<(String, u64)>,
    },
    CheckpointSaved,
    /// The job excludes the node. The name is published as `node-barred`.
    NodeBarred {
        reason: String,
    },
    NodeJoined {
        slots: u32,
        host: String,
        withheld: Option<WithheldSlots>,
    },
    NodeLost {
        reason: String,
    },
    NodeDrains {
        reason: String,
    },
    /// A drain was ended, so the node accepts workers again.
    NodeReturned,
    /// The node is permanently gone.
    NodeRemoved,
    LeaderElected {
        coordinator: ReplicaId,
        term: u64,
    },
    CoordinatorChanged {
        coordinator: ReplicaId,
        address: String,
        build: String,
    },
    CoordinatorRemoved {
        coordinator: ReplicaId,
    },
    VersionChanged {
        version: ClusterVersion,
    },
    /// The cluster was recovered from a backup or a surviving coordinator's log.
    ClusterRecovered {
        /// The number that the next job gets.
        first_job: u64,
    },
    JobPaused {
        reason: String,
    },
    JobResumed {
        from_start: bool,
    },
    /// The job continues after the step in [`EventSubject`] on the hardware that `to` describes.
    JobMoved {
        to: String,
    },
    /// The job's files were marked for deletion; with `models`, its final models too.
    JobRemoved {
        models: bool,
    },
    UserAdded {
        user: UserName,
        role: Role,
    },
    UserRevoked {
        user: UserName,
    },
    JoinTokenCreated {
        role: HostRole,
    },
    JoinTokensRevoked,
    NodeRevoked,
    JobChanged {
        workers: WorkerRange,
        priority: Priority,
    },
    /// The scheduler resized the job. `workers` is 0 if it was queued again.
    JobResized {
        workers: u32,
        reason: Option<String>,
        #[serde(default, skip_serializing_if = "is_default")]
        spares: u32,
    },
    QuotaSet {
        user: UserName,
        slots: u32,
    },
    /// The last copy of a checkpoint was lost, on the node in [`EventSubject`].
    CheckpointLost {
        reason: String,
    },
    WorkerSlow(Slowness),
    /// The old certificate authority is no longer trusted.
    AuthorityRotated,
    StepNotFinite(Box<NotFiniteStep>),
    JobWaitsLong {
        waited_ms: u64,
        reason: String,
    },
    JobStalled {
        reason: String,
    },
    NodeFaulty {
        reason: String,
    },
    /// A job that runs an arbitrary command is started again after a failure.
    JobRestarted {
        reason: String,
    },
    /// `limits` are the limits that now apply to `user`, or the defaults if `user` is `None`.
    LimitsSet {
        user: Option<UserName>,
        limits: UserLimits,
    },
    /// A connected agent has taken slots out of service, or returned them.
    NodeSlotsChanged {
        slots: u32,
        withheld: Option<WithheldSlots>,
    },
}

/// The newest events by their numbers, at most [`MAX_EVENTS`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct EventLog {
    /// The number of the newest event.
    newest: u64,
    /// The timestamp of the latest command.
    latest_unix_ms: u64,
    #[serde(rename = "kept")]
    events: SharedMap<u64, Event>,
}

impl EventLog {
    pub(crate) fn is_default(&self) -> bool {
        self.newest == 0 && self.latest_unix_ms == 0
    }

    /// The number of the newest event; 0 before the first.
    #[must_use]
    pub fn newest(&self) -> u64 {
        self.newest
    }

    pub(crate) fn latest_unix_ms(&self) -> u64 {
        self.latest_unix_ms
    }

    /// The number of the oldest event that is kept, or of the next one if none is.
    #[must_use]
    pub fn oldest(&self) -> u64 {
        let first = self.events.iter().next();
        first.map_or(self.newest + 1, |(number, _)| *number)
    }

    /// The events with a larger number, oldest first.
    pub fn after(&self, number: u64) -> impl Iterator<Item = (u64, &Event)> {
        let from = self.events.starting_at(&number.saturating_add(1));
        from.map(|(number, event)| (*number, event))
    }

    /// The events with a larger number, newest first.
    pub fn newest_first(&self, after: u64) -> impl Iterator<Item = (u64, &Event)> {
        let newest_first = self.events.iter().rev();
        let newer = newest_first.take_while(move |(number, _)| **number > after);
        newer.map(|(number, event)| (*number, event))
    }

    /// Returns the timestamp for a command proposed at `unix_ms`. Small clock skew between leaders
    /// never moves time backwards. A larger jump back is accepted, so that one wrong clock can't
    /// freeze time.
    pub(crate) fn advance_clock(&mut self, unix_ms: Option<u64>) -> u64 {
        let unix_ms = unix_ms.unwrap_or(self.latest_unix_ms);
        let behind_ms = self.latest_unix_ms.saturating_sub(unix_ms);
        let is_small_skew = behind_ms > 0 && behind_ms <= MAX_CLOCK_SKEW_MS;
        if !is_small_skew {
            self.latest_unix_ms = unix_ms;
        }
        self.latest_unix_ms
    }

    pub(crate) fn add(&mut self, event: Event) {
        self.newest += 1;
        self.events.insert(self.newest, event);
        if self.events.len() > MAX_EVENTS {
            let oldest = self.oldest();
            self.events.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(unix_ms: u64) -> Event {
        let reason = "x".repeat(MAX_EVENT_BYTES + 1);
        let fact = Fact::NodeLost { reason };
        Event::new(
            ClusterVersion::NEWEST,
            unix_ms,
            fact,
            EventSubject::default(),
        )
    }

    #[test]
    fn newest_events_are_kept_under_their_numbers() {
        let mut log = EventLog::default();
        assert_eq!((log.oldest(), log.newest()), (1, 0));
        for at in 0..MAX_EVENTS as u64 + 5 {
            log.add(event(at));
        }
        let newest = MAX_EVENTS as u64 + 5;
        assert_eq!((log.oldest(), log.newest()), (6, newest));
        let after: Vec<u64> = log.after(newest - 2).map(|(number, _)| number).collect();
        assert_eq!(after, [newest - 1, newest]);
        let reversed: Vec<u64> = log
            .newest_first(newest - 2)
            .map(|(number, _)| number)
            .collect();
        assert_eq!(reversed, [newest, newest - 1]);
        assert_eq!(log.after(0).count(), MAX_EVENTS);
        assert!(
            log.after(0)
                .all(|(_, event)| event.text().len() <= MAX_EVENT_BYTES)
        );
    }

    #[test]
    fn event_time_goes_back_only_beyond_the_skew_limit() {
        let mut log = EventLog::default();
        let proposed = [5, 3, 9, 1_000_009, 990_008, 990_010];
        let timestamps = proposed.map(|at| log.advance_clock(Some(at)));
        assert_eq!(timestamps, [5, 5, 9, 1_000_009, 990_008, 990_010]);
        assert_eq!(log.advance_clock(None), 990_010);
    }
}
