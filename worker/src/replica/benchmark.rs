//! The workers' side of `convoy bench allreduce --nodes`: all-reduces over the job's own group, and
//! then between pairs of hosts. In a ring all wait for the slowest, so only pairs can show which
//! that is.

use std::collections::BTreeSet;
use std::time::Duration;

use convoy_collective::{AbortHandle, Collective, CollectiveError};
use convoy_common::ids::{Attempt, Rank};
use convoy_common::spec::{AllreduceBenchmark, AllreduceReport};
use convoy_membership::Member;
use convoy_torch::DeviceType;

use super::folders::{Talk, Topic};
use super::group::Joined;
use super::next::Next;
use crate::bench::Sums;

/// Of one measurement, unless a single all-reduce takes longer.
const TARGET_TIME: Duration = Duration::from_millis(200);
const MAX_ITERATIONS: u64 = 300;
/// Enough to fill a link of 400 Gbit/s.
const MAX_LINK_BYTES: u64 = 64 << 20;
/// So that a host's best link is not to a slow one.
const MAX_PARTNERS: usize = 5;
/// Set in the attempts of pairs; no leader counts that far.
const PAIR_ATTEMPT: u64 = 1 << 63;

/// One worker's part.
pub(super) struct Benchmark<'a> {
    pub(super) joined: &'a Joined,
    pub(super) next: &'a Next,
    pub(super) processor: DeviceType,
}

impl Benchmark<'_> {
    pub(super) fn run(&self, wanted: &AllreduceBenchmark) -> Result<(), CollectiveError> {
        let group = &*self.joined.ring;
        let mut talk = Talk::about(Topic::Benchmark, group);
        for &bytes in &wanted.sizes_bytes {
            let mut sums = self.sums(group, bytes);
            let wrong = talk.all(vec![sums.check()? as i64])?[0].unsigned_abs();
            let iterations = iterations(&mut sums, &mut talk)?;
            let mut seconds = Vec::new();
            for _ in 0..wanted.rounds {
                let slowest = talk.all(vec![nanos(sums.time(iterations)?)])?[0];
                seconds.push(slowest as f64 / 1e9 / iterations as f64);
            }
            self.report(&AllreduceReport::Size {
                bytes,
                iterations,
                seconds,
                wrong,
            });
        }
        let largest = wanted.sizes_bytes.iter().copied().max();
        self.links(largest.unwrap_or(0).min(MAX_LINK_BYTES), &mut talk)?;
        let over_nccl = self.processor.is_gpu();
        self.report(&AllreduceReport::Done { over_nccl });
        Ok(())
    }

    fn links(&self, bytes: u64, talk: &mut Talk<'_>) -> Result<(), CollectiveError> {
        let mut hosts = BTreeSet::new();
        let members = self.joined.members.iter();
        let firsts = Vec::from_iter(members.filter(|member| {
            hosts.insert(member.data_address.rsplit_once(':').map(|(host, _)| host))
        }));
        for (round, pairs) in (0..).zip(tournament(firsts.len()).take(MAX_PARTNERS)) {
            let pairs = Vec::from_iter(pairs.iter().map(|pair| pair.map(|index| firsts[index])));
            let own = pairs.iter().find(|pair| pair.contains(&&self.joined.own));
            let time = own.map(|pair| self.pair(*pair, round, bytes)).transpose()?;
            let times = talk.each(time.map_or(0, nanos))?;
            for pair in pairs {
                let ranks = pair.map(|member| member.rank.0);
                let [one, other] = ranks.map(|rank| times[rank as usize]);
                let seconds = one.max(other) as f64 / 1e9;
                self.report(&AllreduceReport::Link {
                    ranks,
                    bytes,
                    seconds,
                });
            }
        }
        Ok(())
    }

    /// The mean time of an all-reduce between these two, of whom this worker is one.
    fn pair(
        &self,
        pair: [&Member; 2],
        round: u64,
        bytes: u64,
    ) -> Result<Duration, CollectiveError> {
        let own = usize::from(*pair[1] == self.joined.own);
        let members = (0..).zip(pair).map(|(rank, member)| Member {
            rank: Rank(rank),
            ..member.clone()
        });
        let attempt = Attempt {
            counter: PAIR_ATTEMPT | round,
            ..self.joined.attempt
        };
        let abort = AbortHandle::new();
        let group = self
            .next
            .collective(attempt, &Vec::from_iter(members), own, &abort)?;
        group.connect_devices()?;
        let mut sums = self.sums(&*group, bytes);
        sums.time(1)?;
        let iterations = iterations(&mut sums, &mut Talk::about(Topic::Benchmark, &*group))?;
        let time = sums.time(iterations)?;
        group.exit_barrier();
        Ok(time.div_f64(iterations as f64))
    }

    fn sums<'g>(&self, group: &'g dyn Collective, bytes: u64) -> Sums<'g> {
        Sums::new(group, self.processor, bytes as usize / size_of::<f32>())
    }

    fn report(&self, report: &AllreduceReport) {
        if self.joined.own.rank == Rank(0)
            && let Err(error) = crate::line::tell(report)
        {
            tracing::error!(%error, "a result of the benchmark is lost");
        }
    }
}

/// As many as take about [`TARGET_TIME`]; the same at all members.
fn iterations(sums: &mut Sums<'_>, talk: &mut Talk<'_>) -> Result<u64, CollectiveError> {
    // The first all-reduce of a member also waits for the others to arrive.
    talk.all(vec![0])?;
    let one = talk.all(vec![nanos(sums.time(1)?)])?[0];
    Ok((nanos(TARGET_TIME) / one.max(1))
        .unsigned_abs()
        .clamp(1, MAX_ITERATIONS))
}

fn nanos(time: Duration) -> i64 {
    i64::try_from(time.as_nanos()).unwrap_or(i64::MAX)
}

/// Rounds of disjoint pairs in which each of `hosts` meets each other once, by the circle method.
fn tournament(hosts: usize) -> impl Iterator<Item = Vec<[usize; 2]>> {
    // With an odd number, whoever meets the last seat has a bye.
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
            for round in tournament(hosts) {
                let busy = BTreeSet::from_iter(round.iter().flatten());
                assert_eq!(busy.len(), 2 * round.len(), "{round:?}");
                assert!(busy.iter().all(|host| **host < hosts));
                for [one, other] in round {
                    assert!(met.insert((one.min(other), one.max(other))));
                }
            }
            assert_eq!(met.len(), hosts * hosts.saturating_sub(1) / 2);
        }
    }
}
