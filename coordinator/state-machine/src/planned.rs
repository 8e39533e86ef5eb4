//! A generation that is committed beside the running one. Its members go over to it by themselves, after a step that all of
//! them complete; nobody stops for it.
//!
//! It is no part of the job's history, its members or its fences until a worker has told at which step it began. It may have
//! begun without anyone having told: then whoever holds its state tells when the next generation is formed.

use std::collections::BTreeSet;

use convoy_common::ids::{Attempt, Generation, StepIndex, WorkerRef};
use serde::{Deserialize, Serialize};

use crate::job::Job;
use crate::records::{GenerationRecord, Member};

/// The committed successor of a job's newest generation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Planned {
    /// Its number.
    pub number: Generation,
    /// The attempt that built its collective.
    pub attempt: Attempt,
    /// By rank. Nobody: the group saves its state, and all leave.
    pub members: Vec<Member>,
}

impl Planned {
    /// As a part of the history: it continued `parent` after `start` steps.
    pub(crate) fn begun(self, parent: Generation, start: StepIndex) -> GenerationRecord {
        GenerationRecord {
            number: self.number,
            attempt: self.attempt,
            parent,
            start,
            members: self.members,
            started: true,
            restored: None,
            reached: None,
        }
    }
}

impl Job {
    /// The number of the generation that is committed next. None is used twice, also not that of a planned one that never began.
    #[must_use]
    pub fn next_generation(&self) -> Generation {
        let planned = self.planned.as_ref().map(|planned| planned.number);
        let used = planned.unwrap_or(self.current_generation());
        used.max(self.skipped_generations.unwrap_or_default())
            .next()
    }

    /// The newest attempt that was committed, of a generation that began or of the planned one.
    #[must_use]
    pub fn newest_attempt(&self) -> Attempt {
        let planned = self.planned.as_ref().map(|planned| planned.attempt);
        planned.unwrap_or(self.current_attempt())
    }

    /// The attempt and the members of a committed generation, also of the planned one.
    #[must_use]
    pub fn membership(&self, number: Generation) -> Option<(Attempt, &[Member])> {
        if let Some(planned) = self
            .planned
            .as_ref()
            .filter(|planned| planned.number == number)
        {
            return Some((planned.attempt, &planned.members));
        }
        let known = self.generation(number)?;
        Some((known.attempt, &known.members))
    }

    /// Whether all members left the newest generation, and nobody went over to another.
    #[must_use]
    pub fn is_vacant(&self) -> bool {
        self.newest_generation()
            .is_some_and(|newest| newest.members.is_empty() && newest.restored.is_none())
    }

    /// Whether the state of a job that everyone left can be read again, without any of them.
    #[must_use]
    pub fn is_saved(&self) -> bool {
        let start = self.newest_generation().map(|newest| newest.start);
        let mut checkpoints = self.checkpoints.iter();
        checkpoints.any(|known| known.manifest_written && Some(known.key.step) == start)
    }

    /// The attempt that formed the group which saves the state of a job that everyone leaves, until that is done.
    #[must_use]
    pub fn saving_attempt(&self) -> Option<Attempt> {
        let newest = self.newest_generation()?;
        let saving = self.generation(newest.parent)?;
        (self.is_vacant() && !self.is_saved()).then_some(saving.attempt)
    }

    /// The members of the newest generation; of a job that everyone left, those who did.
    pub fn keepers(&self) -> impl Iterator<Item = &Member> {
        let newest = self.newest_generation();
        let keepers = match newest {
            Some(newest) if self.is_vacant() => self.generation(newest.parent),
            Some(_) | None => newest,
        };
        keepers.into_iter().flat_map(|keepers| &keepers.members)
    }

    /// Everyone whose loss the others can't ignore: the members, those of the planned generation, and whoever saves the state of a
    /// job that everyone leaves.
    #[must_use]
    pub fn needed_workers(&self) -> BTreeSet<&WorkerRef> {
        let planned = self.planned.iter().flat_map(|planned| &planned.members);
        let is_over = self.is_vacant() && self.is_saved();
        let keepers = self.keepers().filter(|_| !is_over);
        keepers
            .chain(planned)
            .map(|member| &member.worker)
            .collect()
    }

    /// Whether this life of a worker was ever a member, as far as that is remembered.
    #[must_use]
    pub fn was_member(&self, worker: &WorkerRef) -> bool {
        let mut members = self.generations.iter().flat_map(|known| &known.members);
        members.any(|member| member.worker == *worker)
    }
}
