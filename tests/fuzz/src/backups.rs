//! Fuzz target for backup files of the coordinator's state.

use convoy_coordinator::backup::Backup;
use convoy_state_machine::codec::read_snapshot;

use crate::state::{assert_state_round_trips, snapshot_seeds};

/// The checksum would reject nearly every mutation, so the input is also tried with a corrected
/// one.
pub(crate) fn fuzz_backup(bytes: &[u8]) {
    let content = &bytes[..bytes.len().saturating_sub(blake3::OUT_LEN)];
    let with_checksum = [content, blake3::hash(content).as_bytes()].concat();
    for bytes in [bytes, &with_checksum] {
        if let Ok(mut backup) = Backup::decode(bytes) {
            backup.cluster.recover(backup.unix_ms);
            assert_state_round_trips(&backup.cluster);
        }
    }
}

pub(crate) fn backup_seeds() -> Vec<Vec<u8>> {
    let clusters = snapshot_seeds().into_iter();
    let clusters = clusters.filter_map(|bytes| read_snapshot(bytes.as_slice()).ok());
    let encode = |cluster| {
        let unix_ms = 1_800_000_000_000;
        let encoded = Backup {
            unix_ms,
            cluster,
            authority: None,
        }
        .encode();
        encoded.expect("a golden state can be written")
    };
    clusters.map(encode).collect()
}
