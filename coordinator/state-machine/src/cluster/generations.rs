//! Commands that form, start and roll back generations (fixed sets of workers that train together).
//! A generation is committed by compare-and-set, with all proposed members or not at all.

use convoy_common::ids::{Attempt, Generation, JobId, StepIndex, WorkerId};

use super::Cluster;
use super::generation_checks::{check_attempt, check_current};
use super::released_checkpoints::discard_results_after;
use crate::command::{CommandResult, Fence, Formation, Outcome};
use crate::job::{Job, JobPhase};
use crate::limits::{MAX_GENERATION_NODES, MAX_MEMBERSHIPS};
use crate::members::Members;
use crate::numerics::NumericsClass;
use crate::records::GenerationRecord;
use crate::text::truncate_reason;
use crate::version::ClusterVersion;

impl Cluster {
    /// Commits a new generation, replacing any planned one, and marks the job as training.
    pub(super) fn form_generation(&mut self, formation: Formation) -> CommandResult {
        self.check_formation(&formation)?;
        let Formation {
            job: id,
            parent,
            parent_start,
            attempt,
            members,
            start,
            dataset,
            build,
            numerics,
            current: _,
        } = formation;
        let version = self.version;
        let job = self.job_mut(&id)?;
        let number = job.next_generation();
        // `parent_start` is set if workers had already switched to the planned generation, which
        // then enters the history. Otherwise it never started and is dropped.
        if let (Some(planned), Some(start)) = (job.planned.take(), parent_start) {
            let before = job.current_generation();
            add_generation(job, planned.into_record(before, start));
            record_nodes(job, version);
        }
        let formed = GenerationRecord {
            number,
            attempt,
            parent,
            start,
            members: members.into(),
            nodes: Vec::new(),
            started: false,
            restored: None,
            is_recovery: false,
            reached: None,
        };
        add_generation(job, formed);
        record_nodes(job, version);
        job.dataset = Some(dataset);
        job.build = build;
        job.hardware.is_move_requested = false;
        job.skipped_generations = None;
        pin_numerics(job, numerics);
        self.jobs.set_phase(&id, JobPhase::Training);
        Ok(Outcome::Formed(number))
    }

    /// Rolls back by adding an empty generation from which all later ones descend.
    pub(super) fn restore_from(
        &mut self,
        id: &JobId,
        current: Generation,
        attempt: Attempt,
        checkpoint: Option<StepIndex>,
        reason: String,
    ) -> CommandResult {
        let job = self.training_job(id)?;
        check_current(job, current)?;
        check_attempt(job, attempt)?;
        let parent = match checkpoint {
            None => Generation(0),
            Some(step) => {
                let found = job.checkpoints.iter().find(|found| found.key.step == step);
                found
                    .ok_or_else(|| job.unknown_checkpoint(current, step))?
                    .key
                    .generation
            }
        };
        let start = checkpoint.unwrap_or_default();
        let number = roll_back(self.job_mut(id)?, attempt, (parent, start), reason);
        Ok(Outcome::Formed(number))
    }

    /// Records a failed attempt to form a generation, and the workers suspected of causing it.
    pub(super) fn on_attempt_failed(
        &mut self,
        id: &JobId,
        attempt: Attempt,
        suspected: &[WorkerId],
    ) -> CommandResult {
        // The attempt must be newer than all recorded ones.
        check_attempt(self.training_job(id)?, attempt)?;
        let job = self.job_mut(id)?;
        let suspected = suspected.iter().copied();
        let suspected = suspected.filter(|worker| job.workers.contains_key(worker));
        job.suspicion
            .get_or_insert_default()
            .record_failure(suspected);
        Ok(Outcome::Done)
    }

    /// Marks a generation as started. `start`, its first step, is set only for a planned
    /// generation: one that was committed while its predecessor was still training.
    pub(super) fn on_generation_started(
        &mut self,
        fence: &Fence,
        start: Option<StepIndex>,
    ) -> CommandResult {
        if let Some(start) = start {
            return self.on_planned_started(fence, start);
        }
        let (job, generation) = self.check_fence(fence)?;
        check_current(job, generation.number)?;
        if generation.started {
            return Ok(Outcome::Unchanged);
        }
        let newest = self.job_mut(&fence.worker.job)?.generations.last_mut();
        if let Some(newest) = newest {
            newest.started = true;
        }
        Ok(Outcome::Done)
    }
}

/// Stores the job's numerics class (what determines its results bit for bit), unless it already has
/// one. All later generations must match it.
pub(super) fn pin_numerics(job: &mut Job, given: Option<NumericsClass>) {
    if job.numerics.is_none() {
        job.numerics = given.map(NumericsClass::truncated);
    }
}

/// Rolls the job back to the state of `parent` after `start` steps, dropping later work from its
/// history. Returns the number of the empty generation that marks the rollback.
pub(super) fn roll_back(
    job: &mut Job,
    attempt: Attempt,
    (parent, start): (Generation, StepIndex),
    reason: String,
) -> Generation {
    let (number, reached) = (job.next_generation(), job.reached());
    job.close_account(start);
    job.planned = None;
    let rollback = GenerationRecord {
        number,
        attempt,
        parent,
        start,
        members: Members::default(),
        nodes: Vec::new(),
        started: true,
        restored: Some(truncate_reason(reason)),
        is_recovery: false,
        reached: Some(reached),
    };
    add_generation(job, rollback);
    number
}

/// Appends a generation, and discards results recorded after its start step.
pub(super) fn add_generation(job: &mut Job, generation: GenerationRecord) {
    let start = generation.start;
    job.suspicion = None;
    job.excluded_nodes
        .retain(|exclusion| !exclusion.is_temporary);
    job.generations.push(generation);
    discard_results_after(job, start);
    prune_member_lists(job);
}

/// Records the nodes of the newest generation, since its workers may later be replaced elsewhere.
pub(super) fn record_nodes(job: &mut Job, version: ClusterVersion) {
    if version < ClusterVersion::GENERATION_NODES {
        return;
    }
    let Some(newest) = job.generations.len().checked_sub(1) else {
        return;
    };
    let nodes = job.nodes_of(&job.generations[newest].members);
    job.generations[newest].nodes = nodes.into_iter().cloned().collect();
    // Bound the state's size by dropping the node lists of the oldest generations.
    let mut total = 0;
    for generation in job.generations.iter_mut().rev() {
        total += generation.nodes.len();
        if total > MAX_GENERATION_NODES {
            generation.nodes = Vec::new();
        }
    }
}

/// Only the newest [`MAX_MEMBERSHIPS`] generations keep their member lists.
fn prune_member_lists(job: &mut Job) {
    let expired_count = job.generations.len().saturating_sub(MAX_MEMBERSHIPS);
    // Earlier calls already cleared all older generations.
    if let Some(just_expired) = expired_count
        .checked_sub(1)
        .and_then(|last| job.generations.get_mut(last))
    {
        just_expired.members = Members::default();
    }
}
