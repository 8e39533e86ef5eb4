//! Tests of the chaos relay, in which the test controls both ends of each connection.

use std::io::ErrorKind;

use super::super::fault::Slowdown;
use super::*;

/// Much longer than any test takes.
const HOUR: Duration = Duration::from_secs(3600);
const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

async fn start() -> (Arc<Relay>, SocketAddr) {
    let data_plane = DataPlane {
        listen: LOOPBACK,
        advertised: LOOPBACK,
        local_addresses: vec![LOOPBACK],
        ports: None,
        cluster_key: None,
        insecure: false,
        relay: None,
    };
    Relay::start(&data_plane).await.unwrap()
}

async fn listener() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind((LOOPBACK, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

async fn dial(relay: SocketAddr, request: RelayRequest) -> TcpStream {
    let mut stream = TcpStream::connect(relay).await.unwrap();
    send(&mut stream, &request.to_string()).await;
    stream
}

async fn send(stream: &mut TcpStream, text: &str) {
    stream.write_all(text.as_bytes()).await.unwrap();
}

async fn expect_text(stream: &mut TcpStream, text: &str) {
    let mut received = vec![0; text.len()];
    stream.read_exact(&mut received).await.unwrap();
    assert_eq!(String::from_utf8(received).unwrap(), text);
}

async fn expect_eof(stream: &mut TcpStream) {
    assert_eq!(stream.read(&mut [0]).await.unwrap(), 0);
}

/// Both ends of a connection through the relay.
async fn connected_pair(relay: SocketAddr) -> (TcpStream, TcpStream) {
    let (listener, address) = listener().await;
    let mut client = dial(relay, RelayRequest::Worker(address)).await;
    send(&mut client, "hello").await;
    let (mut server, _) = listener.accept().await.unwrap();
    expect_text(&mut server, "hello").await;
    (client, server)
}

fn cut_workers_off(relay: &Relay) {
    let until = Instant::now() + HOUR;
    relay.update_links(|links| links.workers.add_fault(None, until));
}

#[tokio::test]
async fn everything_passes_until_one_end_hangs_up() {
    let (_relay, address) = start().await;
    let (mut client, mut server) = connected_pair(address).await;
    send(&mut server, "and back").await;
    expect_text(&mut client, "and back").await;
    send(&mut server, "last words").await;
    drop(server);
    expect_text(&mut client, "last words").await;
    expect_eof(&mut client).await;
}

#[tokio::test]
async fn cut_silently_holds_data_and_delivers_it_afterwards() {
    let (relay, address) = start().await;
    let (mut client, mut server) = connected_pair(address).await;
    let (coordinators, target) = listener().await;
    cut_workers_off(&relay);
    send(&mut client, "waits").await;
    send(&mut server, "too").await;
    // Coordinator traffic is unaffected: it arrives although it is sent later.
    let mut other = dial(address, RelayRequest::Coordinator(target.into())).await;
    send(&mut other, "passes").await;
    let (mut coordinator, _) = coordinators.accept().await.unwrap();
    expect_text(&mut coordinator, "passes").await;
    for stream in [&client, &server] {
        let error = stream.try_read(&mut [0]).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::WouldBlock);
    }
    relay.update_links(|links| *links = Links::default());
    expect_text(&mut server, "waits").await;
    expect_text(&mut client, "too").await;
}

#[tokio::test]
async fn connection_abandoned_during_a_cut_never_reaches_the_target() {
    let (relay, address) = start().await;
    let (listener, target) = listener().await;
    cut_workers_off(&relay);
    let mut client = dial(address, RelayRequest::Worker(target)).await;
    send(&mut client, "hello?").await;
    client.shutdown().await.unwrap();
    expect_eof(&mut client).await;
    relay.update_links(|links| *links = Links::default());
    let mut next = dial(address, RelayRequest::Worker(target)).await;
    send(&mut next, "hello").await;
    let (mut first, _) = listener.accept().await.unwrap();
    expect_text(&mut first, "hello").await;
}

#[tokio::test]
async fn port_is_forwarded_until_the_worker_disconnects() {
    let (relay, address) = start().await;
    let (worker, worker_address) = listener().await;
    let mut control = dial(address, RelayRequest::Listen(worker_address)).await;
    let mut port = String::new();
    while !port.ends_with('\n') {
        port.push(char::from(control.read_u8().await.unwrap()));
    }
    let external = SocketAddr::new(LOOPBACK, port.trim_end().parse().unwrap());
    let mut other = TcpStream::connect(external).await.unwrap();
    send(&mut other, "from outside").await;
    let (mut accepted, _) = worker.accept().await.unwrap();
    expect_text(&mut accepted, "from outside").await;

    // Workers on the same node can still reach each other during a cut.
    cut_workers_off(&relay);
    let mut local_peer = dial(address, RelayRequest::Worker(external)).await;
    send(&mut local_peer, "from inside").await;
    let (mut accepted, _) = worker.accept().await.unwrap();
    expect_text(&mut accepted, "from inside").await;

    drop(control);
    let mut result = TcpStream::connect(external).await;
    while result.is_ok() {
        tokio::task::yield_now().await;
        result = TcpStream::connect(external).await;
    }
    assert!(locked(&relay.forwarded_ports).is_empty());
}

#[tokio::test]
async fn slow_connection_delays_data_without_losing_any() {
    let (relay, address) = start().await;
    let (mut client, mut server) = connected_pair(address).await;
    let slow = Slowdown {
        delay: Duration::from_millis(20),
        bytes_per_s: std::num::NonZeroU64::new(100_000),
    };
    let until = Instant::now() + HOUR;
    relay.update_links(|links| links.workers.add_fault(Some(slow), until));
    let text: String = (0..2_000).map(|number| format!("{number} ")).collect();
    let started_at = Instant::now();
    send(&mut client, &text).await;
    expect_text(&mut server, &text).await;
    // Every write but the last is followed by a pause that the reader has waited for.
    assert!(started_at.elapsed() >= Duration::from_millis(50));
}
