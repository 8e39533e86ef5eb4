//! Rings over loopback, and GPUs above them: what they compute, whom they let in, and how they end.
#![expect(clippy::unwrap_used, reason = "a test that can not go on should panic")]

mod breaking;
mod cable;
mod copies;
mod devices;
mod fencing;
mod keyed;
mod shrink;
mod sums;
mod world;
