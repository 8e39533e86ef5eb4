//! What happened: each event has a number, and the newest ones are kept.
//!
//! Events follow from the commands alone, so that every coordinator has the same under the same numbers, and who reads them goes on at
//! the next leader where it stopped. They are kept as facts, and put into words when somebody reads them: words may change with any
//! build.
//!
//! **Invariant:** nothing is decided by an event.

mod about;
pub(crate) mod facts;
mod words;

use convoy_common::accounts::{HostRole, Role};
use convoy_common::ids::{ReplicaId, UserName, WorkerId};
use convoy_common::scheduling::{Priority, WorkerRange};
use serde::{Deserialize, Serialize};

use crate::limits::{MAX_EVENT_BYTES, MAX_EVENTS};
use crate::node::Withheld;
use crate::shared_map::SharedMap;
use crate::text::cut;
use crate::version::ClusterVersion;

pub use about::About;

/// Clocks of hosts that are kept right differ by less.
const CLOCKS_DIFFER_MS: u64 = 10_000;

/// Something that happened.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// When, in milliseconds of Unix time by the clock of whoever led; not before the event before, unless that was told by a wrong clock.
    pub unix_ms: u64,
    /// What sort of thing.
    pub kind: EventKind,
    /// Its sentence, where no fact is kept: below [`ClusterVersion::RESUMABLE`], in the words of whoever wrote it down.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    text: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    fact: Option<Fact>,
    /// The user who asked for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub actor: Option<UserName>,
    /// What it is about.
    #[serde(flatten)]
    pub about: About,
}

impl Event {
    pub(crate) fn new(version: ClusterVersion, unix_ms: u64, fact: Fact, about: About) -> Self {
        let kind = EventKind::from(&fact);
        if version < ClusterVersion::RESUMABLE {
            let text = words::sentence(&fact, &about);
            return Self::in_words(unix_ms, kind, text, about);
        }
        Self {
            unix_ms,
            kind,
            text: String::new(),
            fact: Some(fact),
            actor: None,
            about,
        }
    }

    /// As clusters below [`ClusterVersion::RESUMABLE`] keep it.
    #[must_use]
    pub fn in_words(unix_ms: u64, kind: EventKind, text: String, about: About) -> Self {
        Self {
            unix_ms,
            kind,
            text: cut(text, MAX_EVENT_BYTES),
            fact: None,
            actor: None,
            about,
        }
    }

    /// One sentence with subject and numbers; at most [`MAX_EVENT_BYTES`].
    #[must_use]
    pub fn text(&self) -> String {
        let by = self
            .actor
            .as_ref()
            .map_or_else(String::new, |name| format!(" (by {name})"));
        match &self.fact {
            Some(fact) => {
                cut(
                    words::sentence(fact, &self.about),
                    MAX_EVENT_BYTES - by.len(),
                ) + &by
            }
            None => self.text.clone(),
        }
    }
}

impl EventKind {
    /// Every kind, as it is shown.
    pub const NAMES: &[&str] = <Self as strum::VariantNames>::VARIANTS;
}

/// What happened, with what its sentence needs beyond [`About`]. A new case waits for a cluster version: coordinators of an older build
/// could not read it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, strum::EnumDiscriminants)]
#[strum_discriminants(
    name(EventKind),
    doc = "What sort of thing happened; shown as one word with hyphens.",
    expect(missing_docs, reason = "each is what its name says"),
    derive(
        Serialize,
        Deserialize,
        strum::AsRefStr,
        strum::Display,
        strum::VariantNames
    ),
    strum(serialize_all = "kebab-case")
)]
#[expect(missing_docs, reason = "each is what its name says")]
pub enum Fact {
    JobSubmitted {
        workers: u32,
    },
    JobPlaced {
        slots: u32,
    },
    /// To the step of [`About`], or to its beginning if that is 0.
    JobRestored {
        reason: String,
    },
    JobFinished {
        epochs: u32,
        /// Right answers and samples of its last evaluation.
        tested: Option<(u64, u64)>,
        /// Of that evaluation, as in [`Fact::Evaluated`].
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        metrics: Vec<(String, u64)>,
    },
    JobFailed {
        reason: String,
    },
    JobCancelled {
        reason: String,
    },
    /// They are replaced by new processes.
    WorkerPlaced {
        workers: Vec<WorkerId>,
    },
    WorkerStarted {
        pid: u32,
    },
    /// It ended as it should.
    WorkerEnded {
        how: String,
    },
    /// It ended otherwise, or was evicted.
    WorkerLost {
        how: String,
    },
    /// No generation could be formed, although all workers were there.
    AttemptFailed {
        unreachable: Vec<WorkerId>,
    },
    GenerationFormed {
        workers: u32,
        wanted: u32,
    },
    GenerationPlanned {
        workers: u32,
    },
    /// Its members train.
    GenerationStarted {
        workers: u32,
    },
    Evaluated {
        /// None for a network without an accuracy.
        correct: Option<u64>,
        samples: u64,
        /// Its first metrics on the test split, with the bits of their values; from
        /// [`ClusterVersion::PORTABLE`] on.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        metrics: Vec<(String, u64)>,
    },
    CheckpointSaved,
    NodeBarred {
        reason: String,
    },
    NodeJoined {
        slots: u32,
        host: String,
        withheld: Option<Withheld>,
    },
    NodeLost {
        reason: String,
    },
    NodeDrains {
        reason: String,
    },
    /// It takes workers again.
    NodeReturned,
    /// Its machine is gone for good.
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
    /// From a backup or from a survivor's log.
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
    /// It continues after the step of [`About`] on hardware that is described so.
    JobMoved {
        to: String,
    },
    /// Its files were given up; with `models`, its final models too.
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
    /// The scheduler changed its size; 0 if it is queued again.
    JobResized {
        workers: u32,
        reason: Option<String>,
    },
    QuotaSet {
        user: UserName,
        slots: u32,
    },
    /// Its last copy, on the node of [`About`].
    CheckpointLost {
        reason: String,
    },
    WorkerSlow {
        percent: u32,
    },
}

/// The newest events by their numbers, at most [`MAX_EVENTS`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct EventLog {
    /// The number given out last.
    newest: u64,
    /// The latest moment that was told.
    latest_unix_ms: u64,
    kept: SharedMap<u64, Event>,
}

impl EventLog {
    /// Whether nothing happened and no time went by.
    pub(crate) fn is_untouched(&self) -> bool {
        self.newest == 0 && self.latest_unix_ms == 0
    }

    /// The number of the newest event; 0 before the first.
    #[must_use]
    pub fn newest(&self) -> u64 {
        self.newest
    }

    /// The number of the oldest event that is kept, or of the next one if none is.
    #[must_use]
    pub fn oldest(&self) -> u64 {
        let first = self.kept.iter().next();
        first.map_or(self.newest + 1, |(number, _)| *number)
    }

    /// The events with a larger number, oldest first.
    pub fn after(&self, number: u64) -> impl Iterator<Item = (u64, &Event)> {
        let from = self.kept.starting_at(&number.saturating_add(1));
        from.map(|(number, event)| (*number, event))
    }

    /// The events with a larger number, newest first.
    pub fn newest_first(&self, after: u64) -> impl Iterator<Item = (u64, &Event)> {
        let newest_first = self.kept.iter().rev();
        let wanted = newest_first.take_while(move |(number, _)| **number > after);
        wanted.map(|(number, event)| (*number, event))
    }

    /// The moment of a command whose proposer says that it was `unix_ms`. Time does not go back where the clocks of two leaders differ a
    /// little; where they differ by more, the one before was wrong, and must not hold up time for good.
    pub(crate) fn moment(&mut self, unix_ms: Option<u64>) -> u64 {
        let unix_ms = unix_ms.unwrap_or(self.latest_unix_ms);
        let is_behind =
            (1..=CLOCKS_DIFFER_MS).contains(&self.latest_unix_ms.saturating_sub(unix_ms));
        if !is_behind {
            self.latest_unix_ms = unix_ms;
        }
        self.latest_unix_ms
    }

    pub(crate) fn add(&mut self, event: Event) {
        self.newest += 1;
        self.kept.insert(self.newest, event);
        if self.kept.len() > MAX_EVENTS {
            let oldest = self.oldest();
            self.kept.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(unix_ms: u64) -> Event {
        let reason = "x".repeat(MAX_EVENT_BYTES + 1);
        let fact = Fact::NodeLost { reason };
        Event::new(ClusterVersion::NEWEST, unix_ms, fact, About::default())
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
        let back: Vec<u64> = log
            .newest_first(newest - 2)
            .map(|(number, _)| number)
            .collect();
        assert_eq!(back, [newest, newest - 1]);
        assert_eq!(log.after(0).count(), MAX_EVENTS);
        assert!(
            log.after(0)
                .all(|(_, event)| event.text().len() <= MAX_EVENT_BYTES)
        );
    }

    #[test]
    fn time_of_events_goes_back_only_behind_a_wrong_clock() {
        let mut log = EventLog::default();
        let told = [5, 3, 9, 1_000_009, 990_008, 990_010];
        let moments = told.map(|at| log.moment(Some(at)));
        assert_eq!(moments, [5, 5, 9, 1_000_009, 990_008, 990_010]);
        assert_eq!(log.moment(None), 990_010);
    }
}
