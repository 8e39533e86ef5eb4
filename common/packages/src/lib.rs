//! A job's own Python packages. [`pin`] resolves them once with uv, and adds the result to the
//! job's code as a lock file (PEP 751). Each machine builds a [`JobEnvironment`] from that file.
//!
//! **Invariant:** all that a job contributes to a build is part of the build's cache key. So no job
//! can change the environment that another one gets.
//!
//! **Absent:** sandboxes. Callers run the commands of a [`Build`].

mod environment;
mod error;
mod layer;
mod lock;
mod resolution;
mod uv;

pub use environment::{Installer, JobEnvironment};
pub use error::PackagesError;
pub use layer::{Build, Layer};
pub use lock::Lock;
pub use resolution::{find_packages_file, pin};
pub use uv::Uv;
