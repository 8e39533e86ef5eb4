//! Tests that the stored format is compatible across builds, and that corrupt bytes never cause a
//! panic.

use std::io::{self, Read, Write};

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde::Serialize;
use serde_json::Value;

use super::fixtures::*;
use crate::Cluster;
use crate::codec::{
    self, CodecError, decode_command, encode_command, read_snapshot, write_snapshot,
};
use crate::command::{Command, Envelope};
use crate::limits::MAX_COMMAND_BYTES;
use crate::version::ClusterVersion;

/// Encodes a command as a build whose types have the shape of `value` would.
fn encode_json(value: &Value) -> Vec<u8> {
    let mut bytes = vec![b'C', codec::COMMAND_FORMAT];
    let mut serializer = rmp_serde::Serializer::new(&mut bytes);
    value.serialize(&mut serializer).unwrap();
    bytes
}

/// Uses a trait object, so that the serializers are not compiled for another format.
fn to_json(envelope: &Envelope) -> Value {
    serde_json::to_value(envelope as &dyn erased_serde::Serialize).unwrap()
}

fn snapshot(cluster: &Cluster) -> Vec<u8> {
    let mut bytes = Vec::new();
    write_snapshot(cluster, &mut bytes).unwrap();
    bytes
}

fn error_message<T>(result: Result<T, CodecError>) -> String {
    result.err().expect("it must be refused").to_string()
}

#[test]
fn fields_of_a_newer_build_are_skipped() {
    let envelope = register("a", 1, 2).from_client("cli", 3);
    let mut value = to_json(&envelope);
    value["priority"] = 7.into();
    value["origin"]["session"] = "x".into();
    value["command"]["RegisterNode"]["offer"]["gpus"] = serde_json::json!([{"name": "H100"}, null]);
    assert_eq!(decode_command(&encode_json(&value)).unwrap(), envelope);
}

#[test]
fn fields_that_an_older_build_did_not_know_get_their_default() {
    let mut value = to_json(&register("a", 1, 2).into());
    value.as_object_mut().unwrap().remove("origin");
    let offer = value["command"]["RegisterNode"]["offer"]
        .as_object_mut()
        .unwrap();
    for field in ["labels", "build", "protocol_version", "worker_memory_bytes"] {
        offer.remove(field).unwrap();
    }
    let read = decode_command(&encode_json(&value)).unwrap();
    let Command::RegisterNode { offer, .. } = read.command else {
        panic!("{read:?}");
    };
    assert_eq!(
        (offer.slots, offer.labels.len(), offer.worker_memory_bytes),
        (2, 0, None)
    );
    assert_eq!(read.origin, None);
}

#[test]
fn missing_required_field_is_named_in_the_error() {
    let mut value = to_json(&node_lost("a", 1).into());
    value["command"]["NodeLost"]
        .as_object_mut()
        .unwrap()
        .remove("reason");
    let message = error_message(decode_command(&encode_json(&value)));
    assert!(message.contains("missing field `reason`"), "{message}");
}

#[test]
fn unknown_command_is_named_in_the_error() {
    let value = serde_json::json!({"command": {"PaintNode": {"node": "a"}}});
    let message = error_message(decode_command(&encode_json(&value)));
    assert!(
        message.contains("`PaintNode`") && message.contains("newer build"),
        "{message}"
    );
}

#[test]
fn wrong_kind_format_or_trailing_bytes_are_rejected() {
    let bytes = encode_command(&node_lost("a", 1).into()).unwrap();
    let message = error_message(codec::decode_result(&bytes));
    assert_eq!(
        message,
        "cannot decode answer: the data begins with [43] instead of [41]"
    );
    let mut newer = bytes.clone();
    newer[1] = 9;
    let message = error_message(decode_command(&newer));
    assert!(
        message.starts_with("command has format 9, but this build reads format 1"),
        "{message}"
    );
    let mut trailing = bytes;
    trailing.push(0);
    assert!(matches!(
        decode_command(&trailing),
        Err(CodecError::TrailingBytes { .. })
    ));
    let mut snapshot = snapshot(&Cluster::default());
    let with_trailing_byte = [&snapshot[..], &[0]].concat();
    let read = read_snapshot(&with_trailing_byte[..]);
    assert!(matches!(read, Err(CodecError::TrailingBytes { .. })));
    snapshot[8] = 7;
    let message = error_message(read_snapshot(&snapshot[..]));
    assert!(
        message.starts_with("state has format 7, but this build reads format 1"),
        "{message}"
    );
    snapshot[0] = b'X';
    assert!(matches!(
        read_snapshot(&snapshot[..]),
        Err(CodecError::WrongKind { .. })
    ));
}

#[test]
fn snapshot_of_a_newer_cluster_version_is_rejected() {
    let known = ClusterVersion::NEWEST;
    let newer = ClusterVersion(known.0 + 1);
    let message = error_message(read_snapshot(&snapshot(&Cluster::at_version(newer))[..]));
    assert_eq!(
        message,
        format!(
            "the cluster is at version {newer}, but this build only supports versions up to {known}: start this coordinator with a newer build"
        )
    );
}

#[test]
fn truncated_commands_and_snapshots_are_rejected() {
    let command = encode_command(&register("a", 1, 2).from_client("cli", 3)).unwrap();
    for length in 0..command.len() {
        assert!(
            decode_command(&command[..length]).is_err(),
            "{length} bytes"
        );
    }
    let state = snapshot(&Scenario::training().cluster);
    for length in 0..state.len() {
        assert!(read_snapshot(&state[..length]).is_err(), "{length} bytes");
    }
}

#[test]
fn command_that_is_too_large_is_not_written() {
    let long = "x".repeat(MAX_COMMAND_BYTES);
    let message = error_message(encode_command(
        &annotate(&job("a-1"), "k", Some(&long)).into(),
    ));
    assert_eq!(
        message,
        format!("a command exceeds the limit of {MAX_COMMAND_BYTES} bytes")
    );
}

/// Fails after this many bytes.
struct FailingWriter(usize);

impl Write for FailingWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 = self
            .0
            .checked_sub(bytes.len())
            .ok_or(io::ErrorKind::StorageFull)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns one byte per read, and then the given error or end of file.
struct ByteByByteReader<'a>(&'a [u8], Option<io::ErrorKind>);

impl Read for ByteByByteReader<'_> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        match (self.0.split_first(), self.1) {
            (None, Some(kind)) => Err(kind.into()),
            (None, None) => Ok(0),
            (Some((first, rest)), _) => {
                bytes[0] = *first;
                self.0 = rest;
                Ok(1)
            }
        }
    }
}

#[test]
fn io_errors_are_passed_through() {
    let mut scenario = Scenario::training();
    for sequence in 2..100 {
        scenario.apply_ok(submit(sequence, 2));
    }
    let state = snapshot(&scenario.cluster);
    for capacity in [0, 4, state.len() - 1] {
        let Err(CodecError::Io { source, .. }) =
            write_snapshot(&scenario.cluster, FailingWriter(capacity))
        else {
            panic!("there is no room for more than {capacity} bytes");
        };
        assert_eq!(source.kind(), io::ErrorKind::StorageFull);
    }
    assert_eq!(
        read_snapshot(ByteByByteReader(&state, None)).unwrap(),
        scenario.cluster
    );
    for length in [3, 100, state.len()] {
        let broken = ByteByByteReader(&state[..length], Some(io::ErrorKind::ConnectionReset));
        let Err(CodecError::Io { source, .. }) = read_snapshot(broken) else {
            panic!("it breaks after {length} bytes");
        };
        assert_eq!(source.kind(), io::ErrorKind::ConnectionReset);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, rng_seed: RngSeed::Fixed(3), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn damaged_bytes_never_crash_a_reader(
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..6), garbage in prop::collection::vec(any::<u8>(), 0..200)
    ) {
        let mut state = snapshot(&Scenario::training().cluster);
        let mut command = encode_command(&register("a", 1, 2).from_client("cli", 3)).unwrap();
        for (at, byte) in changes {
            let (state_offset, command_offset) = (at.index(state.len()), at.index(command.len()));
            state[state_offset] = byte;
            command[command_offset] = byte;
        }
        // Corrupt bytes may still decode. Detecting that with checksums is not the codec's job.
        let _ = read_snapshot(&state[..]);
        let _ = decode_command(&command);
        let _ = codec::decode_result(&garbage);
        let _ = decode_command(&[&[b'C', 1], &garbage[..]].concat());
    }
}
