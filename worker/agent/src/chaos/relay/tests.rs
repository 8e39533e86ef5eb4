//! A relay between two ends, both in the test's hands.

use std::io::ErrorKind;

use super::super::fault::Slow;
use super::*;

/// Far beyond what anything here takes.
const HOUR: Duration = Duration::from_secs(3600);
const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

async fn start() -> (Arc<Relay>, SocketAddr) {
    let data_plane = DataPlane {
        listen: LOOPBACK,
        advertised: LOOPBACK,
        own: vec![LOOPBACK],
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

async fn dial(relay: SocketAddr, opening: RelayRequest) -> TcpStream {
    let mut stream = TcpStream::connect(relay).await.unwrap();
    say(&mut stream, &opening.to_string()).await;
    stream
}

async fn say(stream: &mut TcpStream, words: &str) {
    stream.write_all(words.as_bytes()).await.unwrap();
}

async fn hears(stream: &mut TcpStream, words: &str) {
    let mut heard = vec![0; words.len()];
    stream.read_exact(&mut heard).await.unwrap();
    assert_eq!(String::from_utf8(heard).unwrap(), words);
}

async fn hears_the_end(stream: &mut TcpStream) {
    assert_eq!(stream.read(&mut [0]).await.unwrap(), 0);
}

/// Both ends of a connection through the relay.
async fn connected(relay: SocketAddr) -> (TcpStream, TcpStream) {
    let (listener, address) = listener().await;
    let mut near = dial(relay, RelayRequest::Worker(address)).await;
    say(&mut near, "hello").await;
    let (mut far, _) = listener.accept().await.unwrap();
    hears(&mut far, "hello").await;
    (near, far)
}

fn cut_workers_off(relay: &Relay) {
    let until = Instant::now() + HOUR;
    relay.change(|links| links.workers.worsen(None, until));
}

#[tokio::test]
async fn everything_passes_until_one_end_hangs_up() {
    let (_relay, address) = start().await;
    let (mut near, mut far) = connected(address).await;
    say(&mut far, "and back").await;
    hears(&mut near, "and back").await;
    say(&mut far, "last words").await;
    drop(far);
    hears(&mut near, "last words").await;
    hears_the_end(&mut near).await;
}

#[tokio::test]
async fn what_is_cut_waits_without_a_word_and_arrives_afterwards() {
    let (relay, address) = start().await;
    let (mut near, mut far) = connected(address).await;
    let (coordinators, at) = listener().await;
    cut_workers_off(&relay);
    say(&mut near, "waits").await;
    say(&mut far, "too").await;
    // Others are not meant. What passes here was said later.
    let mut other = dial(address, RelayRequest::Coordinator(at.into())).await;
    say(&mut other, "passes").await;
    let (mut coordinator, _) = coordinators.accept().await.unwrap();
    hears(&mut coordinator, "passes").await;
    for stream in [&near, &far] {
        let nothing = stream.try_read(&mut [0]).unwrap_err();
        assert_eq!(nothing.kind(), ErrorKind::WouldBlock);
    }
    relay.change(|links| *links = Links::default());
    hears(&mut far, "waits").await;
    hears(&mut near, "too").await;
}

#[tokio::test]
async fn who_gives_up_while_cut_off_was_never_there() {
    let (relay, address) = start().await;
    let (listener, at) = listener().await;
    cut_workers_off(&relay);
    let mut gives_up = dial(address, RelayRequest::Worker(at)).await;
    say(&mut gives_up, "hello?").await;
    gives_up.shutdown().await.unwrap();
    hears_the_end(&mut gives_up).await;
    relay.change(|links| *links = Links::default());
    let mut next = dial(address, RelayRequest::Worker(at)).await;
    say(&mut next, "hello").await;
    let (mut first, _) = listener.accept().await.unwrap();
    hears(&mut first, "hello").await;
}

#[tokio::test]
async fn worker_is_reached_at_its_door_as_long_as_it_lives() {
    let (relay, address) = start().await;
    let (worker, inside) = listener().await;
    let mut door = dial(address, RelayRequest::Listen(inside)).await;
    let mut port = String::new();
    while !port.ends_with('\n') {
        port.push(char::from(door.read_u8().await.unwrap()));
    }
    let outside = SocketAddr::new(LOOPBACK, port.trim_end().parse().unwrap());
    let mut other = TcpStream::connect(outside).await.unwrap();
    say(&mut other, "from outside").await;
    let (mut heard, _) = worker.accept().await.unwrap();
    hears(&mut heard, "from outside").await;

    // Another worker of this node reaches it also when nobody else does.
    cut_workers_off(&relay);
    let mut own = dial(address, RelayRequest::Worker(outside)).await;
    say(&mut own, "from inside").await;
    let (mut heard, _) = worker.accept().await.unwrap();
    hears(&mut heard, "from inside").await;

    drop(door);
    let mut refused = TcpStream::connect(outside).await;
    while refused.is_ok() {
        tokio::task::yield_now().await;
        refused = TcpStream::connect(outside).await;
    }
    assert!(relay.doors().is_empty());
}

#[tokio::test]
async fn slow_connection_takes_its_time_and_loses_nothing() {
    let (relay, address) = start().await;
    let (mut near, mut far) = connected(address).await;
    let slow = Slow {
        delay: Duration::from_millis(20),
        bytes_per_s: std::num::NonZeroU64::new(100_000),
    };
    let until = Instant::now() + HOUR;
    relay.change(|links| links.workers.worsen(Some(slow), until));
    let text: String = (0..2_000).map(|number| format!("{number} ")).collect();
    let began = Instant::now();
    say(&mut near, &text).await;
    hears(&mut far, &text).await;
    // All but its last piece was waited for.
    assert!(began.elapsed() >= Duration::from_millis(50));
}
