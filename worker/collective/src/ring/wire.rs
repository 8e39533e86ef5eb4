//! The wire format of the header that precedes each ring operation: fixed length, little-endian.

use crate::collective::OpTag;
use crate::element::{Dtype, ReduceOp};
use crate::operation::{Header, Op};

/// Marks the start of an operation, so that a misaligned stream is detected.
const MAGIC: u32 = 0x6d67_4f43;

pub(super) const HEADER_BYTES: usize = 48;

// The byte offsets of the header's fields.
const MAGIC_AT: usize = 0;
const DTYPE_AT: usize = 4;
const OP_AT: usize = 5;
const PHASE_AT: usize = 6;
const BUCKET_AT: usize = 8;
/// A copy stores the digest of its source ranks here. An all-reduce stores zero or, if it is sent
/// in chunks, the chunk's length.
const HOLDERS_AT: usize = 12;
const CHUNK_LENGTH_AT: usize = HOLDERS_AT;
const SEQUENCE_AT: usize = 16;
const GENERATION_AT: usize = 24;
const STEP_AT: usize = 32;
const ELEMENTS_AT: usize = 40;

pub(super) fn encode(header: &Header) -> [u8; HEADER_BYTES] {
    let mut bytes = [0; HEADER_BYTES];
    let mut put =
        |offset: usize, value: &[u8]| bytes[offset..offset + value.len()].copy_from_slice(value);
    put(MAGIC_AT, &MAGIC.to_le_bytes());
    put(DTYPE_AT, &[dtype_code(header.dtype)]);
    put(OP_AT, &[op_code(header.op)]);
    put(PHASE_AT, &[header.tag.phase]);
    if let Op::Copy { holders } = header.op {
        put(HOLDERS_AT, &holders.to_le_bytes());
    }
    put(BUCKET_AT, &header.tag.bucket.to_le_bytes());
    put(SEQUENCE_AT, &header.sequence.to_le_bytes());
    put(GENERATION_AT, &header.tag.generation.to_le_bytes());
    put(STEP_AT, &header.tag.step.to_le_bytes());
    put(ELEMENTS_AT, &header.elements.to_le_bytes());
    bytes
}

/// The header of a chunk with `length` bytes of an all-reduce; see `overlap`.
pub(super) fn encode_chunk(header: &Header, length: usize) -> [u8; HEADER_BYTES] {
    let length = u32::try_from(length).unwrap_or(u32::MAX).to_le_bytes();
    let mut bytes = encode(header);
    bytes[CHUNK_LENGTH_AT..][..length.len()].copy_from_slice(&length);
    bytes
}

/// The sequence number and the length in a chunk's header, both unchecked.
pub(super) fn chunk_extent(bytes: &[u8; HEADER_BYTES]) -> (u64, usize) {
    let sequence = u64::from_le_bytes(read_array(bytes, SEQUENCE_AT));
    let length = u32::from_le_bytes(read_array(bytes, CHUNK_LENGTH_AT));
    (sequence, length as usize)
}

/// Parses a header. The error describes what was found instead.
pub(super) fn decode(bytes: &[u8; HEADER_BYTES]) -> Result<Header, String> {
    let magic = u32::from_le_bytes(read_array(bytes, MAGIC_AT));
    if magic != MAGIC {
        return Err(format!(
            "wrong magic number: expected {MAGIC:#010x}, got {magic:#010x}"
        ));
    }
    let dtype = [Dtype::F32, Dtype::I32, Dtype::I64]
        .into_iter()
        .find(|dtype| dtype_code(*dtype) == bytes[DTYPE_AT]);
    let op = [ReduceOp::Sum, ReduceOp::Min, ReduceOp::Max]
        .map(Op::Reduce)
        .into_iter()
        .chain([Op::Copy {
            holders: u32::from_le_bytes(read_array(bytes, HOLDERS_AT)),
        }])
        .find(|op| op_code(*op) == bytes[OP_AT]);
    Ok(Header {
        sequence: u64::from_le_bytes(read_array(bytes, SEQUENCE_AT)),
        tag: OpTag {
            generation: u64::from_le_bytes(read_array(bytes, GENERATION_AT)),
            step: u64::from_le_bytes(read_array(bytes, STEP_AT)),
            phase: bytes[PHASE_AT],
            bucket: u32::from_le_bytes(read_array(bytes, BUCKET_AT)),
        },
        dtype: dtype.ok_or_else(|| format!("unknown element type {}", bytes[DTYPE_AT]))?,
        op: op.ok_or_else(|| format!("unknown operation {}", bytes[OP_AT]))?,
        elements: u64::from_le_bytes(read_array(bytes, ELEMENTS_AT)),
    })
}

fn read_array<const N: usize>(bytes: &[u8; HEADER_BYTES], offset: usize) -> [u8; N] {
    std::array::from_fn(|index| bytes[offset + index])
}

fn dtype_code(dtype: Dtype) -> u8 {
    match dtype {
        Dtype::F32 => 1,
        Dtype::I32 => 2,
        Dtype::I64 => 3,
    }
}

fn op_code(op: Op) -> u8 {
    match op {
        Op::Reduce(ReduceOp::Sum) => 1,
        Op::Reduce(ReduceOp::Min) => 2,
        Op::Reduce(ReduceOp::Max) => 3,
        Op::Copy { .. } => 4,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header() -> Header {
        let tag = OpTag {
            generation: 1 << 40,
            step: 2,
            phase: 3,
            bucket: 1 << 20,
        };
        Header {
            sequence: 5,
            tag,
            dtype: Dtype::I64,
            op: Op::Reduce(ReduceOp::Max),
            elements: 1 << 33,
        }
    }

    #[test]
    fn header_round_trips() {
        let copy = Header {
            op: Op::Copy {
                holders: 0x1234_5678,
            },
            ..header()
        };
        for header in [header(), copy] {
            assert_eq!(decode(&encode(&header)), Ok(header));
        }
    }

    #[test]
    fn invalid_header_error_names_the_bad_field() {
        let corrupt_and_decode = |offset: usize| {
            let mut bytes = encode(&header());
            bytes[offset] = 0xee;
            decode(&bytes).unwrap_err()
        };
        assert!(corrupt_and_decode(MAGIC_AT).contains("magic number"));
        assert!(corrupt_and_decode(DTYPE_AT).contains("element type 238"));
        assert!(corrupt_and_decode(OP_AT).contains("unknown operation 238"));
    }
}
