//! Integration tests of in-process coordinator clusters, with real sockets and data folders.
#![expect(clippy::unwrap_used, reason = "a test that can't go on should panic")]

mod chaos;
mod disks;
mod group;
mod http;
mod introductions;
mod invalid_changes;
mod leaders;
mod membership;
mod proxy;
#[expect(dead_code, reason = "the tests of sessions use all of it")]
#[path = "../support/http.rs"]
mod support;
