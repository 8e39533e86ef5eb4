//! Data types for debugging a job after the fact: the per-sample losses that workers record, the
//! results of recomputing (replaying) a step, and profiles.
//!
//! Steps are numbered from 1 here, as in all user-facing output: step N produces the state after N
//! steps. **Absent:** this crate uses no libtorch, Python, sockets or files.

pub mod diagnosis;
pub mod inspection;
pub mod losses;
pub mod picture;
pub mod profile;
pub mod protocol;
