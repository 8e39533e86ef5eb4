//! The workers' side of `convoy bench allreduce --nodes`: times all-reduces over the job's group,
//! then between pairs of hosts. A ring runs at the speed of its slowest link, so only the pairs can
//! identify that link. For `convoy bench nodes`, each worker first times its own device.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use convoy_collective::{AbortHandle, Collective, CollectiveError};
use convoy_common::ids::{Attempt, Rank};
use convoy_common::spec::{AllreduceBenchmark, AllreduceReport};
use convoy_engine::{AllreduceTimer, ComputeTimer, NewAllreduceTimer};
use convoy_membership::{Member, MemberList};

use super::exchange::{GroupExchange, Topic};
use super::group::{JoinError, JoinedGroup};
use super::next_group::GroupBuilder;

/// The duration of one measurement, unless a single all-reduce takes longer.
const TARGET_TIME: Duration = Duration::from_millis(200);
const MAX_ITERATIONS: u64 = 300;
/// The largest message for measuring a pair of hosts; enough to saturate a 400 Gbit/s link.
const MAX_LINK_BYTES: u64 = 64 << 20;
/// The most hosts that each host is paired with; enough that one of them should be healthy.
const MAX_PARTNERS: usize = 5;
/// Set in the attempt counter that identifies a pair's ring, so that it can't collide with the
/// counters that the coordinator assigns.
const PAIR_ATTEMPT: u64 = 1 << 63;

/// One worker's side of the benchmark.
pub(super) struct Benchmark<'a> {
    pub(super) joined: &'a JoinedGroup,
    pub(super) builder: &'a GroupBuilder,
    pub(super) new_timer: &'a NewAllreduceTimer,
    pub(super) over_nccl: bool,
}

impl Benchmark<'_> {
    pub(super) fn run(&self, config: &AllreduceBenchmark) -> Result<(), CollectiveError> {
        let group = &*self.joined.ring;
        let mut exchange = GroupExchange::new(Topic::Benchmark, group);
        for &bytes in &config.sizes_bytes {
            let mut bench = self.new_bench(group, bytes);
            // `check` counts the wrong values in a test all-reduce. Report the worst member's
            // count.
            let mismatches =
                exchange.all_reduce_max(vec![bench.check()? as i64])?[0].unsigned_abs();
            let iterations = choose_iterations(&mut *bench, &mut exchange)?;
            let mut seconds = Vec::new();
            for _ in 0..config.rounds {
                let slowest = exchange.all_reduce_max(vec![nanos(bench.time(iterations)?)])?[0];
                seconds.push(slowest as f64 / 1e9 / iterations as f64);
            }
            self.report(&AllreduceReport::Size {
                bytes,
                iterations,
                seconds,
                wrong: mismatches,
            });
        }
        let largest = config.sizes_bytes.iter().copied().max();
        self.measure_links(largest.unwrap_or(0).min(MAX_LINK_BYTES), &mut exchange)?;
        let over_nccl = self.over_nccl;
        self.report(&AllreduceReport::Done { over_nccl });
        Ok(())
    }

    /// Times each member's matrix products. The members of one host take turns, so that they don't
    /// compete for its cores; hosts are measured concurrently.
    pub(super) fn measure_compute(
        &self,
        timer: &ComputeTimer,
        rounds: u32,
    ) -> Result<(), JoinError> {
        let mut exchange = GroupExchange::new(Topic::ComputeBenchmark, &*self.joined.ring);
        let members = self.all_members(&mut exchange)?;
        let mut ranks_by_host: BTreeMap<_, Vec<Rank>> = BTreeMap::new();
        for member in &members {
            ranks_by_host
                .entry(host(member))
                .or_default()
                .push(member.rank);
        }
        let turns = ranks_by_host.values().map(Vec::len).max().unwrap_or(0);
        for _ in 0..rounds {
            for turn in 0..turns {
                let active = ranks_by_host.values().filter_map(|ranks| ranks.get(turn));
                let active = Vec::from_iter(active.copied());
                let mut own_mflops = 0;
                if active.contains(&exchange.rank()) {
                    own_mflops = (timer(TARGET_TIME)? * 1e3) as i64;
                }
                // This also keeps the next turn from starting early.
                let mflops = exchange.all_gather(own_mflops)?;
                for Rank(rank) in active {
                    let gflops = mflops[rank as usize] as f64 / 1e3;
                    self.report(&AllreduceReport::Compute { rank, gflops });
                }
            }
        }
        Ok(())
    }

    /// Times all-reduces of `bytes` between pairs of hosts, and reports each pair's time.
    fn measure_links(
        &self,
        bytes: u64,
        exchange: &mut GroupExchange<'_>,
    ) -> Result<(), CollectiveError> {
        // The first member on each host represents it. Disjoint pairs are measured concurrently.
        let mut hosts = BTreeSet::new();
        let members = self.all_members(exchange)?;
        // `insert` is true only for the first member with this host.
        let one_per_host = members.iter().filter(|member| hosts.insert(host(member)));
        let one_per_host = Vec::from_iter(one_per_host);
        for (round, pairs) in (0..).zip(round_robin(one_per_host.len()).take(MAX_PARTNERS)) {
            let pairs = Vec::from_iter(
                pairs
                    .iter()
                    .map(|pair| pair.map(|index| one_per_host[index])),
            );
            let own_pair = pairs
                .iter()
                .find(|pair| pair.iter().any(|member| member.rank == exchange.rank()));
            let time = own_pair
                .map(|pair| self.measure_pair(*pair, round, bytes))
                .transpose()?;
            // A member that is in no pair in this round sends 0. A pair's time is that of its
            // slower member.
            let times = exchange.all_gather(time.map_or(0, nanos))?;
            for pair in pairs {
                let ranks = pair.map(|member| member.rank.0);
                let [a, b] = ranks.map(|rank| times[rank as usize]);
                let seconds = a.max(b) as f64 / 1e9;
                self.report(&AllreduceReport::Link {
                    ranks,
                    bytes,
                    seconds,
                });
            }
        }
        Ok(())
    }

    /// Every member's rank, identity and address.
    fn all_members(
        &self,
        exchange: &mut GroupExchange<'_>,
    ) -> Result<Vec<Member>, CollectiveError> {
        // In a group with shortcut connections, a member's list is incomplete, so gather the rest.
        if !self.joined.members.has_shortcuts {
            return Ok(self.joined.members.listed.clone());
        }
        let own = &self.joined.own_member;
        let all = exchange.concatenate(&[(own.worker.clone(), own.data_address.clone())])?;
        let member = |(rank, (worker, data_address))| Member {
            worker,
            rank: Rank(rank),
            data_address,
            shards: Vec::new(),
        };
        Ok((0..self.joined.ring.world()).zip(all).map(member).collect())
    }

    /// The mean all-reduce time within `pair`, which must include this worker.
    fn measure_pair(
        &self,
        pair: [&Member; 2],
        round: u64,
        bytes: u64,
    ) -> Result<Duration, CollectiveError> {
        let own_index = usize::from(pair[1].rank == self.joined.own_member.rank);
        let members = (0..).zip(pair).map(|(rank, member)| Member {
            rank: Rank(rank),
            ..member.clone()
        });
        let members = MemberList {
            encryption: self.joined.members.encryption.clone(),
            ..MemberList::complete(members.collect())
        };
        let attempt = Attempt {
            counter: PAIR_ATTEMPT | round,
            ..self.joined.attempt
        };
        let abort = AbortHandle::new();
        let group = self
            .builder
            .build_collective(attempt, &members, own_index, &abort)?;
        group.connect_devices()?;
        let mut bench = self.new_bench(&*group, bytes);
        // Warm up.
        bench.time(1)?;
        let iterations = choose_iterations(
            &mut *bench,
            &mut GroupExchange::new(Topic::Benchmark, &*group),
        )?;
        let time = bench.time(iterations)?;
        group.exit_barrier();
        Ok(time.div_f64(iterations as f64))
    }

    fn new_bench<'g>(&self, group: &'g dyn Collective, bytes: u64) -> Box<dyn AllreduceTimer + 'g> {
        (self.new_timer)(group, bytes as usize / size_of::<f32>())
    }

    /// Prints a result. All members have the same results, so only rank 0 prints them.
    fn report(&self, report: &AllreduceReport) {
        if self.joined.own_member.rank == Rank(0)
            && let Err(error) = crate::json_lines::send(report)
        {
            tracing::error!(%error, "cannot write a benchmark result");
        }
    }
}

/// The member's address without its port.
fn host(member: &Member) -> Option<&str> {
    member.data_address.rsplit_once(':').map(|(host, _)| host)
}

/// The number of iterations that take about [`TARGET_TIME`]. All members get the same result.
fn choose_iterations(
    bench: &mut dyn AllreduceTimer,
    exchange: &mut GroupExchange<'_>,
) -> Result<u64, CollectiveError> {
    // A barrier, so that the timed all-reduce does not include waiting for other members.
    exchange.all_reduce_max(vec![0])?;
    let single_ns = exchange.all_reduce_max(vec![nanos(bench.time(1)?)])?[0];
    Ok((nanos(TARGET_TIME) / single_ns.max(1))
        .unsigned_abs()
        .clamp(1, MAX_ITERATIONS))
}

fn nanos(time: Duration) -> i64 {
    i64::try_from(time.as_nanos()).unwrap_or(i64::MAX)
}

/// Rounds of disjoint pairs in which each of `hosts` meets each other once, by the circle method.
fn round_robin(hosts: usize) -> impl Iterator<Item = Vec<[usize; 2]>> {
    // Hosts `0..circle` sit on a circle, and pair up with their mirror image about host `round`.
    // That host meets the one off the circle, or has a bye if the number of hosts is odd.
    let circle = hosts.next_multiple_of(2).saturating_sub(1);
    (0..circle).filter(move |_| hosts > 1).map(move |round| {
        let across = |step| [(round + step) % circle, (round + circle - step) % circle];
        let last = (circle < hosts).then_some([round, circle]);
        (1..=circle / 2).map(across).chain(last).collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_host_meets_each_other_once_and_one_at_a_time() {
        for hosts in 0..9 {
            let mut met = BTreeSet::new();
            for round in round_robin(hosts) {
                let busy = BTreeSet::from_iter(round.iter().flatten());
                assert_eq!(busy.len(), 2 * round.len(), "{round:?}");
                assert!(busy.iter().all(|host| **host < hosts));
                for [a, b] in round {
                    assert!(met.insert((a.min(b), a.max(b))));
                }
            }
            assert_eq!(met.len(), hosts * hosts.saturating_sub(1) / 2);
        }
    }
}
