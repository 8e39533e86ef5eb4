//! What neighbours in the ring of workers say.

use convoy_collective::fuzzing;

pub(crate) fn said(bytes: &[u8]) {
    for read in [fuzzing::round_trip_handshake, fuzzing::round_trip_header] {
        if let Ok(written) = read(bytes) {
            assert_eq!(read(&written).as_ref(), Ok(&written));
        }
    }
}

pub(crate) fn examples() -> Vec<Vec<u8>> {
    let numbers = [7u64, 8].map(u64::to_le_bytes).concat();
    let nonce = [3; 32];
    // Attempt; rank, world; incarnation; the rank that is meant and its incarnation.
    let names = [
        &numbers,
        &[1, 0, 0, 0, 4, 0, 0, 0][..],
        &[9; 8],
        &[2, 0, 0, 0],
        &[5; 8],
    ]
    .concat();
    let hello = [&names, &[0][..], b"fashion-mnist-12"].concat();
    let guarded = [&names, &[1][..], &nonce, b"fashion-mnist-12"].concat();
    vec![
        frame(1, &hello),
        frame(1, &guarded),
        frame(2, &[]),
        frame(3, b"\x01attempt: 1.1 came, 1.2 expected"),
        frame(4, &[4; 64]),
        frame(5, &[5; 32]),
        operation(1, 1, 0),
        operation(3, 4, 2),
    ]
}

fn frame(kind: u8, body: &[u8]) -> Vec<u8> {
    let length = u16::try_from(body.len()).expect("a short body");
    let header = [b"CNVYRING", &[2, 0, kind, 0][..], &length.to_le_bytes()];
    [&header.concat(), body].concat()
}

/// The header of an operation with 1,000 numbers of this type.
fn operation(dtype: u8, kind: u8, holders: u32) -> Vec<u8> {
    let mut bytes = b"COgm".to_vec();
    bytes.extend([dtype, kind, 1, 0, 3, 0, 0, 0]);
    bytes.extend(holders.to_le_bytes());
    bytes.extend([5u64, 1, 469, 1_000].map(u64::to_le_bytes).concat());
    bytes
}
