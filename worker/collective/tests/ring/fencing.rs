//! Tests of the ring handshake: only the expected neighbour is admitted, and other peers don't keep
//! it from connecting.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use convoy_collective::{
    AbortHandle, CollectiveError, Failure, Identity, Peer, Peers, RingListener, TcpRing, verify,
};
use convoy_common::ids::{Incarnation, JobId};

use crate::fixture::{
    RankSetup, TIMEOUT, attempt, connect, identity, listener, parallel_map, ring_setups,
    with_timeout,
};
use crate::proxy::{FaultProxy, ProxyFault};

/// A copy of `original` with its identity or next peer altered by `change`.
fn impostor(original: &RankSetup, change: impl FnOnce(&mut Identity, &mut Peer)) -> RankSetup {
    let (mut identity, mut next) = (original.identity.clone(), original.next);
    change(&mut identity, &mut next);
    RankSetup {
        listener: listener(),
        identity,
        next,
        previous: original.previous,
        shortcuts: original.shortcuts.clone(),
        abort: AbortHandle::new(),
    }
}

/// Connects an impostor to rank 0 and returns its error. Also checks that the real rank 1 can still
/// connect.
fn rejection_for(change: impl FnOnce(&mut Identity, &mut Peer) + Send + 'static) -> String {
    with_timeout(move || {
        let setups = ring_setups(2);
        let impostor = impostor(&setups[1], change);
        thread::scope(|scope| {
            let waiting = scope.spawn(|| setups[0].connect(TIMEOUT));
            let error = impostor.connect(TIMEOUT).unwrap_err();
            assert!(
                matches!(error.failure(), Failure::Refused { .. }),
                "{error}"
            );
            let genuine = setups[1].connect(TIMEOUT).unwrap();
            let rings = [waiting.join().unwrap().unwrap(), genuine];
            parallel_map(&rings, |ring| verify(ring, 1).unwrap());
            error.to_string()
        })
    })
}

#[test]
fn older_attempt_is_rejected() {
    let error = rejection_for(|me, _| me.attempt = attempt(4));
    assert!(error.contains("rank 0 at 127.0.0.1"), "{error}");
    assert!(error.contains("got attempt 3.4, expected 3.5"), "{error}");
}

#[test]
fn another_job_is_rejected() {
    let error = rejection_for(|me, _| me.job = JobId::try_from("cifar-7".to_owned()).unwrap());
    assert!(
        error.contains("got job cifar-7, expected fashion-1"),
        "{error}"
    );
}

#[test]
fn stale_sender_incarnation_is_rejected() {
    let error = rejection_for(|me, _| me.incarnation = Incarnation(7));
    assert!(error.contains("got incarnation 7, expected 101"), "{error}");
}

#[test]
fn stale_target_incarnation_is_rejected() {
    let error = rejection_for(|_, next| next.incarnation = Incarnation(8));
    assert!(
        error.contains("got a connection to incarnation 8, expected 100"),
        "{error}"
    );
}

#[test]
fn different_world_size_is_rejected() {
    // Rank 1 of 3 expects the same previous rank, but its next one is rank 2.
    let error = rejection_for(|me, next| {
        me.world = 3;
        next.rank = convoy_common::ids::Rank(2);
    });
    assert!(error.contains("got world 3, expected 2"), "{error}");
    assert!(
        error.contains("got a connection to rank 2, expected 0"),
        "{error}"
    );
}

#[test]
fn connect_timeout_names_the_last_rejected_peer() {
    with_timeout(|| {
        let setups = ring_setups(2);
        let impostor = impostor(&setups[1], |me, _| me.attempt = attempt(4));
        thread::scope(|scope| {
            scope.spawn(|| impostor.connect(TIMEOUT).unwrap_err());
            let error = setups[0].connect(Duration::from_secs(1)).unwrap_err();
            assert!(
                matches!(error.failure(), Failure::NotConnected { .. }),
                "{error}"
            );
            assert!(error.to_string().contains("previous rank 1"), "{error}");
            assert!(
                error.to_string().contains("got attempt 3.4, expected 3.5"),
                "{error}"
            );
        });
    });
}

#[test]
fn neighbour_in_an_older_attempt_is_retried_until_it_catches_up() {
    with_timeout(|| {
        let mut setups = ring_setups(2);
        setups[1].identity.attempt = attempt(6);
        let mut behind = setups.remove(0);
        let ahead = setups.remove(0);
        thread::scope(|scope| {
            let ahead = scope.spawn(|| ahead.connect(TIMEOUT));
            // This rank is rejected while it is in the old attempt, then moves to the new one.
            let error = behind.connect(TIMEOUT).unwrap_err();
            assert!(
                error.to_string().contains("got attempt 3.5, expected 3.6"),
                "{error}"
            );
            behind.identity.attempt = attempt(6);
            let rings = [
                behind.connect(TIMEOUT).unwrap(),
                ahead.join().unwrap().unwrap(),
            ];
            parallel_map(&rings, |ring| verify(ring, 1).unwrap());
        });
    });
}

#[test]
fn invalid_clients_do_not_block_the_real_neighbour() {
    with_timeout(|| {
        let setups = ring_setups(2);
        let address = setups[0].listener.local_addr();
        let mut clients: Vec<_> = (0..40)
            .map(|_| TcpStream::connect(address).unwrap())
            .collect();
        for (number, client) in clients.iter_mut().enumerate() {
            match number % 4 {
                0 => client.write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap(),
                1 => client
                    .write_all(b"CNVYRING\x03\x00\x01\x00\xff\xff")
                    .unwrap(),
                2 => client
                    .write_all(b"CNVYRING\x03\x00\x01\x00\x02\x00no")
                    .unwrap(),
                _ => client
                    .write_all(b"CNVYRING\x09\x00\x01\x00\x02\x00no")
                    .unwrap(),
            }
        }
        let rings = connect(&setups);
        parallel_map(&rings, |ring| verify(ring, 1).unwrap());
        let mut response = Vec::new();
        clients[3].read_to_end(&mut response).unwrap();
        let response = String::from_utf8_lossy(&response);
        assert!(
            response.contains("got ring protocol version 9, expected 3"),
            "{response}"
        );
    });
}

#[test]
fn interrupted_handshake_is_retried() {
    with_timeout(|| {
        for bytes in [0, 1, 20, 60] {
            let mut setups = ring_setups(2);
            let proxy = FaultProxy::start(
                setups[1].listener.local_addr(),
                &[bytes, usize::MAX],
                ProxyFault::Cut,
            );
            setups[0].next.address = proxy.address();
            let rings = connect(&setups);
            parallel_map(&rings, |ring| verify(ring, 1).unwrap());
        }
    });
}

#[test]
fn listener_is_reused_across_attempts() {
    let mut setups = ring_setups(3);
    for counter in 1..6 {
        setups
            .iter_mut()
            .for_each(|setup| setup.identity.attempt = attempt(counter));
        let rings = connect(&setups);
        parallel_map(&rings, |ring| verify(ring, counter).unwrap());
    }
}

#[test]
fn peers_may_come_up_at_different_times() {
    with_timeout(|| {
        let mut setups = ring_setups(3);
        // The last rank is not listening yet when the others start.
        let address = setups[2].listener.local_addr();
        let late = setups.remove(2);
        let RankSetup {
            listener,
            identity,
            next,
            previous,
            shortcuts,
            abort,
        } = late;
        drop(listener);
        thread::scope(|scope| {
            let early: Vec<_> = setups
                .iter()
                .map(|setup| scope.spawn(|| setup.connect(TIMEOUT)))
                .collect();
            let listener = RingListener::bind(address).unwrap();
            let ring = RankSetup {
                listener,
                identity,
                next,
                previous,
                shortcuts,
                abort,
            }
            .connect(TIMEOUT)
            .unwrap();
            let early = early
                .into_iter()
                .map(|thread| thread.join().unwrap().unwrap());
            let rings: Vec<_> = early.chain([ring]).collect();
            parallel_map(&rings, |ring| verify(ring, 1).unwrap());
        });
    });
}

#[test]
fn inconsistent_ranks_are_rejected_before_connecting() {
    let connect = |rank, world, neighbours: (usize, usize)| -> CollectiveError {
        let setups = ring_setups(3);
        let (next, previous) = (setups[neighbours.0].next, setups[neighbours.1].next);
        let me = identity(rank, world);
        TcpRing::connect(
            &setups[0].listener,
            me,
            &Peers {
                next,
                previous,
                shortcuts: Vec::new(),
            },
            TIMEOUT,
            AbortHandle::new(),
        )
        .unwrap_err()
    };
    let error = connect(3, 3, (0, 1)).to_string();
    assert!(
        error.contains("rank 3 is out of range for a world size of 3"),
        "{error}"
    );
    let error = connect(0, 3, (1, 0)).to_string();
    assert!(
        error.contains("rank 0 of 3 must have the neighbours 1 and 2 (got 2 and 1)"),
        "{error}"
    );
}
