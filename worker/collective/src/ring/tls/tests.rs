//! Tests of a link's TLS state between two sockets on loopback, driven by one thread.

use std::net::{Ipv4Addr, TcpListener};

use convoy_common::ids::{Attempt, Incarnation, JobId, Rank};
use rustix::net::sockopt;

use super::*;

/// The dialer of rank 0, and the listener of rank 1, which expects the dialer to be `expected`.
fn connect(expected: u32) -> io::Result<[TlsSession; 2]> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let address = listener.local_addr().unwrap();
    let start = |stream: TcpStream, role, rank, peer| {
        stream.set_nonblocking(true).unwrap();
        stream.set_nodelay(true).unwrap();
        // Smaller than a chunk, so that writes are partial.
        sockopt::set_socket_send_buffer_size(&stream, 16_384).unwrap();
        let own = Identity {
            job: JobId::try_from("tiny-1".to_owned()).unwrap(),
            attempt: Attempt::default(),
            rank: Rank(rank),
            world: 3,
            incarnation: Incarnation(1),
        };
        let peer = Peer {
            rank: Rank(peer),
            address,
            incarnation: Incarnation(1),
            is_encrypted: true,
        };
        TlsSession::new(&stream, &ClusterKey::derive(b"job"), role, &own, peer).unwrap()
    };
    let mut dialer = start(TcpStream::connect(address).unwrap(), Role::Dialer, 0, 1);
    let mut accepted = start(listener.accept().unwrap().0, Role::Listener, 1, expected);
    while [dialer.handshake()?, accepted.handshake()?] != [None, None] {}
    Ok([dialer, accepted])
}

#[test]
fn link_that_was_meant_for_other_members_fails_the_handshake() {
    let error = connect(2).unwrap_err();
    assert!(error.to_string().contains("certificate"), "{error}");
}

#[test]
fn bytes_survive_partial_writes_odd_reads_and_key_updates() {
    let [mut sender, mut receiver] = connect(0).unwrap();
    let message = Vec::from_iter((0..600_000_u32).map(|index| (index % 251) as u8));
    let (mut sent, mut blocked_sends, mut received) = (0, 0, Vec::<u8>::new());
    let mut chunk = [0; 4_999];
    while received.len() < message.len() {
        if sent < message.len() {
            match try_io(|| sender.send(&message[sent..], SendFlags::empty())).unwrap() {
                Some(count) => {
                    sent += count;
                    // rustls does this by itself, after some hundred gigabytes.
                    sender.connection.refresh_traffic_keys().unwrap();
                }
                None => blocked_sends += 1,
            }
        }
        let count = try_io(|| receiver.receive(&mut chunk)).unwrap();
        received.extend(&chunk[..count.unwrap_or(0)]);
    }
    assert!(received == message && blocked_sends > 0);
}
