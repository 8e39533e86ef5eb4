//! Tests of reading a part of a file.

use std::cell::Cell;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::server::{Reply, Request, Server};
use super::{DELAYS, assert_contains, environment, open};
use crate::{Remote, RemoteFile, StoreError};

const CONTENT: &str = "0123456789";

fn pinned(bytes: u64) -> RemoteFile {
    RemoteFile {
        name: "a.tar".to_owned(),
        bytes: Some(bytes),
        version: Some("v1".to_owned()),
    }
}

fn read(server: &Server, range: Range<u64>) -> Result<Vec<u8>, StoreError> {
    open(&server.address, &[]).read_range(&pinned(10), range, &|_| true)
}

#[test]
fn broken_range_is_resumed_and_an_empty_one_needs_no_request() {
    let server = Server::new(|request| Reply::file(request, CONTENT).truncate_body(3));
    assert_eq!(read(&server, 4..4).unwrap(), b"");
    assert_eq!(read(&server, 2..7).unwrap(), b"23456");
    assert_eq!(server.headers("range"), ["bytes=2-6", "bytes=5-6"]);
}

#[test]
fn changed_missing_or_unverifiable_file_fails_at_once() {
    type Case = (fn(&Request) -> Reply, &'static str);
    let cases: [Case; 5] = [
        (
            |request| Reply::file(request, CONTENT).with_header("etag", "v2"),
            "a.tar has changed",
        ),
        (
            |request| Reply::file(request, "0"),
            "had 10 bytes and now has 1",
        ),
        (
            |request| Reply::file(request, CONTENT).without_header("etag"),
            "no ETag",
        ),
        (
            |request| {
                Reply::file(request, CONTENT).with_header("x-goog-stored-content-encoding", "gzip")
            },
            "gzip",
        ),
        (|_| Reply::new(404, ""), "a.tar: there is no such file"),
    ];
    for (reply, message) in cases {
        let server = Server::new(reply);
        assert_contains(&read(&server, 2..7).unwrap_err(), message);
        assert_eq!(server.requests().len(), 1);
    }
}

#[test]
fn vanished_object_is_named_without_listing_its_folder() {
    let server = Server::new(|_| Reply::new(404, ""));
    let remote = open(
        "s3://bucket/photos",
        &[("AWS_ENDPOINT_URL", &server.address)],
    );
    let error = remote.read_range(&pinned(10), 0..1, &|_| true).unwrap_err();
    assert_contains(&error, "s3://bucket/photos/a.tar: there is no such file");
    assert!(
        !server
            .targets()
            .iter()
            .any(|target| target.ends_with("prefix=photos%2F"))
    );
}

#[test]
fn server_without_ranges_serves_only_small_files() {
    let server = Server::new(|_| {
        Reply::new(200, CONTENT)
            .with_header("etag", "v1")
            .without_header("content-length")
    });
    assert_eq!(read(&server, 2..7).unwrap(), b"23456");
    let far = open(&server.address, &[]).read_range(&pinned(1 << 30), 1 << 29..1 << 30, &|_| true);
    assert_contains(&far.unwrap_err(), "ignores range requests");
}

#[test]
fn read_is_retried_with_short_delays_unless_the_server_asks_for_more() {
    let server = Server::new(|request| match request.number {
        0 => Reply::new(429, "").with_header("retry-after", "60"),
        1..30 => Reply::new(503, ""),
        _ => Reply::file(request, CONTENT),
    });
    let calls = Cell::new(0);
    let on_retry = |reason: &str| {
        calls.set(calls.get() + u32::from(reason.contains("429")));
        true
    };
    let bytes = open(&server.address, &[]).read_range(&pinned(10), 0..2, &on_retry);
    assert_eq!(bytes.unwrap(), b"01");
    let delays = DELAYS.take();
    assert!(delays[0].as_secs() == 60 && calls.get() > 60);
    assert!(
        delays[1..]
            .iter()
            .all(|delay| *delay <= Duration::from_secs(4))
    );
}

#[test]
fn server_that_never_answered_is_tried_until_the_caller_gives_up() {
    let server = Server::with_transport("http", |_| Box::new(std::io::empty()), |_| unreachable!());
    let on_retry = |_: &str| DELAYS.with_borrow(Vec::len) < 20;
    let result = open(&server.address, &[]).read_range(&pinned(10), 0..2, &on_retry);
    assert_contains(&result.unwrap_err(), "can't be reached after 20 attempts");
}

#[test]
fn ranges_share_one_connection() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let remote = open(&format!("http://{}", listener.local_addr().unwrap()), &[]);
    std::thread::spawn(move || {
        let (stream, _) = listener.accept().unwrap();
        let reply = "HTTP/1.1 206 X\r\netag: v1\r\ncontent-range: bytes 0-1/10\r\ncontent-length: 2\r\n\r\n01";
        for _ in BufReader::new(&stream)
            .lines()
            .map_while(Result::ok)
            .filter(String::is_empty)
        {
            (&stream).write_all(reply.as_bytes()).unwrap();
        }
    });
    for _ in 0..3 {
        assert_eq!(
            remote.read_range(&pinned(10), 0..2, &|_| false).unwrap(),
            b"01"
        );
    }
}

#[test]
fn denied_read_is_retried_only_if_the_denial_may_end_and_the_folder_was_readable() {
    let cases = [
        ("s3://bucket", 400, "ExpiredToken", true),
        ("s3://bucket", 403, "InvalidAccessKeyId", true),
        ("gs://bucket", 401, "AuthenticationRequired", true),
        ("s3://bucket", 403, "AccessDenied", false),
        ("WEB/data", 403, "", true),
        ("WEB/data", 403, "AccessDenied", false),
        ("WEB/data/?sr=c&sig=1", 403, "", false),
        ("WEB/a.tar?X-Amz-Signature=1", 403, "", false),
    ];
    for (address, status, code, is_temporary) in cases {
        let is_denying = Arc::new(AtomicBool::new(true));
        let switch = Arc::clone(&is_denying);
        let server = Server::new(move |request| {
            if switch.load(Ordering::Relaxed) {
                return Reply::new(status, &format!("<Error><Code>{code}</Code></Error>"));
            }
            Reply::file(request, CONTENT)
        });
        let variables = [
            ("AWS_ENDPOINT_URL", &*server.address),
            ("STORAGE_EMULATOR_HOST", &*server.address),
        ];
        let address = address.replace("WEB", &server.address);
        let remote = Remote::open_with(&address, &environment(&variables)).unwrap();
        let end_denial = |_: &str| {
            is_denying.store(false, Ordering::Relaxed);
            true
        };
        let read = || remote.read_range(&pinned(10), 0..2, &end_denial);
        assert_contains(&read().unwrap_err(), "access is denied");
        is_denying.store(false, Ordering::Relaxed);
        read().unwrap();
        is_denying.store(true, Ordering::Relaxed);
        assert_eq!(read().is_ok(), is_temporary, "{address} {code}");
    }
}

#[test]
fn very_slow_connection_is_replaced_and_its_bytes_are_kept() {
    const BYTES: usize = 100_000;
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let remote = open(&format!("http://{}", listener.local_addr().unwrap()), &[]);
    let server = std::thread::spawn(move || {
        let respond = || {
            let (mut stream, _) = listener.accept().unwrap();
            let lines = BufReader::new(&stream).lines().map(Result::unwrap);
            let head: String = lines.take_while(|line| !line.is_empty()).collect();
            let (_, range) = head.split_once("bytes=").unwrap();
            let first: usize = range.split('-').next().unwrap().parse().unwrap();
            let range = format!("content-range: bytes {first}-{}/{BYTES}", BYTES - 1);
            let length = format!("content-length: {}", BYTES - first);
            let reply = format!("HTTP/1.1 206 X\r\netag: v1\r\n{range}\r\n{length}\r\n\r\n");
            stream.write_all(reply.as_bytes()).unwrap();
            (stream, first)
        };
        let (mut slow, _) = respond();
        // Sends a byte after each timeout, until the client closes the connection.
        let byte_interval = Duration::from_millis(100);
        slow.set_read_timeout(Some(byte_interval)).unwrap();
        while slow.write_all(b"s").is_ok() && slow.peek(&mut [0]).is_err() {}
        let (mut fast, first) = respond();
        fast.write_all(&vec![b'f'; BYTES - first]).unwrap();
        first
    });
    let bytes = remote.read_range(&pinned(BYTES as u64), 0..BYTES as u64, &|_| true);
    let kept = server.join().unwrap();
    assert!(kept > 0);
    assert!(bytes.unwrap() == [vec![b's'; kept], vec![b'f'; BYTES - kept]].concat());
}
