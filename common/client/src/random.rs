//! Random numbers for ids and jitter. Not for secrets or anything that affects training.

use std::hash::{BuildHasher, Hasher, RandomState};

/// A random number, for example for an agent's incarnation or a client id.
#[must_use]
pub fn random_u64() -> u64 {
    // Each `RandomState` has different keys; a thread's first pair comes from the operating system.
    let mut hasher = RandomState::new().build_hasher();
    hasher.write_u32(std::process::id());
    hasher.finish()
}
