//! What the log and snapshots hold: commands, answers, the whole state.

use convoy_state_machine::codec::{
    CodecError, decode_command, decode_result, encode_command, encode_result, read_snapshot,
    write_snapshot,
};
use convoy_state_machine::version::ClusterVersion;
use convoy_state_machine::{Cluster, Command};

pub(crate) fn command(bytes: &[u8]) {
    let Some(command) = has_one_form(bytes, decode_command, encode_command) else {
        return;
    };
    let mut cluster = full();
    let answer = cluster.apply(command);
    encode_result(&answer).expect("an answer can be sent");
    state_has_one_form(&cluster);
}

pub(crate) fn answer(bytes: &[u8]) {
    has_one_form(bytes, decode_result, encode_result);
}

/// What the bytes say, if they are right. Written and read again it has the same bytes; compared are those, since a number may be none.
fn has_one_form<T>(
    bytes: &[u8],
    decode: fn(&[u8]) -> Result<T, CodecError>,
    encode: fn(&T) -> Result<Vec<u8>, CodecError>,
) -> Option<T> {
    let read = decode(bytes).ok()?;
    let Ok(written) = encode(&read) else {
        // Names of fields and defaults can make it longer than it may be.
        return None;
    };
    let again = decode(&written).expect("what was written can be read");
    assert_eq!(encode(&again).ok(), Some(written));
    Some(read)
}

pub(crate) fn state(bytes: &[u8]) {
    if let Ok(cluster) = read_snapshot(bytes) {
        state_has_one_form(&cluster);
    }
}

pub(crate) fn state_has_one_form(cluster: &Cluster) {
    let written = written(cluster);
    let again = read_snapshot(written.as_slice()).expect("what was written can be read");
    assert!(written == self::written(&again), "it has two forms");
}

fn written(cluster: &Cluster) -> Vec<u8> {
    let mut bytes = Vec::new();
    write_snapshot(cluster, &mut bytes).expect("a state can be written");
    bytes
}

/// The hexadecimal lines of a golden file, sample after sample.
fn samples(golden: &str) -> Vec<Vec<u8>> {
    let mut samples = Vec::new();
    for sample in golden.split("\n\n") {
        let is_digits =
            |line: &&str| !line.is_empty() && line.bytes().all(|byte| byte.is_ascii_hexdigit());
        let digits: String = sample.lines().filter(is_digits).collect();
        let byte = |at: usize| u8::from_str_radix(&digits[at..at + 2], 16).expect("two digits");
        samples.push((0..digits.len()).step_by(2).map(byte).collect());
    }
    samples
}

pub(crate) fn commands() -> Vec<Vec<u8>> {
    samples(include_str!(
        "../../../coordinator/state-machine/golden/commands.txt"
    ))
}

pub(crate) fn answers() -> Vec<Vec<u8>> {
    samples(include_str!(
        "../../../coordinator/state-machine/golden/answers.txt"
    ))
}

pub(crate) fn states() -> Vec<Vec<u8>> {
    samples(include_str!(
        "../../../coordinator/state-machine/golden/snapshots.txt"
    ))
}

/// A state in which much has happened.
fn full() -> Cluster {
    let largest = states().into_iter().max_by_key(Vec::len);
    let bytes = largest.expect("there is a golden state");
    let mut cluster = read_snapshot(bytes.as_slice()).expect("a golden state can be read");
    let version = ClusterVersion::NEWEST;
    // Refused where it is committed already.
    let _ = cluster.apply(Command::SetClusterVersion { version });
    cluster
}
