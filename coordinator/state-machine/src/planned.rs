//! A *generation* is a fixed set of workers that train a job together. A *planned* generation is
//! committed while its predecessor still trains, and the members switch to it between two steps,
//! without stopping.
//!
//! The job's history, its member list and the checks for stale reports ignore a planned generation
//! until a worker reports its start step. If that report is lost, a worker that holds the
//! generation's state supplies the step when the next generation forms.

use std::collections::BTreeSet;

use convoy_common::ids::{Attempt, Generation, StepIndex, WorkerRef};
use serde::{Deserialize, Serialize};

use crate::job::Job;
use crate::members::Members;
use crate::records::{GenerationRecord, Member};

/// The committed successor of a job's newest generation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedGeneration {
    pub number: Generation,
    /// The attempt in which its members connected to each other.
    pub attempt: Attempt,
    /// Ordered by rank. If empty, all workers save the state and leave.
    pub members: Members,
}

impl PlannedGeneration {
    /// The history record of this generation, once it has continued `parent` at step `start`.
    pub(crate) fn into_record(self, parent: Generation, start: StepIndex) -> GenerationRecord {
        GenerationRecord {
            number: self.number,
            attempt: self.attempt,
            parent,
            start,
            members: self.members,
            nodes: Vec::new(),
            started: true,
            restored: None,
            is_recovery: false,
            reached: None,
        }
    }
}

impl Job {
    /// The number for the next generation. Numbers are never reused, even if a planned generation
    /// never started.
    #[must_use]
    pub fn next_generation(&self) -> Generation {
        let planned = self.planned.as_ref().map(|planned| planned.number);
        let used = planned.unwrap_or(self.current_generation());
        used.max(self.skipped_generations.unwrap_or_default())
            .next()
    }

    /// The newest committed attempt, including the planned generation's.
    #[must_use]
    pub fn newest_attempt(&self) -> Attempt {
        let planned = self.planned.as_ref().map(|planned| planned.attempt);
        planned.unwrap_or(self.current_attempt())
    }

    /// The attempt and members of a committed or planned generation.
    #[must_use]
    pub fn membership(&self, number: Generation) -> Option<(Attempt, &Members)> {
        if let Some(planned) = self
            .planned
            .as_ref()
            .filter(|planned| planned.number == number)
        {
            return Some((planned.attempt, &planned.members));
        }
        let record = self.generation(number)?;
        Some((record.attempt, &record.members))
    }

    /// Whether the newest generation is empty because all workers left.
    #[must_use]
    pub fn is_vacant(&self) -> bool {
        self.newest_generation()
            .is_some_and(|newest| newest.members.is_empty() && newest.restored.is_none())
    }

    /// Whether a complete checkpoint exists at the newest generation's start step.
    #[must_use]
    pub fn is_saved(&self) -> bool {
        let start = self.newest_generation().map(|newest| newest.start);
        let mut checkpoints = self.checkpoints.iter();
        checkpoints.any(|record| record.manifest_written && Some(record.key.step) == start)
    }

    /// The attempt that formed the group whose members are saving the state before they all leave.
    /// `None` unless that save is in progress.
    #[must_use]
    pub fn saving_attempt(&self) -> Option<Attempt> {
        let newest = self.newest_generation()?;
        let saving = self.generation(newest.parent)?;
        (self.is_vacant() && !self.is_saved()).then_some(saving.attempt)
    }

    /// The newest generation or, if all workers left, its parent.
    fn last_generation(&self) -> Option<&GenerationRecord> {
        let newest = self.newest_generation()?;
        match self.is_vacant() {
            true => self.generation(newest.parent),
            false => Some(newest),
        }
    }

    /// The members of the newest generation or, if all workers left, of its parent.
    pub fn last_members(&self) -> std::slice::Iter<'_, Member> {
        self.last_generation()
            .map(|last| last.members.iter())
            .unwrap_or_default()
    }

    /// The worker's entry among the [`Self::last_members`].
    #[must_use]
    pub fn last_member(&self, worker: &WorkerRef) -> Option<&Member> {
        self.last_generation()?.members.find(worker)
    }

    /// The [`Self::last_members`] that have neither exited nor been evicted, by rank.
    pub(crate) fn live_last_members(&self) -> impl Iterator<Item = &WorkerRef> {
        let members = self.last_members().map(|member| &member.worker);
        members.filter(|worker| self.is_live(worker))
    }

    /// The workers whose loss affects the others: current members, planned members, and leaving
    /// members that are still saving the state.
    #[must_use]
    pub fn needed_workers(&self) -> BTreeSet<&WorkerRef> {
        let planned = self.planned.iter().flat_map(|planned| &planned.members);
        let may_exit = self.is_vacant() && self.is_saved();
        let last_members = self.last_members().filter(|_| !may_exit);
        last_members
            .chain(planned)
            .map(|member| &member.worker)
            .collect()
    }

    /// Whether this incarnation is in any stored member list.
    #[must_use]
    pub fn was_member(&self, worker: &WorkerRef) -> bool {
        let mut newest_first = self.generations.iter().rev();
        newest_first.any(|record| record.members.has(worker))
    }
}
