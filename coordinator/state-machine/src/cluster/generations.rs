//! Memberships: committed by compare-and-set, never a subset of what was wanted.

use std::collections::BTreeSet;

use convoy_common::ids::{Attempt, Generation, JobId, ShardIndex, StepIndex, WorkerId};

use super::Cluster;
use super::kept::forget_abandoned;
use crate::command::{Answer, Fence, Formation, Outcome};
use crate::job::{Job, JobPhase, PhaseName};
use crate::limits::MAX_MEMBERSHIPS;
use crate::numerics::NumericsClass;
use crate::records::{GenerationRecord, Member};
use crate::refusal::Refusal;
use crate::text::cut_reason;

impl Cluster {
    pub(super) fn form_generation(&mut self, formation: Formation) -> Answer {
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
        let job = self.changed_job(&id)?;
        let number = job.next_generation();
        // Whoever went over to the planned generation tells its start now; else it never began.
        if let (Some(planned), Some(start)) = (job.planned.take(), parent_start) {
            let before = job.current_generation();
            add_generation(job, planned.begun(before, start));
        }
        let formed = GenerationRecord {
            number,
            attempt,
            parent,
            start,
            members,
            started: false,
            restored: None,
            reached: None,
        };
        add_generation(job, formed);
        job.dataset = Some(dataset);
        job.build = build;
        (job.hardware.is_move_requested, job.skipped_generations) = (false, None);
        pin_numerics(job, numerics);
        self.jobs.set_phase(&id, JobPhase::Training);
        Ok(Outcome::Formed(number))
    }

    /// Rule 7 of the protocol: an empty generation, from which everything that comes later descends.
    pub(super) fn restore_from(
        &mut self,
        id: &JobId,
        current: Generation,
        attempt: Attempt,
        checkpoint: Option<StepIndex>,
        reason: String,
    ) -> Answer {
        let job = self.training_job(id)?;
        check_current(job, current)?;
        check_attempt(job, attempt)?;
        let parent = match checkpoint {
            None => Generation(0),
            Some(step) => {
                let mut known = job.checkpoints.iter();
                let found = known.find(|known| known.key.step == step);
                found.map(|found| found.key.generation).ok_or_else(|| {
                    let newest = job.checkpoints.last().map(|newest| newest.key.step);
                    Refusal::UnknownCheckpoint {
                        generation: current,
                        step,
                        newest,
                    }
                })?
            }
        };
        let start = checkpoint.unwrap_or_default();
        let number = go_back(self.changed_job(id)?, attempt, (parent, start), reason);
        Ok(Outcome::Formed(number))
    }

    pub(super) fn attempt_failed(
        &mut self,
        id: &JobId,
        attempt: Attempt,
        accused: &[WorkerId],
    ) -> Answer {
        check_attempt(self.training_job(id)?, attempt)?;
        let job = self.changed_job(id)?;
        let known = accused.iter().copied();
        let known = known.filter(|worker| job.workers.contains_key(worker));
        job.suspicion.get_or_insert_default().note(known);
        Ok(Outcome::Done)
    }

    fn check_formation(&self, formation: &Formation) -> Result<(), Refusal> {
        let job = self.known_job(&formation.job)?;
        check_may_form(job)?;
        check_current(job, formation.current())?;
        check_attempt(job, formation.attempt)?;
        check_continues(job, formation)?;
        check_numerics(job, formation.numerics.as_ref())?;
        self.check_members(job, &formation.members)?;
        check_shards(job.spec.bounds().data_shards, &formation.members)
    }

    pub(super) fn check_members(&self, job: &Job, members: &[Member]) -> Result<(), Refusal> {
        let (given, wanted) = (members.len(), job.wanted);
        let least = match self.is_elastic() {
            true => job.least_members(),
            false => wanted,
        };
        // Those that a scaled-down job is about to lose may be members once more.
        if given < least as usize || given > job.workers.len().max(wanted as usize) {
            return Err(Refusal::WrongMemberCount {
                job: job.id.clone(),
                given,
                wanted,
            });
        }
        let mut named = BTreeSet::new();
        for (place, member) in members.iter().enumerate() {
            let worker = &member.worker;
            if worker.job != job.id {
                return Err(Refusal::UnknownJob {
                    job: worker.job.clone(),
                });
            }
            let (_, assigned) = self.current_worker(worker)?;
            if let Some(how) = assigned.gone() {
                return Err(Refusal::WorkerHasEnded {
                    worker: worker.clone(),
                    how: how.to_owned(),
                });
            }
            if member.rank.0 as usize != place {
                let (worker, rank) = (worker.clone(), member.rank);
                return Err(Refusal::RanksOutOfOrder {
                    worker,
                    place,
                    rank,
                });
            }
            if !named.insert(worker.worker) {
                return Err(Refusal::MemberNamedTwice {
                    worker: worker.clone(),
                });
            }
        }
        Ok(())
    }

    /// `start` is told of a planned generation.
    pub(super) fn generation_started(&mut self, by: &Fence, start: Option<StepIndex>) -> Answer {
        if let Some(start) = start {
            return self.planned_began(by, start);
        }
        let (job, generation) = self.fenced(by)?;
        let (given, current) = (generation.number, job.current_generation());
        if given != current {
            return Err(Refusal::StaleGeneration {
                job: job.id.clone(),
                given,
                current,
            });
        }
        if generation.started {
            return Ok(Outcome::Unchanged);
        }
        let newest = self.changed_job(&by.worker.job)?.generations.last_mut();
        if let Some(newest) = newest {
            newest.started = true;
        }
        Ok(Outcome::Done)
    }
}

/// The job has slots and is not over.
fn check_may_form(job: &Job) -> Result<(), Refusal> {
    let (id, phase) = (job.id.clone(), job.phase.name());
    match &job.phase {
        JobPhase::Forming | JobPhase::Training => Ok(()),
        JobPhase::Waiting => Err(Refusal::WrongPhase {
            job: id,
            phase,
            wanted: PhaseName::Forming,
        }),
        JobPhase::Finished { .. } | JobPhase::Failed { .. } | JobPhase::Cancelled { .. } => {
            Err(Refusal::JobOver { job: id, phase })
        }
    }
}

/// What was decided is about the newest generation.
pub(super) fn check_current(job: &Job, given: Generation) -> Result<(), Refusal> {
    let current = job.current_generation();
    if given != current {
        return Err(Refusal::StaleGeneration {
            job: job.id.clone(),
            given,
            current,
        });
    }
    Ok(())
}

pub(super) fn check_attempt(job: &Job, given: Attempt) -> Result<(), Refusal> {
    let newest = job.newest_attempt();
    if given <= newest {
        return Err(Refusal::StaleAttempt {
            job: job.id.clone(),
            given,
            newest,
        });
    }
    Ok(())
}

/// The formation continues a generation that counts, not before its beginning, and on the same data.
fn check_continues(job: &Job, formation: &Formation) -> Result<(), Refusal> {
    let id = &job.id;
    let parent_start = match formation.parent_start {
        Some(start) => {
            check_unheard_parent(job, formation.parent)?;
            check_start(
                job,
                start,
                job.newest_generation().map(|newest| newest.start),
            )?;
            Some(start)
        }
        None => check_parent(job, formation.parent)?.map(|parent| parent.start),
    };
    check_start(job, formation.start, parent_start)?;
    if let Some(pinned) = job
        .dataset
        .as_ref()
        .filter(|pinned| **pinned != formation.dataset)
    {
        let (given, pinned) = (formation.dataset.clone(), pinned.clone());
        return Err(Refusal::DatasetDiffers {
            job: id.clone(),
            given,
            pinned,
        });
    }
    Ok(())
}

/// The members compute the bits that the job began with.
pub(super) fn check_numerics(job: &Job, given: Option<&NumericsClass>) -> Result<(), Refusal> {
    match (&job.numerics, given) {
        (Some(pinned), Some(given)) if !given.is_that_of(pinned) => Err(Refusal::NumericsDiffer {
            job: job.id.clone(),
            given: given.canary.clone(),
            pinned: pinned.canary.clone(),
        }),
        (Some(_) | None, Some(_) | None) => Ok(()),
    }
}

/// A generation does not begin before the one that it continues, if there is one.
fn check_start(
    job: &Job,
    given: StepIndex,
    parent_start: Option<StepIndex>,
) -> Result<(), Refusal> {
    match parent_start {
        Some(parent_start) if given < parent_start => Err(Refusal::StartBeforeParent {
            job: job.id.clone(),
            given,
            parent_start,
        }),
        Some(_) | None => Ok(()),
    }
}

/// The planned generation is continued, of which nobody had heard that it began.
fn check_unheard_parent(job: &Job, given: Generation) -> Result<(), Refusal> {
    let planned = job.planned.as_ref().map(|planned| planned.number);
    if planned == Some(given) {
        return Ok(());
    }
    Err(Refusal::StaleGeneration {
        job: job.id.clone(),
        given,
        current: job.current_generation(),
    })
}

/// The generation that is continued: none for the first, or where a job begins anew.
fn check_parent(job: &Job, given: Generation) -> Result<Option<&GenerationRecord>, Refusal> {
    let oldest = job
        .newest_restored()
        .map_or(Generation(0), |point| point.number);
    if given == Generation(0) && job.generations.is_empty() {
        return Ok(None);
    }
    match job.generation(given).filter(|_| given >= oldest) {
        Some(parent) => Ok(Some(parent)),
        None => Err(Refusal::StaleGeneration {
            job: job.id.clone(),
            given,
            current: job.current_generation(),
        }),
    }
}

/// The first members whose bits may not differ decide about all that follow.
pub(super) fn pin_numerics(job: &mut Job, given: Option<NumericsClass>) {
    if job.numerics.is_none() {
        job.numerics = given.map(NumericsClass::cut);
    }
}

/// What comes later descends from the state of `parent` after `start` steps, and nothing else is part of the history. Returns the number of
/// the empty generation that stands for it.
pub(super) fn go_back(
    job: &mut Job,
    attempt: Attempt,
    (parent, start): (Generation, StepIndex),
    reason: String,
) -> Generation {
    let (number, reached) = (job.next_generation(), job.reached());
    job.close_account(start);
    job.planned = None;
    let point = GenerationRecord {
        number,
        attempt,
        parent,
        start,
        members: Vec::new(),
        started: true,
        restored: Some(cut_reason(reason)),
        reached: Some(reached),
    };
    add_generation(job, point);
    number
}

/// Makes a generation the newest one.
pub(super) fn add_generation(job: &mut Job, generation: GenerationRecord) {
    let start = generation.start;
    job.suspicion = None;
    job.barred.retain(|barred| !barred.is_temporary);
    job.generations.push(generation);
    forget_abandoned(job, start);
    forget_memberships(job);
}

fn forget_memberships(job: &mut Job) {
    let old = job.generations.len().saturating_sub(MAX_MEMBERSHIPS);
    // All before this one were forgotten when they became old.
    if let Some(oldest) = old
        .checked_sub(1)
        .and_then(|last| job.generations.get_mut(last))
    {
        oldest.members = Vec::new();
    }
}

/// Every shard has exactly one owner, and no shard beyond the last is owned.
pub(super) fn check_shards(data_shards: u32, members: &[Member]) -> Result<(), Refusal> {
    let owned = || {
        members
            .iter()
            .flat_map(|member| member.shards.iter().copied())
    };
    let beyond = owned().filter(|shard| shard.0 >= data_shards);
    let own = (0..data_shards).map(ShardIndex);
    for shard in own.chain(beyond) {
        let owners = owned().filter(|other| *other == shard).count();
        if owners != 1 || shard.0 >= data_shards {
            return Err(Refusal::ShardsDoNotTile {
                shard,
                data_shards,
                owners,
            });
        }
    }
    Ok(())
}
