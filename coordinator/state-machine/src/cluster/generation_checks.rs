//! Validates a proposed generation (a fixed set of workers that train together) against its job:
//! the attempt that formed it, its parent (the generation whose state it continues from), its
//! members and their data shards.

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::ids::{Attempt, Generation, ShardIndex, StepIndex};

use super::Cluster;
use crate::command::Formation;
use crate::job::{Job, JobPhase, PhaseName};
use crate::numerics::NumericsClass;
use crate::records::{GenerationRecord, Member};
use crate::rejection::Rejection;

impl Cluster {
    pub(super) fn check_formation(&self, formation: &Formation) -> Result<(), Rejection> {
        let job = self.open_job(&formation.job)?;
        if job.phase == JobPhase::Waiting {
            return Err(job.wrong_phase(PhaseName::Forming));
        }
        check_current(job, formation.current())?;
        check_attempt(job, formation.attempt)?;
        check_continues(job, formation)?;
        check_numerics(job, formation.numerics.as_ref())?;
        self.check_members(job, &formation.members)?;
        check_shards(job.spec.bounds().data_shards, &formation.members)
    }

    /// Checks that the number of members fits the job, and that they are distinct, current workers
    /// of the job that have not exited, listed in rank order.
    pub(super) fn check_members(&self, job: &Job, members: &[Member]) -> Result<(), Rejection> {
        let (given, wanted) = (members.len(), job.max_workers);
        let min_members = match self.is_elastic() {
            true => job.min_members(),
            false => wanted,
        };
        // Workers that a scaled-down job is about to release may still be members.
        if given < min_members as usize || given > job.workers.len().max(wanted as usize) {
            return Err(Rejection::WrongMemberCount {
                job: job.id.clone(),
                given,
                wanted,
            });
        }
        let mut seen = BTreeSet::new();
        for (index, member) in members.iter().enumerate() {
            let worker = &member.worker;
            if worker.job != job.id {
                return Err(Rejection::UnknownJob {
                    job: worker.job.clone(),
                });
            }
            let (_, assigned) = self.current_worker(worker)?;
            if let Some(description) = assigned.exit_reason() {
                return Err(Rejection::WorkerHasEnded {
                    worker: worker.clone(),
                    description: description.to_owned(),
                });
            }
            if member.rank.0 as usize != index {
                let (worker, rank) = (worker.clone(), member.rank);
                return Err(Rejection::RanksOutOfOrder {
                    worker,
                    index,
                    rank,
                });
            }
            if !seen.insert(worker.worker) {
                return Err(Rejection::MemberNamedTwice {
                    worker: worker.clone(),
                });
            }
        }
        Ok(())
    }
}

/// Checks that the command was proposed against the newest generation.
pub(super) fn check_current(job: &Job, given: Generation) -> Result<(), Rejection> {
    if given != job.current_generation() {
        return Err(job.stale_generation(given));
    }
    Ok(())
}

/// Checks that the attempt is newer than all that the job has recorded.
pub(super) fn check_attempt(job: &Job, given: Attempt) -> Result<(), Rejection> {
    let newest = job.newest_attempt();
    if given <= newest {
        return Err(Rejection::StaleAttempt {
            job: job.id.clone(),
            given,
            newest,
        });
    }
    Ok(())
}

/// Checks that the formation has a valid parent, does not start before it, and uses the same
/// dataset.
fn check_continues(job: &Job, formation: &Formation) -> Result<(), Rejection> {
    let id = &job.id;
    let parent_start = match formation.parent_start {
        Some(start) => {
            // The parent must be the planned generation, whose start was never reported.
            if job.planned.as_ref().map(|planned| planned.number) != Some(formation.parent) {
                return Err(job.stale_generation(formation.parent));
            }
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
        return Err(Rejection::DatasetDiffers {
            job: id.clone(),
            given,
            pinned,
        });
    }
    Ok(())
}

/// Checks that the members' numerics class matches the job's, which means that they compute
/// bit-identical results.
pub(super) fn check_numerics(job: &Job, given: Option<&NumericsClass>) -> Result<(), Rejection> {
    match (&job.numerics, given) {
        (Some(pinned), Some(given)) if !given.matches(pinned) => Err(Rejection::NumericsDiffer {
            job: job.id.clone(),
            given: given.canary.clone(),
            pinned: pinned.canary.clone(),
        }),
        (Some(_) | None, Some(_) | None) => Ok(()),
    }
}

/// Checks that a generation does not start before its parent.
pub(super) fn check_start(
    job: &Job,
    given: StepIndex,
    parent_start: Option<StepIndex>,
) -> Result<(), Rejection> {
    match parent_start {
        Some(parent_start) if given < parent_start => Err(Rejection::StartBeforeParent {
            job: job.id.clone(),
            given,
            parent_start,
        }),
        Some(_) | None => Ok(()),
    }
}

/// Looks up the parent, which must not predate the last rollback. `None` for the first generation.
fn check_parent(job: &Job, given: Generation) -> Result<Option<&GenerationRecord>, Rejection> {
    let oldest = job.oldest_valid_generation();
    if given == Generation(0) && job.generations.is_empty() {
        return Ok(None);
    }
    match job.generation(given) {
        Some(parent) if given >= oldest => Ok(Some(parent)),
        Some(_) | None => Err(job.stale_generation(given)),
    }
}

/// Checks that every data shard has exactly one owner, and that none is out of range.
pub(super) fn check_shards(data_shards: u32, members: &[Member]) -> Result<(), Rejection> {
    let owned = members.iter().flat_map(|member| &member.shards);
    match find_miscounted(owned.map(|shard| shard.0), data_shards as usize) {
        Some((shard, owners)) => Err(Rejection::ShardsDoNotTile {
            shard: ShardIndex(shard),
            data_shards,
            owners,
        }),
        None => Ok(()),
    }
}

/// Checks that each index below `len` occurs exactly once. Returns the lowest one that doesn't, or
/// else the first index that is out of range, along with its number of occurrences.
pub(super) fn find_miscounted(
    indexes: impl Iterator<Item = u32> + Clone,
    len: usize,
) -> Option<(u32, usize)> {
    let mut counts = BTreeMap::new();
    for index in indexes.clone() {
        *counts.entry(index).or_default() += 1;
    }
    // The expected indexes reveal the missing ones, and the given ones those out of range.
    let all = (0..).take(len).chain(indexes);
    all.map(|index| (index, counts.get(&index).copied().unwrap_or(0)))
        .find(|(index, count)| *count != 1 || *index as usize >= len)
}
