//! A job's own Python packages. [`pin`] resolves them once with uv, and adds the result to the
//! job's code as a lock file (PEP 751). Each machine builds a [`JobEnvironment`] from that file.
//!
//! **Invariant:** everything that a job contributes to a build is part of the build's cache key.
//! That includes who can write to its [`DownloadCache`]. A member's job therefore can't alter the
//! environment that another user's job gets.
//!
//! This crate does no sandboxing: a [`Build`] only supplies the commands, and the caller runs them.

mod build_settings;
mod environment;
mod error;
mod layer;
mod lock;
mod resolution;
mod shared_locks;
mod uv;

pub use environment::{DownloadCache, Installer, JobEnvironment};
pub use error::PackagesError;
pub use layer::{Build, Layer};
pub use lock::Lock;
pub use resolution::{find_packages_file, pin};
pub use shared_locks::SharedLocks;
pub use uv::Uv;
