//! Integration tests of the TCP ring (over loopback) and GPU groups: results, handshakes and
//! failures.
#![expect(clippy::unwrap_used, reason = "a test that can not go on should panic")]

mod copies;
mod devices;
mod encrypted;
mod failures;
mod fencing;
mod fixture;
mod keyed;
mod overlap;
mod proxy;
mod shortcuts;
mod shrink;
mod sums;
