//! Tests of ring failures: after a lost peer, an abort or a mismatch, every wait returns with the
//! cause.

use std::io::Read;
use std::net::TcpListener;
use std::sync::Arc;
use std::thread;

use convoy_collective::{
    AbortHandle, Collective, CollectiveError, Failure, HostBuffer, InProcess, OpTag, Peers,
    ReadyEvent, ReduceOp, SharedBuffer, TcpRing, Ticket,
};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use crate::fixture::{TIMEOUT, connect, listener, parallel_map, peer, ring_setups, with_timeout};
use crate::proxy::{FaultProxy, ProxyFault};

/// Exceeds the socket buffers, so that no rank can finish sending on its own.
const LARGE_LEN: usize = 4 << 20;

fn tag(step: u64) -> OpTag {
    OpTag {
        generation: 1,
        step,
        phase: 0,
        bucket: 0,
    }
}

fn submit(
    collective: &dyn Collective,
    elements: usize,
    step: u64,
) -> Result<Ticket, CollectiveError> {
    let buffer = Arc::new(HostBuffer::new(vec![1f32; elements]));
    collective.submit(buffer, ReduceOp::Sum, tag(step), ReadyEvent::Immediate)
}

fn reduce(collective: &dyn Collective, elements: usize, step: u64) -> Result<(), CollectiveError> {
    collective.wait(submit(collective, elements, step)?)
}

/// A ring whose connection from rank 0 to rank 1 fails after `bytes`, which must be enough for the
/// handshake.
fn ring_with_proxy(world: u32, bytes: usize, fault: ProxyFault) -> (Vec<TcpRing>, FaultProxy) {
    let mut setups = ring_setups(world);
    let proxy = FaultProxy::start(setups[1].listener.local_addr(), &[bytes], fault);
    setups[0].next.address = proxy.address();
    (connect(&setups), proxy)
}

#[test]
fn a_peer_that_leaves_between_operations_breaks_the_ring_at_once() {
    with_timeout(|| {
        let mut rings = connect(&ring_setups(3));
        parallel_map(&rings, |ring| reduce(ring, 10, 0).unwrap());
        drop(rings.remove(1));
        for ring in &rings {
            let error = reduce(ring, LARGE_LEN, 1).unwrap_err();
            assert!(
                matches!(error.failure(), Failure::PeerLost { .. }),
                "{error}"
            );
        }
    });
}

#[test]
fn first_error_names_rank_and_address_and_is_sticky() {
    with_timeout(|| {
        let setups = ring_setups(2);
        let address = setups[1].listener.local_addr();
        let mut rings = connect(&setups);
        drop(rings.remove(1));
        let first = reduce(&rings[0], LARGE_LEN, 0).unwrap_err();
        assert!(
            first
                .to_string()
                .starts_with(&format!("lost rank 1 at {address} ")),
            "{first}"
        );
        rings[0].abort_handle().abort("too late to matter");
        let second = reduce(&rings[0], 1, 1).unwrap_err();
        assert!(first.is_same(&second), "{first} / {second}");
    });
}

#[test]
fn a_peer_that_dies_in_an_operation_breaks_it_everywhere() {
    with_timeout(|| {
        let (rings, _proxy) = ring_with_proxy(4, LARGE_LEN, ProxyFault::Cut);
        let errors = parallel_map(rings, |ring| reduce(&ring, LARGE_LEN, 0).unwrap_err());
        for error in &errors {
            assert!(
                matches!(error.failure(), Failure::PeerLost { .. }),
                "{error}"
            );
        }
        // The first rank to notice blames its peer across the proxy; the others may blame ranks
        // that left in reaction.
        let blamed = |rank: usize, other: u32| {
            let error = errors[rank].to_string();
            error.starts_with(&format!("lost rank {other} at 127.0.0.1"))
                && error.contains("in operation 0 (generation 1 ")
        };
        assert!(blamed(0, 1) || blamed(1, 0), "{errors:?}");
    });
}

#[test]
fn abort_unblocks_a_stuck_operation_and_releases_the_buffers() {
    with_timeout(|| {
        let (rings, proxy) = ring_with_proxy(2, LARGE_LEN, ProxyFault::Stall);
        let buffers: Vec<_> = (0..3)
            .map(|_| Arc::new(HostBuffer::new(vec![1f32; LARGE_LEN])))
            .collect();
        let submit = |(step, buffer): (usize, &Arc<HostBuffer<f32>>)| {
            let shared: Arc<dyn SharedBuffer> = Arc::clone(buffer) as _;
            rings[0]
                .submit(
                    shared,
                    ReduceOp::Sum,
                    tag(step as u64),
                    ReadyEvent::Immediate,
                )
                .unwrap()
        };
        let tickets: Vec<_> = buffers.iter().enumerate().map(submit).collect();
        let abort = rings[0].abort_handle();
        let errors = thread::scope(|scope| {
            scope.spawn(|| reduce(&rings[1], LARGE_LEN, 0).unwrap_err());
            let waiting = scope.spawn(|| {
                tickets
                    .into_iter()
                    .map(|ticket| rings[0].wait(ticket).unwrap_err())
                    .collect()
            });
            let _sockets = proxy.wait_for_fault();
            abort.abort("stop for attempt 3.6");
            abort.abort("another reason");
            let errors: Vec<CollectiveError> = waiting.join().unwrap();
            errors
        });
        assert!(errors.iter().all(|error| error.is_same(&errors[0])));
        assert_eq!(errors[0].to_string(), "aborted: stop for attempt 3.6");
        assert!(reduce(&rings[0], 1, 9).unwrap_err().is_same(&errors[0]));
        assert!(
            buffers
                .into_iter()
                .all(|buffer| Arc::into_inner(buffer).is_some())
        );
    });
}

#[test]
fn abort_interrupts_a_connect_in_progress() {
    with_timeout(|| {
        let mut setups = ring_setups(2);
        // A next rank that reads the hello and never responds.
        let silent = TcpListener::bind(crate::fixture::loopback()).unwrap();
        setups[0].next.address = silent.local_addr().unwrap();
        let abort = setups[0].abort.clone();
        let connecting = thread::spawn(move || setups[0].connect(TIMEOUT * 10).unwrap_err());
        let (mut stream, _) = silent.accept().unwrap();
        stream.read_exact(&mut [0; 14]).unwrap();
        abort.abort("stop for attempt 3.6");
        let error = connecting.join().unwrap();
        assert_eq!(error.to_string(), "aborted: stop for attempt 3.6");
    });
}

#[test]
fn connect_fails_if_already_aborted() {
    let setup = &ring_setups(2)[0];
    setup.abort.abort("stop for attempt 3.6");
    assert!(matches!(
        setup.connect(TIMEOUT).unwrap_err().failure(),
        Failure::Aborted { .. }
    ));
}

#[test]
fn step_mismatch_breaks_the_ring_and_names_both_steps() {
    with_timeout(|| {
        let rings = connect(&ring_setups(2));
        let errors = parallel_map(&rings, |ring| {
            reduce(ring, LARGE_LEN, u64::from(ring.rank().0) + 40)
                .unwrap_err()
                .to_string()
        });
        let (rank0_op, rank1_op) = (
            "step 40 phase 0 bucket 0: sum of 4194304 f32",
            "step 41 phase 0 bucket 0: sum of 4194304 f32",
        );
        let names_both = |error: &&String| {
            error.contains("out of sync") && error.contains(rank0_op) && error.contains(rank1_op)
        };
        assert!(errors.iter().find(names_both).is_some(), "{errors:?}");
    });
}

#[test]
fn length_mismatch_breaks_the_ring_and_names_both_lengths() {
    with_timeout(|| {
        let rings = connect(&ring_setups(2));
        let errors = parallel_map(&rings, |ring| {
            reduce(ring, 10 + ring.rank().0 as usize, 0)
                .unwrap_err()
                .to_string()
        });
        let names_both =
            |error: &&String| error.contains("sum of 10 f32") && error.contains("sum of 11 f32");
        assert!(errors.iter().find(names_both).is_some(), "{errors:?}");
    });
}

#[test]
fn dropping_a_ring_releases_the_buffers_in_flight() {
    with_timeout(|| {
        let rings = connect(&ring_setups(2));
        let buffer = Arc::new(HostBuffer::new(vec![1f32; LARGE_LEN]));
        let ticket = rings[0]
            .submit(buffer.clone(), ReduceOp::Sum, tag(0), ReadyEvent::Immediate)
            .unwrap();
        drop(rings);
        drop(ticket);
        assert!(Arc::into_inner(buffer).is_some());
    });
}

#[test]
fn completed_operation_still_succeeds_after_an_abort() {
    with_timeout(|| {
        let rings = connect(&ring_setups(2));
        let tickets = parallel_map(&rings, |ring| {
            let first = submit(ring, 1_000, 0).unwrap();
            reduce(ring, 1_000, 1).unwrap();
            first
        });
        rings[0].abort_handle().abort("done");
        for (ring, ticket) in rings.iter().zip(tickets) {
            ring.wait(ticket).unwrap();
        }
    });
}

#[test]
fn a_rank_may_leave_as_soon_as_its_last_operation_is_complete() {
    with_timeout(|| {
        for round in 0..50 {
            let rings = connect(&ring_setups(3));
            let results = parallel_map(rings, |ring| reduce(&ring, 1 + 4_000 * round, 0));
            assert!(results.iter().all(Result::is_ok), "{results:?}");
        }
    });
}

#[test]
fn full_queue_rejects_an_operation_without_breaking_the_ring() {
    with_timeout(|| {
        let rings = connect(&ring_setups(2));
        let tickets: Vec<_> = (0..4_096)
            .map(|step| submit(&rings[0], 1, step).unwrap())
            .collect();
        let error = submit(&rings[0], 1, 4_096).unwrap_err();
        assert_eq!(
            error.to_string(),
            "too many collective operations are in flight (limit: 4096)"
        );
        for step in 0..4_096 {
            reduce(&rings[1], 1, step).unwrap();
        }
        tickets
            .into_iter()
            .for_each(|ticket| rings[0].wait(ticket).unwrap());
    });
}

#[test]
fn a_ring_of_one_needs_no_neighbours_and_can_be_aborted() {
    let setup = &ring_setups(1)[0];
    let ring = setup.connect(TIMEOUT).unwrap();
    reduce(&ring, 100, 0).unwrap();
    setup.abort.abort("stop");
    assert_eq!(
        reduce(&ring, 100, 1).unwrap_err().to_string(),
        "aborted: stop"
    );
}

#[test]
fn abort_or_drop_breaks_an_in_process_group() {
    with_timeout(|| {
        let mut group = InProcess::group(3);
        let ticket = submit(&group[0], 10, 0).unwrap();
        let abort = group[1].abort_handle();
        thread::scope(|scope| {
            let waiting = scope.spawn(|| group[0].wait(ticket).unwrap_err());
            abort.abort("stop");
            assert!(waiting.join().unwrap().to_string().contains("lost rank 1"));
        });
        assert_eq!(
            reduce(&group[1], 10, 0).unwrap_err().to_string(),
            "aborted: stop"
        );

        group = InProcess::group(2);
        drop(group.remove(1));
        assert!(
            reduce(&group[0], 10, 0)
                .unwrap_err()
                .to_string()
                .contains("lost rank 1")
        );
    });
}

#[test]
fn in_process_step_mismatch_names_both_steps() {
    let group = InProcess::group(2);
    let _ticket = submit(&group[0], 10, 40).unwrap();
    let error = submit(&group[1], 10, 41).unwrap_err().to_string();
    assert!(
        error.contains("step 40") && error.contains("step 41"),
        "{error}"
    );
}

#[test]
fn connect_timeout_names_the_missing_neighbours() {
    let listener = listener();
    let unused_address = { crate::fixture::listener().local_addr() };
    let me = crate::fixture::identity(0, 2);
    let timeout = std::time::Duration::from_millis(50);
    let abort = AbortHandle::new();
    let error = TcpRing::connect(
        &listener,
        me,
        &Peers {
            next: peer(1, unused_address),
            previous: peer(1, unused_address),
            shortcuts: Vec::new(),
        },
        timeout,
        abort,
    )
    .unwrap_err()
    .to_string();
    assert!(
        error.contains(&format!(
            "next rank 1 at {unused_address} is unreachable (Connection refused"
        )),
        "{error}"
    );
    assert!(error.contains("previous rank 1"), "{error}");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 40, failure_persistence: None, rng_seed: RngSeed::Fixed(2), ..ProptestConfig::default() })]

    #[test]
    fn all_waits_fail_wherever_a_connection_breaks(world in 2u32..5, bytes in prop_oneof![120usize..600, 120usize..300_000]) {
        with_timeout(move || {
            let (rings, _proxy) = ring_with_proxy(world, bytes, ProxyFault::Cut);
            let results = parallel_map(rings, |ring| {
                (0..100).map(|step| reduce(&ring, 10_000, step)).find_map(Result::err)
            });
            assert!(results.iter().all(Option::is_some));
        });
    }
}
