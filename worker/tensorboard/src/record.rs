//! Frames events as consecutive records in TensorFlow's `TFRecord` format.
//!
//! A record is the length of its data (u64), a checksum of the length, the data, and a checksum of
//! the data; all little-endian. Checksums are CRC-32C, masked since data may hold checksums itself
//! (`tensorflow/core/lib/io/record_writer.h`).

use prost::Message;

use crate::event::Event;

/// `kMaskDelta` of `tensorflow/core/lib/hash/crc32c.h`.
const MASK_DELTA: u32 = 0xa282_ead8;

/// Appends `event` to `records` as one record.
pub(crate) fn append_record(records: &mut Vec<u8>, event: &Event) {
    let data = event.encode_to_vec();
    let length = (data.len() as u64).to_le_bytes();
    records.extend_from_slice(&length);
    records.extend_from_slice(&masked_crc(&length));
    records.extend_from_slice(&data);
    records.extend_from_slice(&masked_crc(&data));
}

fn masked_crc(bytes: &[u8]) -> [u8; 4] {
    let crc = crc32c::crc32c(bytes);
    crc.rotate_right(15).wrapping_add(MASK_DELTA).to_le_bytes()
}
