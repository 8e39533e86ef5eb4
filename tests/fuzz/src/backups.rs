//! Backup files.

use convoy_coordinator::backup::Backup;
use convoy_state_machine::codec::read_snapshot;

use crate::state::{state_has_one_form, states};

/// The checksum would stop nearly every mutation, so the bytes are also tried with a right one.
pub(crate) fn backup(bytes: &[u8]) {
    let content = &bytes[..bytes.len().saturating_sub(blake3::OUT_LEN)];
    let sealed = [content, blake3::hash(content).as_bytes()].concat();
    for bytes in [bytes, &sealed] {
        if let Ok(mut backup) = Backup::decode(bytes) {
            backup.cluster.recover(backup.unix_ms);
            state_has_one_form(&backup.cluster);
        }
    }
}

pub(crate) fn backups() -> Vec<Vec<u8>> {
    let clusters = states().into_iter();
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
