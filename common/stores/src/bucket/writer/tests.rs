//! Tests of writing to a mock bucket, also one whose answers are wrong.

use std::thread;

use super::*;
use crate::mock::{MockBucket, Outage, WriteFault};
use crate::{Environment, Remote};

const CONTENT: &[u8] = b"0123456789";
/// The sizes of an object that takes one request, and of one that is uploaded in parts.
const SIZES: [usize; 2] = [3, 10];

fn open(address: &str) -> (MockBucket, BucketWriter) {
    let mock = MockBucket::start();
    let environment = Environment::from_variables(mock.variables());
    let remote = Remote::open_with(address, &environment).unwrap();
    (mock, remote.writer().unwrap())
}

fn create(writer: &BucketWriter, bytes: usize) -> Result<(), String> {
    let created = writer.create(
        "a",
        &mut &CONTENT[..],
        bytes as u64,
        &UploadOptions::default(),
    );
    created.map_err(|error| error.to_string())
}

#[test]
fn object_is_created_once_and_can_be_deleted() {
    for (address, bytes) in [("s3://b/f", 3), ("gs://b/f", 3), ("s3://b/f", 10)] {
        let (mock, writer) = open(address);
        for content in [b"0123456789", b"abcdefghij"] {
            writer
                .create(
                    "a b",
                    &mut &content[..],
                    bytes as u64,
                    &UploadOptions::default(),
                )
                .unwrap();
            assert_eq!(mock.get("f/a b").unwrap(), b"0123456789"[..bytes]);
        }
        writer.delete("a b").unwrap();
        assert!(mock.keys().is_empty());
    }
}

#[test]
fn source_that_ends_early_leaves_no_object() {
    let (mock, writer) = open("s3://b");
    writer
        .create("a", &mut &b"012345"[..], 10, &UploadOptions::default())
        .unwrap_err();
    assert!(mock.keys().is_empty());
}

#[test]
fn write_that_is_answered_but_not_stored_whole_fails() {
    for (fault, expected) in [
        (WriteFault::StoresNothing, "but the bucket has no such"),
        (WriteFault::DropsLastByte, "object has the wrong size"),
        (WriteFault::FailsPrecondition, "412 Precondition Failed"),
    ] {
        for bytes in SIZES {
            let (mock, writer) = open("s3://b");
            // Its name starts like that of the new object, and it has the same size.
            mock.put("ab", CONTENT[..bytes].into());
            mock.set_write_fault("a", Some(fault));
            let error = create(&writer, bytes).unwrap_err();
            assert!(error.contains(expected), "{fault:?}: {error}");
        }
    }
}

#[test]
fn existing_object_of_another_size_is_an_error_and_stays() {
    let (mock, writer) = open("s3://b");
    mock.put("a", b"other".into());
    for bytes in SIZES {
        assert!(create(&writer, bytes).unwrap_err().contains("bytes, got 5"));
    }
    assert_eq!(mock.get("a").unwrap(), b"other");
}

#[test]
fn write_succeeds_without_conditions_and_after_a_lost_answer() {
    for fault in [WriteFault::RejectsConditions, WriteFault::LosesAnswer] {
        for bytes in SIZES {
            let (mock, writer) = open("s3://b");
            mock.set_write_fault("a", Some(fault));
            create(&writer, bytes).unwrap();
            assert_eq!(mock.get("a").unwrap(), CONTENT[..bytes]);
        }
    }
}

/// Uploads 50 parts while `interfere` runs. Returns whether the bucket then has the object.
fn upload_during(
    (mock, writer): &(MockBucket, BucketWriter),
    options: &UploadOptions,
    interfere: impl FnOnce(),
) -> bool {
    let content = Vec::from_iter(0..200);
    let result = thread::scope(|scope| {
        let upload = scope.spawn(|| writer.create("a", &mut &content[..], 200, options));
        interfere();
        upload.join().unwrap()
    });
    assert_eq!(mock.get("a"), result.is_ok().then_some(content));
    result.is_ok()
}

#[test]
fn parts_are_sent_in_parallel() {
    let store = open("s3://b");
    let mock = &store.0;
    mock.limit_outages_to_parts(0);
    mock.set_outage(Some(Outage::Silent));
    assert!(upload_during(&store, &UploadOptions::default(), || {
        mock.wait_for_affected_requests(MAX_CONNECTIONS);
        mock.set_outage(None);
    }));
}

#[test]
fn outage_costs_no_part_that_was_stored() {
    let store = open("s3://b");
    let mock = &store.0;
    mock.limit_outages_to_parts(20);
    mock.set_outage(Some(Outage::Unavailable));
    assert!(upload_during(&store, &UploadOptions::default(), || {
        mock.wait_for_affected_requests(2 * MAX_CONNECTIONS * MAX_ATTEMPTS);
        assert!(crate::upload_retry_reason().is_some());
        mock.set_outage(None);
    }));
    assert_eq!(mock.served_parts(), 50);
}

#[test]
fn cancelled_upload_ends_during_an_outage_and_leaves_no_parts() {
    let store = open("s3://b");
    let mock = &store.0;
    mock.limit_outages_to_parts(20);
    mock.set_outage(Some(Outage::Unavailable));
    let options = UploadOptions::default();
    assert!(!upload_during(&store, &options, || {
        mock.wait_for_affected_requests(1);
        options.cancellation.cancel();
    }));
    assert_eq!(mock.unfinished_uploads(), 0);
}

#[test]
fn cancellation_ends_requests_to_a_silent_store() {
    let store = open("s3://b");
    let (mock, writer) = &store;
    mock.limit_outages_to_parts(0);
    mock.set_outage(Some(Outage::Silent));
    let options = UploadOptions::default();
    let _watch = writer.watch(&options.cancellation).unwrap();
    assert!(!upload_during(&store, &options, || {
        mock.wait_for_affected_requests(1);
        options.cancellation.cancel();
    }));
    // The parts ended because the client was shut down, and not by a timeout.
    let error = writer.delete("a").unwrap_err().to_string();
    assert!(error.contains("the request was cancelled"), "{error}");
}
