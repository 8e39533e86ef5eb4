//! Tests of links with TLS: what a proxy between two members can read and change, and that results
//! stay the same.

use std::sync::Arc;

use convoy_access::{Access, ClusterKey};
use convoy_collective::{
    Collective, CollectiveError, Holders, HostBuffer, OpTag, ReadyEvent, ReduceOp, RingListener,
    TcpRing,
};
use convoy_common::ids::Rank;
use convoy_common::order::mix;

use crate::fixture::{
    RankSetup, TIMEOUT, connect, loopback, parallel_map, ring_setups_with, with_timeout,
};
use crate::proxy::start_tap;

/// 400 kB: many records, and several calls to encrypt them.
const WEIGHTS: usize = 100_000;

type Outcome = Result<Vec<i32>, CollectiveError>;

/// A ring whose links are encrypted between ranks that `node_of` puts on different nodes.
pub(crate) fn setups(world: u32, node_of: impl Fn(u32) -> u32) -> Vec<RankSetup> {
    let access = Access::Keyed(ClusterKey::derive(b"the job's key"));
    let listener = || RingListener::bind_within(loopback().ip(), 0..=0, &access).unwrap();
    let mut setups = ring_setups_with(world, listener);
    for setup in &mut setups {
        let own_node = node_of(setup.identity.rank.0);
        let neighbours = [&mut setup.next, &mut setup.previous].into_iter();
        for peer in neighbours.chain(&mut setup.shortcuts) {
            peer.is_encrypted = node_of(peer.rank.0) != own_node;
        }
    }
    setups
}

fn weights(count: usize) -> Vec<i32> {
    Vec::from_iter((0..count as u64).map(|index| (mix(index) >> 40) as i32))
}

/// Rank 0 has the weights and the others zeros, so a sum and a copy both give all the weights.
fn spread(ring: &TcpRing, count: usize, is_copy: bool) -> Outcome {
    let own = match ring.rank() {
        Rank(0) => weights(count),
        Rank(_) => vec![0; count],
    };
    let (buffer, tag) = (Arc::new(HostBuffer::new(own)), OpTag::default());
    let ticket = match is_copy {
        true => ring.submit_copy(buffer.clone(), &Holders::new([Rank(0)]), tag),
        false => ring.submit(buffer.clone(), ReduceOp::Sum, tag, ReadyEvent::Immediate),
    };
    ring.wait(ticket?)?;
    Ok(buffer.values().to_vec())
}

/// Spreads the weights in a ring of two. Returns both outcomes, and what rank 0 sent.
fn through_tap(is_encrypted: bool, is_copy: bool, flip: Option<usize>) -> (Vec<Outcome>, Vec<u8>) {
    with_timeout(move || {
        let mut setups = setups(2, |rank| rank * u32::from(is_encrypted));
        let (address, capture) = start_tap(setups[0].next.address, flip);
        setups[0].next.address = address;
        let rings = connect(&setups);
        let outcomes = parallel_map(&rings, |ring| spread(ring, WEIGHTS, is_copy));
        drop(rings);
        (outcomes, capture.join().unwrap())
    })
}

#[test]
fn capture_of_a_link_holds_no_run_of_weights_unless_encryption_is_off() {
    let expected = weights(WEIGHTS);
    let runs = Vec::from_iter(expected.chunks(WEIGHTS / 10).map(|part| &part[..4]));
    for (is_encrypted, is_copy) in [(true, true), (true, false), (false, true), (false, false)] {
        let (outcomes, captured) = through_tap(is_encrypted, is_copy, None);
        assert!(outcomes.into_iter().all(|one| one.unwrap() == expected));
        assert!(captured.len() > 4 * WEIGHTS);
        let is_captured = |run: &&&[i32]| {
            let bytes: &[u8] = bytemuck::cast_slice(run);
            captured.windows(bytes.len()).any(|window| window == bytes)
        };
        let found = runs.iter().filter(is_captured).count();
        assert_eq!(found, if is_encrypted { 0 } else { runs.len() });
    }
}

#[test]
fn flipped_bit_breaks_an_encrypted_ring_and_changes_the_result_of_a_plain_one() {
    let expected = weights(WEIGHTS);
    // In the TLS handshake, in the first half of an all-reduce, and in its second.
    for offset in [170, 5_000, 300_000] {
        for is_copy in [false, true] {
            let (outcomes, _) = through_tap(true, is_copy, Some(offset));
            assert!(outcomes[1].is_err(), "{offset}");
            assert!(outcomes.iter().flatten().all(|result| *result == expected));
            let mut errors = outcomes.iter().filter_map(|one| one.as_ref().err());
            assert!(errors.any(|error| error.to_string().contains("changed in transit")));
        }
    }
    let (outcomes, _) = through_tap(false, false, Some(5_000));
    assert!(outcomes.into_iter().all(|one| one.unwrap() != expected));
}

#[test]
fn rings_and_shortcuts_with_tls_between_nodes_give_exact_results() {
    with_timeout(|| {
        for (world, ranks_per_node) in [(3, 1), (6, 1), (7, 2)] {
            let rings = connect(&setups(world, |rank| rank / ranks_per_node));
            // The largest exceeds the socket buffers.
            for count in [0, 1, 4_097, 70_001, 1_500_000] {
                let expected = weights(count);
                parallel_map(&rings, |ring| {
                    assert!(spread(ring, count, false).unwrap() == expected);
                    assert!(spread(ring, count, true).unwrap() == expected);
                });
            }
        }
    });
}

#[test]
fn member_that_expects_tls_exchanges_nothing_with_one_that_does_not() {
    with_timeout(|| {
        let mut setups = setups(2, |rank| rank);
        (setups[1].next.is_encrypted, setups[1].previous.is_encrypted) = (false, false);
        let outcomes = parallel_map(&setups, |setup| spread(&setup.connect(TIMEOUT)?, 8, false));
        assert!(outcomes.iter().all(Result::is_err));
    });
}

#[test]
fn abort_ends_the_wait_for_a_tls_handshake() {
    with_timeout(|| {
        let mut setups = setups(2, |rank| rank);
        // Rank 1 reads nothing until it has an operation, so rank 0 gets no answer.
        (setups[1].next.is_encrypted, setups[1].previous.is_encrypted) = (false, false);
        let rings = connect(&setups);
        setups[0].abort.abort("a test");
        let error = spread(&rings[0], 8, false).unwrap_err();
        assert!(error.to_string().contains("a test"), "{error}");
        // Joins the progress threads.
        drop(rings);
    });
}
