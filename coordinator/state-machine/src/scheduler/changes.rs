//! The commands that take jobs from what they hold towards what they were granted.

use std::cmp::Reverse;

use convoy_common::ids::{NodeId, SlotIndex, WorkerId};

use super::Conditions;
use super::claims::{Claim, excess, is_ending};
use super::pools::{Counts, Pools, Preference};
use super::shares::Level;
use crate::cluster::Cluster;
use crate::command::{Command, Resize};
use crate::job::{Job, JobPhase};
use crate::version::ClusterVersion;

/// Of one plan, so that neither it nor their commit holds up Raft. The next plan has the rest.
const MAX_COMMANDS: usize = 256;

struct Changes<'c, 'a> {
    pools: Pools<'a>,
    /// Free slots of each pool that no earlier claim waits for.
    free: Vec<u32>,
    conditions: Conditions<'c>,
}

pub(super) fn commands<'a>(
    cluster: &Cluster,
    claims: &[Claim<'a>],
    order: &[usize],
    pools: Pools<'a>,
    conditions: Conditions<'_>,
) -> Vec<Command> {
    let free = pools.free();
    let mut changes = Changes {
        pools,
        free,
        conditions,
    };
    let in_order = order.iter().map(|index| &claims[*index]);
    let mut gaining: Vec<&Claim<'a>> = in_order.filter(|claim| claim.gains()).collect();
    let mut commands = Vec::new();
    if cluster.version() >= ClusterVersion::PORTABLE {
        let shrunk = claims
            .iter()
            .filter(|claim| !claim.is_queued)
            .filter_map(|claim| changes.shrink(claim, &gaining));
        let stranded = claims
            .iter()
            .filter(|claim| claim.is_queued && claim.needed == 0);
        // They wait as jobs that lost their workers, which know how to find other hardware.
        let stranded = stranded.filter_map(|claim| readmit(claim.job, 0));
        commands.extend(shrunk.chain(stranded).take(MAX_COMMANDS));
    }
    // Starts come before growth only within a level. The slots that were granted for a start may
    // be late, and if it took those of a higher level instead, the next plan could pause it again.
    gaining.sort_by_key(|claim| (Reverse(level(claim)), !is_in_need(claim)));
    let gains = gaining.into_iter().filter_map(|claim| changes.gain(claim));
    commands.extend(gains.take(MAX_COMMANDS));
    commands
}

/// Whether it lacks slots that it needs, and not only those that it would grow into.
fn is_in_need(claim: &Claim<'_>) -> bool {
    claim.is_queued || claim.lacking > 0
}

/// The level at which the claim was granted the slots that it gains.
fn level(claim: &Claim<'_>) -> Level {
    match claim.grows_within_quota || (claim.is_guaranteed && is_in_need(claim)) {
        true => Level::Quota,
        false => Level::Priority(claim.priority),
    }
}

fn resize(job: &Job, resize: Resize) -> Command {
    Command::ResizeJob {
        job: job.id.clone(),
        resize,
    }
}

/// None for a job that never trained, and while its workers still save its state.
fn readmit(job: &Job, workers: u32) -> Option<Command> {
    let workers = workers.max(job.worker_range().min_workers());
    (job.phase == JobPhase::Training && !job.has_leaving_workers())
        .then(|| resize(job, Resize::Readmit { workers }))
}

impl Changes<'_, '_> {
    fn has_passed(&self, since_unix_ms: Option<u64>) -> bool {
        let Conditions {
            now_unix_ms,
            resize_ms,
            ..
        } = self.conditions;
        // A time in the future is that of an earlier leader's wrong clock.
        since_unix_ms.is_none_or(|since| now_unix_ms.abs_diff(since) >= resize_ms)
    }

    fn shrink(&self, claim: &Claim<'_>, gaining: &[&Claim<'_>]) -> Option<Command> {
        let job = claim.job;
        let is_training = job.phase == JobPhase::Training;
        if is_training && job.size() > job.wanted {
            let reason = format!("it was scaled to {}", job.worker_range());
            return self.release(claim, reason);
        }
        let surplus = Vec::from_iter(excess(&claim.held, &claim.granted).map(|(pool, _)| pool));
        if surplus.is_empty() {
            return None;
        }
        // Slots that nobody else was granted stay where they are.
        let mut takers = gaining.iter().filter(|other| {
            other.job.id != job.id
                && excess(&other.granted, &other.held).any(|(pool, _)| surplus.contains(&pool))
        });
        let first = takers.clone().next()?;
        // The last is the one for which the slots that are free or coming don't suffice.
        let urgent = takers.rfind(|other| {
            is_in_need(other) && (other.is_guaranteed || other.priority > claim.priority)
        });
        let changed = job.standing.since_unix_ms.max(job.standing.resized_unix_ms);
        let is_ending = is_ending(job, self.conditions);
        let may_change =
            self.has_passed(changed) && !is_ending && (is_training || claim.target() == 0);
        let taker = urgent.or(may_change.then_some(first))?;
        let right = match taker.is_guaranteed {
            true => ", within its owner's quota",
            false => "",
        };
        self.release(
            claim,
            format!("job {} needs its slots{right}", taker.job.id),
        )
    }

    /// Keeps members before newcomers, and those before lost workers.
    fn release(&self, claim: &Claim<'_>, reason: String) -> Option<Command> {
        let job = claim.job;
        let mut workers = Vec::from_iter(job.current_workers());
        let is_member = |id: &WorkerId| job.members().any(|member| member.worker.worker == *id);
        workers.sort_by_key(|(id, worker)| (!worker.is_live(), !is_member(id)));
        // What it was granted elsewhere, it grows into later.
        let elsewhere: u32 = excess(&claim.granted, &claim.held)
            .map(|(_, count)| count)
            .sum();
        let mut room = (claim.target() - elsewhere).min(job.wanted);
        let mut granted = claim.granted.clone();
        let mut released = Vec::new();
        for (id, worker) in workers {
            let pool = self.pools.pool(&worker.node).filter(|_| worker.is_live());
            match pool.map(|pool| granted.entry(pool).or_default()) {
                Some(0) => released.push(*id),
                Some(_) | None if room == 0 => released.push(*id),
                Some(left) => (*left, room) = (*left - 1, room - 1),
                None => room -= 1,
            }
        }
        (!released.is_empty()).then(|| {
            resize(
                job,
                Resize::Shrink {
                    workers: released,
                    reason,
                },
            )
        })
    }

    /// Starts or grows a job. Free slots are set aside for it also while it waits for more.
    fn gain(&mut self, claim: &Claim<'_>) -> Option<Command> {
        let job = claim.job;
        let mut available = Counts::new();
        for (pool, count) in excess(&claim.granted, &claim.held) {
            let slots = (count * claim.width).min(self.free[pool]);
            self.free[pool] -= slots;
            available.insert(pool, slots / claim.width);
        }
        let size = job.size();
        let count = useful_size(claim, size + available.values().sum::<u32>()).checked_sub(size)?;
        if count == 0 || (claim.is_queued && count < claim.needed) {
            return None;
        }
        if job.phase == JobPhase::Waiting {
            let slots = self.take(job, count, available);
            return Some(Command::PlaceWorkers {
                job: job.id.clone(),
                slots,
            });
        }
        if claim.is_queued {
            return readmit(job, count).filter(|_| !self.could_intrude(claim, count, &available));
        }
        let is_whole = job.current_workers().all(|(_, worker)| worker.is_live());
        let is_settled = job.phase == JobPhase::Training && is_whole && !job.has_leaving_workers();
        let is_shrinking = excess(&claim.held, &claim.granted).next().is_some();
        // In one step, since the next would have to wait.
        let is_all_free =
            excess(&claim.granted, &claim.held).all(|(pool, count)| available[&pool] == count);
        let is_due = claim.lacking > 0 || self.has_passed(job.standing.resized_unix_ms);
        if !is_settled || is_shrinking || !is_all_free || !is_due {
            return None;
        }
        let is_unused = |id: &WorkerId| {
            job.workers
                .get(id)
                .is_none_or(|worker| worker.released.is_some())
        };
        let ids = (0..).map(WorkerId).filter(is_unused);
        let places = ids
            .zip(self.take(job, count, available))
            .map(|(id, (node, slot))| (id, node, slot));
        Some(resize(
            job,
            Resize::Grow {
                places: places.collect(),
            },
        ))
    }

    /// Whether `count` readmitted workers could take slots that are set aside for an earlier claim.
    /// Readmission names no slots: workers prefer their previous ones, `available` or not.
    fn could_intrude(&self, claim: &Claim<'_>, count: u32, available: &Counts) -> bool {
        let free = self.pools.free();
        let mut allowed = self.pools.allowed(claim.constraint).iter().flatten();
        allowed.any(|pool| {
            let own = available.get(pool).map_or(0, |own| own * claim.width);
            self.free[*pool] + own < free[*pool].min(count * claim.width)
        })
    }

    fn take(&mut self, job: &Job, count: u32, limits: Counts) -> Vec<(NodeId, SlotIndex)> {
        let live = job.workers.values().filter(|worker| worker.is_live());
        let holders = self.conditions.holders;
        let preference = Preference {
            with_workers: live.map(|worker| &worker.node).collect(),
            with_inputs: job
                .pins()
                .values()
                .filter_map(|id| holders.get(id))
                .collect(),
        };
        self.pools
            .take(count, job.spec.slots_per_worker(), limits, &preference)
    }
}

/// The smallest size with steps as short as those of `size`, but not below the job's minimum.
fn useful_size(claim: &Claim<'_>, size: u32) -> u32 {
    let job = claim.job;
    let (shards, size) = (job.spec.bounds().data_shards, size.min(job.wanted));
    let useful = shards.div_ceil(shards.div_ceil(size.max(1)));
    useful.max(job.worker_range().min_workers()).min(size)
}
