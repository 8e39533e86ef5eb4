//! Estimates when queued jobs will start, assuming that each takes the slots that become free
//! first. A job without a measured rate or a time limit is assumed never to free its slots.
//!
//! A *claim* is one job's demand for slots, and a *pool* is a set of interchangeable nodes.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::claims::Claim;
use super::pools::Pools;

/// Estimates are rounded up to a multiple of this, so that the displayed times don't change with
/// each plan.
const PRECISION_MS: u64 = 10_000;

/// For each pool, when its slots become free.
#[derive(Debug)]
pub(super) struct Forecast {
    free_unix_ms: Vec<BinaryHeap<Reverse<u64>>>,
    now_unix_ms: u64,
}

impl Forecast {
    /// Starts from the slots that `claims` were granted, and the number of `unused` slots in each
    /// pool.
    pub(super) fn new(claims: &[Claim<'_>], unused: &[u32], now_unix_ms: u64) -> Self {
        let idle = unused
            .iter()
            .map(|count| BinaryHeap::from(vec![Reverse(now_unix_ms); *count as usize]));
        let mut forecast = Self {
            free_unix_ms: idle.collect(),
            now_unix_ms,
        };
        for claim in claims {
            // The pool of each slot that the claim was granted.
            let mut pools = claim
                .granted
                .iter()
                .flat_map(|(pool, count)| (0..*count * claim.slots_per_worker).map(|_| *pool));
            // The slots of spares are available at once.
            let spares = claim.granted_spares * claim.slots_per_worker;
            for pool in pools.by_ref().take(spares as usize) {
                forecast.free_unix_ms[pool].push(Reverse(now_unix_ms));
            }
            forecast.occupy(claim, pools, claim.target(), now_unix_ms);
        }
        forecast
    }

    /// Estimates when a queued job will start, and books its slots. It must be called for the
    /// queued claims in queue order.
    pub(super) fn estimate_start(&mut self, claim: &Claim<'_>, pools: &Pools<'_>) -> Option<u64> {
        let start = match claim.target() {
            // The job was granted nothing, so it has to wait for slots.
            0 => self.take_earliest_slots(claim, pools)?,
            _ => self.now_unix_ms,
        };
        start.checked_next_multiple_of(PRECISION_MS)
    }

    /// When the job could start if it were first in the queue. Each worker needs all its slots in
    /// one pool.
    pub(super) fn earliest_start(&self, claim: &Claim<'_>, pools: &Pools<'_>) -> Option<u64> {
        // Within one group of pools (one hardware kind), a worker can start when the last of its
        // slots is free, and the job when `needed` workers can.
        let start_in = |group: &Vec<usize>| {
            let mut worker_starts = Vec::new();
            for pool in group {
                let mut times = Vec::from_iter(self.free_unix_ms[*pool].iter().map(|time| time.0));
                times.sort_unstable();
                let workers = times.chunks_exact(claim.slots_per_worker as usize);
                worker_starts.extend(workers.filter_map(|slots| slots.last().copied()));
            }
            worker_starts.sort_unstable();
            worker_starts
                .get(claim.needed.checked_sub(1)? as usize)
                .copied()
        };
        pools
            .allowed(claim.constraint)
            .iter()
            .filter_map(start_in)
            .min()
    }

    /// Gives the job the slots that become free first, and returns when the last of them does. A
    /// job uses one group of pools (one hardware kind): the one with the most slots.
    fn take_earliest_slots(&mut self, claim: &Claim<'_>, pools: &Pools<'_>) -> Option<u64> {
        let heaps = &mut self.free_unix_ms;
        let width = claim.slots_per_worker as usize;
        let capacity = |group: &&Vec<usize>| {
            group
                .iter()
                .map(|pool| heaps[*pool].len() / width)
                .sum::<usize>()
        };
        let groups = pools.allowed(claim.constraint).iter();
        let group = groups
            .filter(|group| capacity(group) >= claim.needed as usize)
            .max_by_key(capacity)?;
        let mut start = self.now_unix_ms;
        let mut taken = Vec::new();
        // `heads` holds for each pool when it has room for the next worker, with the pool's index
        // in `group`. The times are `Reverse`, so the maximum is the earliest. The last pool wins a
        // tie.
        let heads = group
            .iter()
            .map(|pool| peek_worker(&mut heaps[*pool], width));
        let mut heads = BinaryHeap::from_iter(heads.zip(0..group.len()));
        for _ in 0..claim.needed {
            let (_, index) = heads.pop()?;
            let pool = group[index];
            for _ in 0..width {
                start = start.max(heaps[pool].pop()?.0);
                taken.push(pool);
            }
            heads.push((peek_worker(&mut heaps[pool], width), index));
        }
        self.occupy(claim, taken.into_iter(), claim.needed, start);
        Some(start)
    }

    /// Runs the job with `size` workers from `start`, and frees its slots (one per item of `pools`)
    /// when it ends.
    fn occupy(
        &mut self,
        claim: &Claim<'_>,
        pools: impl Iterator<Item = usize>,
        size: u32,
        start: u64,
    ) {
        if size == 0 {
            return;
        }
        let to_end_ms = claim.job.remaining_ms(size);
        let to_limit_ms = claim.job.time_to_limit_ms(self.now_unix_ms);
        if let Some(left_ms) = to_end_ms.into_iter().chain(to_limit_ms).min() {
            // A job that is due to end still holds its slots, so its end is at least 1 ms away.
            let end = start.saturating_add(left_ms.max(1));
            for pool in pools {
                self.free_unix_ms[pool].push(Reverse(end));
            }
        }
    }
}

/// When the pool will have `width` free slots, enough for one worker: the `width`-th earliest of
/// `times`. `times` is left unchanged.
fn peek_worker(times: &mut BinaryHeap<Reverse<u64>>, width: usize) -> Option<Reverse<u64>> {
    let earlier = Vec::from_iter((1..width).map_while(|_| times.pop()));
    let last = times.peek().copied();
    times.extend(earlier);
    last
}
