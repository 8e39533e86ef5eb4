//! Tests of how a job's packages are pinned and how their builds are planned, without the real uv.
//! `tests/processes/commands/packages.rs` has the tests that install packages.
#![expect(clippy::unwrap_used, reason = "a test that can't go on should panic")]

mod environments;
mod project;
mod resolution;
