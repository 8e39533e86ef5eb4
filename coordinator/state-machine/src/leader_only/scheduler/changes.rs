//! The scheduler's last stage: turns the difference between the slots that each job holds and those
//! it was granted into commands that start, grow or shrink it. A [`Claim`] is one job's demand and
//! grant, counted per *pool* of interchangeable nodes.

mod caps;
mod placement;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use convoy_common::ids::{UserName, WorkerId};

use super::SchedulerContext;
use super::claims::{Claim, ends_soon, excess, workers_by_need};
use super::pools::{PoolCounts, Pools};
use super::shares::Level;
use crate::cluster::Cluster;
use crate::command::{Command, Resize};
use crate::job::{Job, JobPhase};
use crate::text::pluralize;

/// Limits a plan so that computing and committing it does not stall Raft. The next plan does the
/// rest.
const MAX_COMMANDS: usize = 256;

const NO_GAIN: &str = "the extra workers would not speed up training";

struct CommandBuilder<'c, 'a> {
    cluster: &'c Cluster,
    pools: Pools<'a>,
    /// For each pool, the free slots that no earlier claim waits for.
    free: Vec<u32>,
    /// For each user with a slot limit, the slots that they hold now or get through this plan.
    held_by_user: BTreeMap<Option<UserName>, u32>,
    context: SchedulerContext<'c>,
}

/// The commands that move jobs towards their grants: first those that free slots, then those that
/// take them. `order` has the indexes of `claims` in the order they were served.
pub(super) fn commands<'a>(
    cluster: &Cluster,
    claims: &[Claim<'a>],
    order: &[usize],
    pools: Pools<'a>,
    context: SchedulerContext<'_>,
) -> Vec<Command> {
    let free = pools.free();
    let mut builder = CommandBuilder {
        cluster,
        pools,
        free,
        held_by_user: caps::held_by_capped_users(cluster),
        context,
    };
    let in_order = order.iter().map(|index| &claims[*index]);
    let mut gaining: Vec<&Claim<'a>> = in_order.filter(|claim| claim.gains()).collect();
    let mut commands = Vec::new();
    let shrunk = claims
        .iter()
        .filter(|claim| !claim.is_queued)
        .filter_map(|claim| builder.shrink(claim, &gaining));
    let stranded = claims
        .iter()
        .filter(|claim| claim.is_queued && claim.needed == 0);
    // A queued claim has `needed == 0` if it can't use any slot.
    // Readmit queued jobs that can't use any slot. They then wait like jobs that lost their
    // workers, and so start to search for other hardware.
    let stranded = stranded.filter_map(|claim| readmit(claim.job, 0));
    commands.extend(shrunk.chain(stranded).take(MAX_COMMANDS));
    // Serve higher levels first, and within a level starts before growth. A start must not take the
    // slots of a higher level just because its own are not free yet: the next plan would pause it
    // again.
    gaining.sort_by_key(|claim| (Reverse(level(claim)), !needs_slots(claim)));
    let gains = gaining
        .into_iter()
        .filter_map(|claim| builder.start_or_grow(claim));
    commands.extend(gains.take(MAX_COMMANDS));
    commands
}

/// Whether the job lacks required slots, as opposed to slots for optional growth.
fn needs_slots(claim: &Claim<'_>) -> bool {
    claim.is_queued || claim.shortfall > 0
}

/// The level (quota or priority) at which the claim was granted the slots that it gains.
fn level(claim: &Claim<'_>) -> Level {
    match claim.grows_within_quota || (claim.is_guaranteed && needs_slots(claim)) {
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

/// The command that restarts a preempted job with `workers` workers, but at least its minimum.
/// `None` if the job never trained, or its workers are still saving its state.
fn readmit(job: &Job, workers: u32) -> Option<Command> {
    let workers = workers.max(job.worker_range().min_workers());
    (job.phase == JobPhase::Training && !job.has_leaving_workers())
        .then(|| resize(job, Resize::Readmit { workers }))
}

impl CommandBuilder<'_, '_> {
    fn cooldown_elapsed(&self, since_unix_ms: Option<u64>) -> bool {
        let SchedulerContext {
            now_unix_ms,
            resize_ms,
            ..
        } = self.context;
        // A timestamp in the future comes from an earlier leader's wrong clock.
        since_unix_ms.is_none_or(|since| now_unix_ms.abs_diff(since) >= resize_ms)
    }

    /// Shrinks a job that exceeds its maximum, or whose surplus slots were granted to a `gaining`
    /// job. A job that urgently needs them (within its quota, or at a higher priority) gets them at
    /// once. Others wait for the cooldown, and leave alone a job that is about to end. Spares
    /// beyond the grant always leave at once.
    fn shrink(&self, claim: &Claim<'_>, gaining: &[&Claim<'_>]) -> Option<Command> {
        if !claim.is_preemptible {
            return None;
        }
        let job = claim.job;
        let is_training = job.phase == JobPhase::Training;
        if is_training && job.size() > job.max_size() {
            let reason = self.oversize_reason(job);
            return self.release(claim, reason);
        }
        let surplus =
            BTreeSet::from_iter(excess(&claim.held, &claim.granted).map(|(pool, _)| pool));
        if surplus.is_empty() {
            return None;
        }
        if let Some(cap) = claim.slot_cap
            && self.must_yield_to_cap(claim, cap, gaining)
        {
            return self.release(
                claim,
                format!("its owner may use at most {}", pluralize(cap, "slot")),
            );
        }
        // The job keeps surplus slots that no other job was granted.
        let mut recipients = gaining.iter().filter(|other| {
            other.job.id != job.id
                && excess(&other.granted, &other.held).any(|(pool, _)| surplus.contains(&pool))
        });
        let first_recipient = recipients.clone().next();
        // If only spares would leave, the job is not slowed down, so they leave at once.
        if !claim.spares.is_empty() && claim.retained() >= job.active_size() {
            let reason = match first_recipient {
                Some(other) => format!(
                    "job {} needs the slots of this job's spare workers",
                    other.job.id
                ),
                None => NO_GAIN.to_owned(),
            };
            return self.release(claim, reason);
        }
        let first_recipient = first_recipient?;
        // Name the last urgent job: free slots go to the earlier ones, so it is the one left short.
        let urgent = recipients.rfind(|other| {
            needs_slots(other) && (other.is_guaranteed || other.priority > claim.priority)
        });
        let recipient = match urgent {
            Some(urgent) => urgent,
            None if self.may_shrink(claim) => first_recipient,
            None => return None,
        };
        let quota_note = match recipient.is_guaranteed {
            true => " and is entitled to them by quota",
            false => "",
        };
        self.release(
            claim,
            format!(
                "job {} needs this job's slots{quota_note}",
                recipient.job.id
            ),
        )
    }

    /// Whether the job may shrink in favour of a job that is not urgent.
    fn may_shrink(&self, claim: &Claim<'_>) -> bool {
        let job = claim.job;
        let last_change = job
            .scheduling
            .since_unix_ms
            .max(job.scheduling.resized_unix_ms);
        let is_ending = ends_soon(job, self.context);
        self.cooldown_elapsed(last_change)
            && !is_ending
            && (job.phase == JobPhase::Training || claim.target() == 0)
    }

    /// The reason to show for shrinking a job that is larger than its maximum size.
    fn oversize_reason(&self, job: &Job) -> String {
        // If the job was not scaled down, its extra worker was meant to take over from a slow
        // worker that has since recovered.
        let was_scaled = job.scheduling.resized_unix_ms.is_none()
            || job.active_members().count() > job.max_workers as usize;
        if was_scaled {
            return format!("it was scaled to {}", job.worker_range());
        }
        NO_GAIN.to_owned()
    }

    /// Releases the workers that exceed the grant, choosing those that the job needs least.
    fn release(&self, claim: &Claim<'_>, reason: String) -> Option<Command> {
        let job = claim.job;
        // Go through the workers, most needed first. A worker stays while both `capacity` (the
        // number of workers that may still stay) and the grant in its pool last.
        let mut capacity = claim.retained().min(job.max_size());
        let mut granted = claim.granted.clone();
        let mut released = Vec::new();
        for (id, worker) in workers_by_need(self.cluster, job) {
            let pool = self.pools.pool(&worker.node).filter(|_| worker.is_live());
            match pool.map(|pool| granted.entry(pool).or_default()) {
                // The grant in this worker's pool is used up.
                Some(0) => released.push(*id),
                Some(_) | None if capacity == 0 => released.push(*id),
                // The worker stays, and uses up one worker of its pool's grant.
                Some(left) => (*left, capacity) = (*left - 1, capacity - 1),
                // The worker is lost or outside all pools, so it uses no granted slot.
                None => capacity -= 1,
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

    /// Returns the command that starts or grows the job, if it can do so now. Either way, its
    /// granted slots that are free are set aside, so that later jobs don't take them.
    fn start_or_grow(&mut self, claim: &Claim<'_>) -> Option<Command> {
        let job = claim.job;
        // For each pool, the granted workers that fit into its free slots.
        let mut available = PoolCounts::new();
        for (pool, count) in excess(&claim.granted, &claim.held) {
            let slots = (count * claim.slots_per_worker).min(self.free[pool]);
            self.free[pool] -= slots;
            available.insert(pool, slots / claim.slots_per_worker);
        }
        let size = job.size();
        // Add only as many workers as shorten the step, but at least the minimum, plus the spares.
        let possible = size + available.values().sum::<u32>();
        let useful = job.useful_size(possible).max(claim.needed) + claim.granted_spares;
        let count = useful.min(possible).checked_sub(size)?;
        if count == 0 || (claim.is_queued && count < claim.needed) {
            return None;
        }
        if job.awaits_end_of_run() || !self.count_against_cap(claim, count) {
            return None;
        }
        if job.phase == JobPhase::Waiting {
            let slots = self.take_first_slots(job, count, available);
            return Some(Command::PlaceWorkers {
                job: job.id.clone(),
                slots,
            });
        }
        if claim.is_queued {
            let command = readmit(job, count)?;
            if self.could_take_reserved_slots(claim, count, &available) {
                return None;
            }
            return Some(command);
        }
        self.grow(claim, count, available)
    }

    /// Adds `count` workers to a running job, if it is stable and may be resized now.
    fn grow(&mut self, claim: &Claim<'_>, count: u32, available: PoolCounts) -> Option<Command> {
        let job = claim.job;
        let all_live = job.current_workers().all(|(_, worker)| worker.is_live());
        let is_settled = job.phase == JobPhase::Training && all_live && !job.has_leaving_workers();
        let is_shrinking = excess(&claim.held, &claim.granted).next().is_some();
        // Grow in a single resize, since a second one would have to wait for the cooldown.
        let is_all_free =
            excess(&claim.granted, &claim.held).all(|(pool, count)| available[&pool] == count);
        let is_due = claim.shortfall > 0
            || job.slow_workers().next().is_some()
            || self.cooldown_elapsed(job.scheduling.resized_unix_ms);
        if !is_settled || is_shrinking || !is_all_free || !is_due {
            return None;
        }
        let is_unused = |id: &WorkerId| {
            job.workers
                .get(id)
                .is_none_or(|worker| worker.released.is_some())
        };
        let ids = (0..).map(WorkerId).filter(is_unused);
        let placements = ids
            .zip(self.take_slots(job, count, available))
            .map(|(id, (node, slot))| (id, node, slot));
        Some(resize(
            job,
            Resize::Grow {
                placements: placements.collect(),
            },
        ))
    }

    /// Whether `count` readmitted workers could take slots that are set aside for an earlier claim.
    /// Readmission names no slots: workers prefer their previous ones, `available` or not.
    fn could_take_reserved_slots(
        &self,
        claim: &Claim<'_>,
        count: u32,
        available: &PoolCounts,
    ) -> bool {
        let free = self.pools.free();
        let mut allowed = self.pools.allowed(claim.constraint).iter().flatten();
        // A pool is at risk if the job's workers could take more of its free slots than are this
        // job's own or set aside for nobody. `free` counts all free slots; `self.free` only those
        // that are not set aside.
        allowed.any(|pool| {
            let own = available
                .get(pool)
                .map_or(0, |own| own * claim.slots_per_worker);
            self.free[*pool] + own < free[*pool].min(count * claim.slots_per_worker)
        })
    }
}
