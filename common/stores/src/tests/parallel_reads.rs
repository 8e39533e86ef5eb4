//! Tests of reading large files over several connections.

use std::thread;

use super::server::{Reply, Server};
use super::{assert_contains, open};
use crate::mock::{MockBucket, Outage};
use crate::retry::MAX_ATTEMPTS;
use crate::{Environment, MAX_CONNECTIONS, Remote, RemoteFile, StoreError};

/// Fifty parts and a short one.
const BYTES: u8 = 201;

type ReadAll = fn(&Remote, &RemoteFile) -> Result<Vec<u8>, StoreError>;

const READERS: [ReadAll; 2] = [
    |remote, file| remote.read_range_in_parallel(file, 0..BYTES.into(), &|_| true),
    |remote, file| {
        let mut bytes = Vec::new();
        remote.download(file, MAX_CONNECTIONS, &mut bytes)?;
        Ok(bytes)
    },
];

fn content() -> Vec<u8> {
    Vec::from_iter(0..BYTES)
}

/// Reads an object whose ranges meet `outage` after the first `spared`, until `interfere` returns.
fn read_during(
    read: ReadAll,
    outage: Outage,
    spared: usize,
    interfere: impl FnOnce(&MockBucket),
) -> (Result<Vec<u8>, StoreError>, MockBucket) {
    let mock = MockBucket::start();
    mock.put("a", content());
    let environment = Environment::from_variables(mock.variables());
    let remote = Remote::open_with("s3://b", &environment).unwrap();
    let file = remote.stat("a").unwrap();
    mock.limit_outages_to_parts(spared);
    mock.set_outage(Some(outage));
    let result = thread::scope(|scope| {
        let reading = scope.spawn(|| read(&remote, &file));
        interfere(&mock);
        mock.set_outage(None);
        reading.join().unwrap()
    });
    (result, mock)
}

#[test]
fn ranges_are_requested_in_parallel_and_delivered_in_order() {
    for read in READERS {
        let all_are_held = |mock: &MockBucket| mock.wait_for_affected_requests(MAX_CONNECTIONS);
        let (result, _) = read_during(read, Outage::Silent, 0, all_are_held);
        assert_eq!(result.unwrap(), content());
    }
}

#[test]
fn outage_costs_no_range_that_has_arrived() {
    for read in READERS {
        let (result, mock) = read_during(read, Outage::Unavailable, 20, |mock| {
            mock.wait_for_affected_requests(2 * MAX_CONNECTIONS * MAX_ATTEMPTS);
        });
        assert_eq!(result.unwrap(), content());
        assert_eq!(mock.served_parts(), 51);
    }
}

#[test]
fn object_that_is_replaced_between_two_ranges_is_an_error() {
    for read in READERS {
        let (result, _) = read_during(read, Outage::Silent, 20, |mock| {
            mock.wait_for_affected_requests(1);
            mock.put("a", vec![0; BYTES.into()]);
        });
        assert_contains(&result.unwrap_err(), "has changed");
    }
}

#[test]
fn server_that_ignores_ranges_is_asked_for_the_file_once() {
    let text = "x".repeat(BYTES.into());
    for read in READERS {
        let body = text.clone();
        let server = Server::new(move |_| Reply::new(200, &body).with_header("etag", "v1"));
        let remote = open(&server.address, &[]);
        let file = remote.stat("a").unwrap();
        assert_eq!(read(&remote, &file).unwrap(), text.as_bytes());
        let mut ranges = server.headers("range");
        ranges.retain(|range| range != "bytes=0-0");
        assert_eq!(ranges.len(), 1);
    }
}
