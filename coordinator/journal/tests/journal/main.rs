//! Integration tests of the write-ahead log and snapshots through their public API, mainly on a
//! simulated disk.
#![expect(clippy::unwrap_used, reason = "a test that can't go on should panic")]

mod corruption;
mod crashes;
mod fixture;
mod full_disk;
mod golden;
mod log;
mod model;
mod recovery;
