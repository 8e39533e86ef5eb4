//! Fuzz target for the handshake frames and operation headers that workers exchange in the
//! all-reduce ring.

use convoy_collective::fuzzing;

pub(crate) fn fuzz_frame(bytes: &[u8]) {
    for reencode in [fuzzing::round_trip_handshake, fuzzing::round_trip_header] {
        if let Ok(encoded) = reencode(bytes) {
            assert_eq!(reencode(&encoded).as_ref(), Ok(&encoded));
        }
    }
}

pub(crate) fn frame_seeds() -> Vec<Vec<u8>> {
    let attempt = [7u64, 8].map(u64::to_le_bytes).concat();
    let nonce = [3; 32];
    // Attempt; sender's rank and world size; sender's incarnation; recipient's rank and
    // incarnation.
    let identities = [
        &attempt,
        &[1, 0, 0, 0, 4, 0, 0, 0][..],
        &[9; 8],
        &[2, 0, 0, 0],
        &[5; 8],
    ]
    .concat();
    let hello = [&identities, &[0][..], b"fashion-mnist-12"].concat();
    let hello_with_nonce = [&identities, &[1][..], &nonce, b"fashion-mnist-12"].concat();
    vec![
        frame(1, &hello),
        frame(1, &hello_with_nonce),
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
    let header = [b"CNVYRING", &[3, 0, kind, 0][..], &length.to_le_bytes()];
    [&header.concat(), body].concat()
}

/// The header of an operation on 1,000 elements of `dtype`.
fn operation(dtype: u8, kind: u8, holders: u32) -> Vec<u8> {
    let mut bytes = b"COgm".to_vec();
    bytes.extend([dtype, kind, 1, 0, 3, 0, 0, 0]);
    bytes.extend(holders.to_le_bytes());
    bytes.extend([5u64, 1, 469, 1_000].map(u64::to_le_bytes).concat());
    bytes
}
