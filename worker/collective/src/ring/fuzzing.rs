//! Entry points for fuzzing the ring's parsers with bytes instead of a socket.
//!
//! Each function re-encodes what it parsed, so that a mismatch between decoder and encoder is
//! detected.

use super::frame::FrameReader;
use super::wire;

/// Parses and re-encodes a handshake frame.
///
/// # Errors
/// If `bytes` doesn't start with a valid frame.
pub fn round_trip_handshake(mut bytes: &[u8]) -> Result<Vec<u8>, String> {
    match FrameReader::default().receive(&mut bytes) {
        Ok(Some(Ok(frame))) => Ok(frame.encode()),
        Ok(Some(Err(error))) => Err(error.to_string()),
        Ok(None) => Err("the frame is incomplete".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

/// Parses and re-encodes an operation header.
///
/// # Errors
/// If `bytes` doesn't start with a valid header.
pub fn round_trip_header(bytes: &[u8]) -> Result<Vec<u8>, String> {
    let header = bytes
        .first_chunk()
        .ok_or_else(|| format!("{} bytes are too few for a header", bytes.len()))?;
    wire::decode(header).map(|header| wire::encode(&header).to_vec())
}
