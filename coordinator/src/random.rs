//! Unpredictable random numbers, derived from the standard library's hash seeds.

use std::hash::{BuildHasher, Hasher, RandomState};

pub(crate) fn random_u64() -> u64 {
    // Each `RandomState` has different keys; a thread's first keys come from the operating system.
    let mut hasher = RandomState::new().build_hasher();
    hasher.write_u32(std::process::id());
    hasher.finish()
}
