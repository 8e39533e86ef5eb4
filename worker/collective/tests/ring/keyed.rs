//! Tests of mutual authentication with the cluster key in the ring handshake, and of where a
//! listener may bind.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::ops::RangeInclusive;
use std::thread;
use std::time::Duration;

use convoy_access::{Access, ClusterKey};
use convoy_collective::{AbortHandle, CollectiveError, Failure, RingListener, verify};

use crate::fixture::{
    RankSetup, TIMEOUT, attempt, connect, loopback, parallel_map, ring_setups_with, with_timeout,
};

/// Header of a handshake frame: magic, version, kind, a zero, length.
const HEADER_BYTES: usize = 14;
const CHALLENGE: u8 = 4;
const PROOF: u8 = 5;

fn keyed(first: u8) -> Access {
    let secret: [u8; 32] = std::array::from_fn(|at| first.wrapping_add(at as u8));
    Access::Keyed(ClusterKey::new(&secret).unwrap())
}

fn listener(access: &Access) -> RingListener {
    RingListener::bind_within(loopback().ip(), 0..=0, access).unwrap()
}

/// Rank 1 of a ring of two, with another key or none.
fn impostor(original: &RankSetup, access: &Access) -> RankSetup {
    RankSetup {
        listener: listener(access),
        identity: original.identity.clone(),
        next: original.next,
        previous: original.previous,
        shortcuts: original.shortcuts.clone(),
        abort: AbortHandle::new(),
    }
}

/// Connects a rank 1 with different credentials to rank 0 and returns its error. Also checks that
/// the real rank 1 can still connect.
fn rejection_for(ring_access: &Access, impostor_access: &Access) -> String {
    let (ring_access, impostor_access) = (ring_access.clone(), impostor_access.clone());
    with_timeout(move || {
        let setups = ring_setups_with(2, || listener(&ring_access));
        let impostor = impostor(&setups[1], &impostor_access);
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
fn members_with_the_same_key_form_successive_rings() {
    let access = keyed(1);
    let mut setups = ring_setups_with(3, || listener(&access));
    for counter in 1..4 {
        setups
            .iter_mut()
            .for_each(|setup| setup.identity.attempt = attempt(counter));
        let rings = connect(&setups);
        parallel_map(&rings, |ring| verify(ring, counter).unwrap());
    }
}

#[test]
fn dialer_detects_a_different_key() {
    let error = rejection_for(&keyed(1), &keyed(2));
    assert!(
        error.contains("its cluster key differs from this worker's"),
        "{error}"
    );
}

#[test]
fn member_without_the_key_is_rejected_with_a_hint() {
    let error = rejection_for(&keyed(1), &Access::Loopback);
    assert!(
        error.contains("the connecting worker has no cluster key, but one is required")
            && error.contains("--cluster-key FILE"),
        "{error}"
    );
}

#[test]
fn member_with_a_key_does_not_join_a_ring_without_one() {
    let error = rejection_for(&Access::Loopback, &keyed(1));
    assert!(
        error.contains(
            "the connecting worker uses a cluster key, but the listening worker has none"
        ),
        "{error}"
    );
}

#[test]
fn mismatch_is_explained_after_authentication() {
    with_timeout(|| {
        let access = keyed(1);
        let setups = ring_setups_with(2, || listener(&access));
        let mut stale = impostor(&setups[1], &access);
        stale.identity.attempt = attempt(4);
        thread::scope(|scope| {
            scope.spawn(|| setups[0].connect(Duration::from_secs(1)).unwrap_err());
            let error = stale.connect(TIMEOUT).unwrap_err();
            assert!(
                error.to_string().contains("got attempt 3.4, expected 3.5"),
                "{error}"
            );
        });
    });
}

/// Starts a fake next rank that replies to each hello with `respond(hello)`.
fn fake_rank(respond: impl Fn(&[u8]) -> Vec<u8> + Send + 'static) -> SocketAddr {
    let listener = TcpListener::bind(loopback()).unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        while let Ok((mut stream, _)) = listener.accept() {
            let Some(hello) = read_frame(&mut stream) else {
                return;
            };
            let _ = stream.write_all(&respond(&hello));
            // Keep the connection open until the peer closes it.
            let _ = stream.read_to_end(&mut Vec::new());
        }
    });
    address
}

fn read_frame(stream: &mut TcpStream) -> Option<Vec<u8>> {
    let mut frame = vec![0; HEADER_BYTES];
    stream.read_exact(&mut frame).ok()?;
    let body = usize::from(u16::from_le_bytes([frame[12], frame[13]]));
    frame.resize(HEADER_BYTES + body, 0);
    stream.read_exact(&mut frame[HEADER_BYTES..]).ok()?;
    Some(frame)
}

fn frame(kind: u8, body: &[u8]) -> Vec<u8> {
    let mut frame = b"CNVYRING\x03\x00".to_vec();
    frame.extend([kind, 0]);
    frame.extend(u16::try_from(body.len()).unwrap().to_le_bytes());
    frame.extend(body);
    frame
}

fn connect_to_fake_rank(respond: impl Fn(&[u8]) -> Vec<u8> + Send + 'static) -> CollectiveError {
    with_timeout(move || {
        let access = keyed(1);
        let mut setup = ring_setups_with(2, || listener(&access)).remove(1);
        setup.next.address = fake_rank(respond);
        setup.connect(TIMEOUT).unwrap_err()
    })
}

#[test]
fn next_rank_without_a_valid_proof_is_rejected() {
    let error = connect_to_fake_rank(|_| frame(2, &[]));
    assert!(
        error
            .to_string()
            .contains("failed to authenticate with the cluster key"),
        "{error}"
    );
    let error = connect_to_fake_rank(|_| frame(CHALLENGE, &[9; 64]));
    assert!(
        error.to_string().contains("its cluster key differs"),
        "{error}"
    );
}

#[test]
fn proof_relayed_from_another_handshake_is_rejected() {
    // The fake rank obtains a proof from a member of another ring with the same key. That proof
    // covers a different hello, so the victim must reject it.
    let error = with_timeout(|| {
        let access = keyed(1);
        let honest = ring_setups_with(2, || listener(&access));
        let target = honest[0].listener.local_addr();
        let mut victim = ring_setups_with(2, || listener(&access)).remove(1);
        victim.next.address = fake_rank(move |hello| {
            let mut upstream = TcpStream::connect(target).unwrap();
            let mut altered_hello = hello.to_vec();
            // Change the attempt by flipping one bit of its counter.
            altered_hello[HEADER_BYTES + 8] ^= 1;
            upstream.write_all(&altered_hello).unwrap();
            read_frame(&mut upstream).unwrap()
        });
        thread::scope(|scope| {
            scope.spawn(|| honest[0].connect(Duration::from_secs(2)).unwrap_err());
            victim.connect(TIMEOUT).unwrap_err()
        })
    });
    assert!(
        error.to_string().contains("its cluster key differs"),
        "{error}"
    );
}

/// Runs `client` on a raw connection to rank 0 and returns its result as text. Also checks that the
/// real rank 1 can still connect.
fn run_client(client: impl Fn(&mut TcpStream) -> Vec<u8> + Send + 'static) -> String {
    with_timeout(move || {
        let access = keyed(1);
        let setups = ring_setups_with(2, || listener(&access));
        let address = setups[0].listener.local_addr();
        thread::scope(|scope| {
            let waiting = scope.spawn(|| setups[0].connect(TIMEOUT));
            let response = client(&mut TcpStream::connect(address).unwrap());
            let genuine = setups[1].connect(TIMEOUT).unwrap();
            let rings = [waiting.join().unwrap().unwrap(), genuine];
            parallel_map(&rings, |ring| verify(ring, 1).unwrap());
            String::from_utf8_lossy(&response).into_owned()
        })
    })
}

/// Captures the hello and proof frames of a successful handshake from rank 1 to rank 0.
fn record_handshake() -> (Vec<u8>, Vec<u8>) {
    with_timeout(|| {
        let access = keyed(1);
        let mut setups = ring_setups_with(2, || listener(&access));
        let target = setups[0].listener.local_addr();
        let tap = TcpListener::bind(loopback()).unwrap();
        setups[1].next.address = tap.local_addr().unwrap();
        let (send, record) = std::sync::mpsc::channel();
        thread::spawn(move || {
            let (mut from, _) = tap.accept().unwrap();
            let mut to = TcpStream::connect(target).unwrap();
            let hello = read_frame(&mut from).unwrap();
            to.write_all(&hello).unwrap();
            from.write_all(&read_frame(&mut to).unwrap()).unwrap();
            let proof = read_frame(&mut from).unwrap();
            to.write_all(&proof).unwrap();
            send.send((hello, proof)).unwrap();
            let mut back = (to.try_clone().unwrap(), from.try_clone().unwrap());
            thread::spawn(move || std::io::copy(&mut back.0, &mut back.1));
            let _ = std::io::copy(&mut from, &mut to);
        });
        let rings = connect(&setups);
        parallel_map(&rings, |ring| verify(ring, 1).unwrap());
        record.recv().unwrap()
    })
}

#[test]
fn replayed_handshake_is_rejected() {
    let (hello, proof) = record_handshake();
    assert_eq!(proof[10], PROOF);
    let response = run_client(move |stream| {
        stream.write_all(&hello).unwrap();
        assert_eq!(read_frame(stream).unwrap()[10], CHALLENGE);
        stream.write_all(&proof).unwrap();
        read_frame(stream).unwrap()
    });
    assert!(
        response.contains("the two workers have different cluster keys"),
        "{response}"
    );
}

#[test]
fn reflected_listener_proof_is_rejected() {
    let (hello, _) = record_handshake();
    let response = run_client(move |stream| {
        stream.write_all(&hello).unwrap();
        let challenge = read_frame(stream).unwrap();
        let listener_proof = &challenge[HEADER_BYTES + 32..];
        stream.write_all(&frame(PROOF, listener_proof)).unwrap();
        read_frame(stream).unwrap()
    });
    assert!(
        response.contains("the two workers have different cluster keys"),
        "{response}"
    );
}

#[test]
fn unauthenticated_peer_learns_nothing_about_the_ring() {
    let response = run_client(|stream| {
        // A well-formed hello without a nonce. Its attempt, ranks and incarnations are all zero.
        let mut body = vec![0; 16 + 4 + 4 + 8 + 4 + 8];
        body.push(0);
        body.extend(b"guess-1");
        stream.write_all(&frame(1, &body)).unwrap();
        read_frame(stream).unwrap()
    });
    assert!(
        response.contains("the connecting worker has no cluster key"),
        "{response}"
    );
    for secret in ["fashion", "expected", "attempt"] {
        assert!(!response.contains(secret), "{response}");
    }
}

#[test]
fn non_loopback_listener_needs_a_key_or_insecure_mode() {
    let any: SocketAddr = ([0, 0, 0, 0], 0).into();
    let error = RingListener::bind(any).unwrap_err();
    assert!(
        matches!(error.failure(), Failure::InsecureListener(_)),
        "{error}"
    );
    assert!(error.to_string().contains("--cluster-key FILE"), "{error}");
    for access in [keyed(1), Access::Insecure] {
        RingListener::bind_within(any.ip(), 0..=0, &access).unwrap();
    }
}

#[test]
fn each_worker_takes_a_free_port_of_the_range() {
    let host = loopback().ip();
    let bind = |range: &RangeInclusive<u16>| {
        RingListener::bind_within(host, range.clone(), &Access::Loopback)
    };
    // Retry, because other processes may take these ports.
    let (range, _both) = (0..100)
        .find_map(|_| {
            let start = RingListener::bind(loopback()).unwrap().local_addr().port();
            let range = start..=start.checked_add(1)?;
            let both = [bind(&range).ok()?, bind(&range).ok()?];
            let ports = both.each_ref().map(|listener| listener.local_addr().port());
            (ports == [start, start + 1]).then_some((range, both))
        })
        .unwrap();
    let error = bind(&range).unwrap_err();
    let text = format!("any port from {} to {}", range.start(), range.end());
    assert!(error.to_string().contains(&text), "{error}");
}

#[test]
fn shortcuts_need_the_key_too() {
    let setups = ring_setups_with(8, || listener(&keyed(1)));
    let connect = |setup: &RankSetup| verify(&setup.connect(TIMEOUT).unwrap(), 1).unwrap();
    thread::scope(|scope| {
        scope.spawn(|| connect(&setups[0]));
        // Rank 4 is a partner of rank 0, but not its neighbour.
        let error = impostor(&setups[4], &keyed(2))
            .connect(TIMEOUT)
            .unwrap_err();
        assert!(error.to_string().contains("cluster key differs"), "{error}");
        parallel_map(&setups[1..], connect);
    });
}
