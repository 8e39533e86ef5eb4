//! Tests of all-reduces that are on their way around the ring at the same time.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Barrier};

use convoy_collective::{
    Collective, CollectiveError, Dtype, Elements, Failure, HostBuffer, OpTag, ReadyEvent, ReduceOp,
    SharedBuffer, TcpRing, Ticket,
};
use convoy_common::ids::Rank;
use convoy_common::order::mix;

use crate::encrypted;
use crate::fixture::{RankSetup, connect, parallel_map, ring_setups, with_timeout};
use crate::proxy::{FaultProxy, ProxyFault};

const WORLD: u32 = 5;
/// Too many for the shortcuts.
const ELEMENTS: usize = 6_001;

fn submit(
    ring: &TcpRing,
    buffer: Arc<dyn SharedBuffer>,
    bucket: u32,
) -> Result<Ticket, CollectiveError> {
    let tag = OpTag {
        bucket,
        ..OpTag::default()
    };
    ring.submit(buffer, ReduceOp::Sum, tag, ReadyEvent::Immediate)
}

fn ones(elements: usize) -> Arc<HostBuffer<i32>> {
    Arc::new(HostBuffer::new(vec![1; elements]))
}

/// Queues buckets of these lengths, and returns the first error.
fn reduce_together(ring: &TcpRing, lengths: &[usize]) -> Result<(), CollectiveError> {
    let buckets = (1..).zip(lengths);
    let tickets = buckets.map(|(bucket, length)| submit(ring, ones(*length), bucket));
    let mut tickets = Vec::from_iter(tickets).into_iter();
    tickets.try_for_each(|ticket| ring.wait(ticket?))
}

/// Notes when the ring first uses it.
struct WatchedBuffer(Arc<HostBuffer<i32>>, AtomicBool);

impl SharedBuffer for WatchedBuffer {
    fn dtype(&self) -> Dtype {
        self.0.dtype()
    }

    fn len(&self) -> usize {
        self.0.len()
    }

    fn with_elements(&self, visit: &mut dyn FnMut(Elements<'_>)) {
        self.1.store(true, Ordering::Relaxed);
        self.0.with_elements(visit);
    }
}

#[test]
fn later_buckets_travel_while_the_first_is_held_up() {
    with_timeout(|| {
        let (rings, barrier) = (connect(&ring_setups(WORLD)), Barrier::new(WORLD as usize));
        parallel_map(&rings, |ring| {
            let is_late = ring.rank() == Rank(WORLD - 1);
            if is_late {
                barrier.wait();
            }
            let last = Arc::new(WatchedBuffer(ones(ELEMENTS), AtomicBool::new(false)));
            let _first = submit(ring, ones(ELEMENTS), 1).unwrap();
            let ticket = submit(ring, last.clone(), 2).unwrap();
            if !is_late {
                while !last.1.load(Ordering::Relaxed) {
                    std::thread::yield_now();
                }
                barrier.wait();
            }
            ring.wait(ticket).unwrap();
            assert!(**last.0.values() == [WORLD.cast_signed(); ELEMENTS]);
        });
    });
}

#[test]
fn float_sums_have_the_same_bits_however_many_buckets_each_rank_queues() {
    // One takes the shortcuts, and one has two pieces with different segments.
    const LENGTHS: [usize; 8] = [ELEMENTS, 70_003, 2_200_001, ELEMENTS, 10, 9_000, 0, 7_000];
    let sums = |setups: Vec<RankSetup>, queued: fn(Rank) -> usize| {
        parallel_map(connect(&setups), |ring| {
            let value =
                |index| f32::from(mix(index ^ (u64::from(ring.rank().0) << 32)) as u16) / 7.0;
            let period = Vec::from_iter((0..1_009).map(value));
            let buffers = LENGTHS.map(|length| {
                let mut values = period.repeat(length.div_ceil(period.len()));
                values.truncate(length);
                Arc::new(HostBuffer::new(values))
            });
            let mut buckets = 1..;
            for group in buffers.chunks(queued(ring.rank())) {
                let numbered = group.iter().zip(&mut buckets);
                let tickets =
                    numbered.map(|(buffer, bucket)| submit(&ring, buffer.clone(), bucket));
                ring.wait(tickets.map(Result::unwrap).reduce(|_, last| last).unwrap())
                    .unwrap();
            }
            buffers.map(|buffer| bytemuck::cast_slice::<f32, u8>(&buffer.values()).to_vec())
        })
    };
    with_timeout(move || {
        let alone = sums(ring_setups(WORLD), |_| 1);
        assert!(alone.iter().all(|sum| *sum == alone[0]));
        let (all, some) = (
            |_| LENGTHS.len(),
            |rank: Rank| [8, 1, 3, 8, 2][rank.0 as usize],
        );
        assert!(sums(ring_setups(WORLD), all) == alone);
        assert!(sums(ring_setups(WORLD), some) == alone);
        // Credits then travel backwards through TLS, on all links or on some.
        assert!(sums(encrypted::setups(WORLD, |rank| rank), all) == alone);
        assert!(sums(encrypted::setups(WORLD, |rank| rank / 2), some) == alone);
    });
}

#[test]
fn buffer_that_is_queued_twice_is_summed_twice() {
    with_timeout(|| {
        parallel_map(connect(&ring_setups(WORLD)), |ring| {
            let buffer = ones(ELEMENTS);
            let _first = submit(&ring, buffer.clone(), 1).unwrap();
            ring.wait(submit(&ring, buffer.clone(), 2).unwrap())
                .unwrap();
            assert!(**buffer.values() == [(WORLD * WORLD).cast_signed(); ELEMENTS]);
        });
    });
}

#[test]
fn member_may_leave_as_soon_as_it_has_all_buckets() {
    with_timeout(|| {
        for _ in 0..20 {
            let rings = connect(&ring_setups(WORLD));
            parallel_map(rings, |ring| {
                reduce_together(&ring, &[ELEMENTS; 4]).unwrap()
            });
        }
    });
}

#[test]
fn mismatch_in_a_later_bucket_is_found_on_any_route() {
    with_timeout(|| {
        for odd_length in [ELEMENTS + 1, 10, 0] {
            let errors = parallel_map(&connect(&ring_setups(WORLD)), |ring| {
                let second = if ring.rank() == Rank(2) {
                    odd_length
                } else {
                    ELEMENTS
                };
                reduce_together(ring, &[ELEMENTS, second, ELEMENTS]).unwrap_err()
            });
            let mut failures = errors.iter().map(CollectiveError::failure);
            assert!(
                failures.any(|failure| matches!(failure, Failure::OutOfStep { .. })),
                "{errors:?}"
            );
        }
    });
}

#[test]
fn cut_link_fails_all_members_and_frees_their_buffers() {
    with_timeout(|| {
        for bytes in [100, 1_001, 30_000] {
            let mut setups = ring_setups(WORLD);
            let proxy = FaultProxy::start(setups[1].next.address, &[bytes], ProxyFault::Cut);
            setups[1].next.address = proxy.address();
            parallel_map(&connect(&setups), |ring| {
                let buffers = [(); 3].map(|()| ones(10 * ELEMENTS));
                let tickets = (1..)
                    .zip(&buffers)
                    .map(|(bucket, buffer)| submit(ring, buffer.clone(), bucket));
                for ticket in Vec::from_iter(tickets) {
                    ticket.and_then(|ticket| ring.wait(ticket)).unwrap_err();
                }
                assert!(buffers.iter().all(|buffer| Arc::strong_count(buffer) == 1));
            });
        }
    });
}
