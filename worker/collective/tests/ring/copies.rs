//! Tests of the collective copy, which sends a buffer from the ranks that hold it to all others,
//! bit for bit.

use std::sync::Arc;

use convoy_collective::{
    Collective, CollectiveError, Failure, Holders, HostBuffer, InProcess, OpTag, ReadyEvent,
    ReduceOp, TcpRing,
};
use convoy_common::ids::Rank;
use convoy_common::order::mix;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use crate::fixture::{connect, parallel_map, ring_setups, with_timeout};
use crate::proxy::{FaultProxy, ProxyFault};

/// Exceeds the socket buffers, so that no rank can finish sending on its own.
const LARGE_LEN: usize = 4 << 20;

#[derive(Clone, Debug)]
struct Case {
    elements: usize,
    holders: Vec<u32>,
    seed: u64,
}

impl Case {
    fn holders(&self) -> Holders {
        holders(&self.holders)
    }

    /// An arbitrary bit pattern, possibly NaN.
    fn value(&self, index: usize) -> f32 {
        f32::from_bits((mix(self.seed ^ index as u64) >> 32) as u32)
    }

    fn bits(&self) -> Vec<u32> {
        (0..self.elements)
            .map(|index| self.value(index).to_bits())
            .collect()
    }
}

fn holders(ranks: &[u32]) -> Holders {
    Holders::new(ranks.iter().copied().map(Rank))
}

fn tag(bucket: usize) -> OpTag {
    OpTag {
        generation: 4,
        step: 2,
        phase: 9,
        bucket: u32::try_from(bucket).unwrap(),
    }
}

/// Submits all copies at once, each followed by a sum. Returns the bits that this rank ends up
/// with.
fn copy_all(member: &dyn Collective, cases: &[Case]) -> Vec<Vec<u32>> {
    let submit = |(bucket, case): (usize, &Case)| {
        let is_holder = case.holders().contains(member.rank());
        let value = |index| if is_holder { case.value(index) } else { 0.5 };
        let buffer = Arc::new(HostBuffer::new((0..case.elements).map(value).collect()));
        let ticket = member
            .submit_copy(buffer.clone(), &case.holders(), tag(bucket))
            .unwrap();
        let ones = Arc::new(HostBuffer::new(vec![1i64; 3]));
        let sum = member
            .submit(
                ones.clone(),
                ReduceOp::Sum,
                tag(bucket),
                ReadyEvent::Immediate,
            )
            .unwrap();
        (buffer, ticket, ones, sum)
    };
    let submitted: Vec<_> = cases.iter().enumerate().map(submit).collect();
    let finish =
        |(buffer, ticket, ones, sum): (Arc<HostBuffer<f32>>, _, Arc<HostBuffer<i64>>, _)| {
            member.wait(ticket).unwrap();
            member.wait(sum).unwrap();
            assert_eq!(**ones.values(), [i64::from(member.world()); 3]);
            let buffer =
                Arc::into_inner(buffer).expect("a buffer is given back before wait returns");
            buffer.values().iter().copied().map(f32::to_bits).collect()
        };
    submitted.into_iter().map(finish).collect()
}

fn check<C: Collective>(members: &[C], cases: &[Case]) {
    for results in parallel_map(members, |member| copy_all(member, cases)) {
        for (case, bits) in cases.iter().zip(results) {
            assert!(bits == case.bits(), "{case:?} of {}", members.len());
        }
    }
}

fn any_case(world: u32) -> impl Strategy<Value = Case> {
    let ranks: Vec<u32> = (0..world).collect();
    let elements = prop_oneof![0usize..40, 0usize..400_000];
    let holders = prop::sample::subsequence(ranks, 1..=world as usize);
    (elements, holders, any::<u64>()).prop_map(|(elements, holders, seed)| Case {
        elements,
        holders,
        seed,
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, rng_seed: RngSeed::Fixed(7), ..ProptestConfig::default() })]
    #[test]
    fn every_rank_ends_with_the_bits_of_the_holders(
        (world, cases) in (1u32..6).prop_flat_map(|world| (Just(world), prop::collection::vec(any_case(world), 1..5))),
    ) {
        check(&InProcess::group(world), &cases);
        check(&connect(&ring_setups(world)), &cases);
    }
}

fn copy(member: &dyn Collective, elements: usize, from: &Holders) -> Result<(), CollectiveError> {
    let buffer = Arc::new(HostBuffer::new(vec![1f32; elements]));
    member.wait(member.submit_copy(buffer, from, tag(0))?)
}

#[test]
fn losing_the_holder_mid_copy_fails_the_receivers() {
    with_timeout(|| {
        let mut setups = ring_setups(3);
        let proxy = FaultProxy::start(
            setups[1].listener.local_addr(),
            &[LARGE_LEN],
            ProxyFault::Cut,
        );
        setups[0].next.address = proxy.address();
        let rings: Vec<TcpRing> = connect(&setups);
        let results = parallel_map(rings, |ring| copy(&ring, LARGE_LEN, &holders(&[0])));
        for rank in [1, 2] {
            let error = results[rank].as_ref().unwrap_err();
            assert!(
                matches!(error.failure(), Failure::PeerLost { .. }),
                "{error}"
            );
        }
    });
}

#[test]
fn abort_unblocks_a_stuck_copy() {
    with_timeout(|| {
        let mut setups = ring_setups(2);
        let proxy = FaultProxy::start(
            setups[1].listener.local_addr(),
            &[LARGE_LEN],
            ProxyFault::Stall,
        );
        setups[0].next.address = proxy.address();
        let rings = connect(&setups);
        let errors = std::thread::scope(|scope| {
            let waiting: Vec<_> = rings
                .iter()
                .map(|ring| scope.spawn(|| copy(ring, LARGE_LEN, &holders(&[0])).unwrap_err()))
                .collect();
            let _sockets = proxy.wait_for_fault();
            for ring in &rings {
                ring.check().unwrap();
                ring.abort_handle().abort("attempt 3.6 begins");
            }
            waiting
                .into_iter()
                .map(|thread| thread.join().unwrap())
                .collect::<Vec<_>>()
        });
        for (ring, error) in rings.iter().zip(errors) {
            assert_eq!(error.to_string(), "aborted: attempt 3.6 begins");
            assert!(ring.check().unwrap_err().is_same(&error));
        }
    });
}

#[test]
fn ranks_that_disagree_on_the_holders_break_the_group() {
    fn check<C: Collective>(members: &[C]) {
        let errors = parallel_map(members, |member| {
            let from = holders(&[member.rank().0]);
            copy(member, LARGE_LEN, &from).unwrap_err()
        });
        assert!(
            errors
                .iter()
                .any(|error| matches!(error.failure(), Failure::OutOfStep { .. })),
            "{errors:?}"
        );
    }
    with_timeout(|| {
        check(&InProcess::group(2));
        check(&connect(&ring_setups(2)));
    });
}

#[test]
fn copy_without_holders_is_rejected_and_the_group_stays_usable() {
    for member in InProcess::group(1) {
        let error = copy(&member, 3, &holders(&[])).unwrap_err();
        assert!(
            matches!(error.failure(), Failure::InvalidHolders { .. }),
            "{error}"
        );
        copy(&member, 3, &holders(&[0])).unwrap();
    }
}

#[test]
fn check_reports_a_broken_group_immediately() {
    with_timeout(|| {
        let mut members = InProcess::group(2);
        members[0].check().unwrap();
        drop(members.pop());
        assert!(members[0].check().is_err());
    });
}
