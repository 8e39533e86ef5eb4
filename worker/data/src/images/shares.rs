//! Chooses which training images are held out as a test or validation split. Each name is hashed to
//! a number from 0 to 1, and a split's *share* is a range of those numbers. With `data.lazy_index`,
//! whole tar shards are chosen by their file names instead, because the images' names are not known
//! and a shard's blocks must stay together.
//!
//! **Invariant:** adding data never moves an existing image from one split to another.

use std::ops::Range;
use std::path::Path;

use convoy_common::order::mix;
use convoy_common::spec::ImagesSpec;

/// Whether the test or validation split is taken from the training files.
pub(crate) fn has_share(spec: &ImagesSpec) -> bool {
    spec.test.is_none() || spec.validation_share.is_some()
}

/// Whether `hash`, scaled to 0..1, falls within `shares`.
pub(crate) fn is_in_shares(hash: blake3::Hash, shares: &Range<f64>) -> bool {
    // Scale shares from 0..1 to 32-bit integers, to compare them with the top half of the hash.
    let bound = |share: f64| (share * (1_u64 << 32) as f64) as u64;
    let bounds = bound(shares.start)..bound(shares.end);
    let hash = hash.as_bytes().first_chunk().copied().unwrap_or_default();
    bounds.contains(&(mix(u64::from_le_bytes(hash)) >> 32))
}

/// For each shard, whether the hash of its file name is within `shares`. The shard's folder does
/// not matter.
pub(crate) fn shards_in_shares<'a>(
    shards: impl Iterator<Item = &'a Path>,
    shares: Range<f64>,
) -> Vec<bool> {
    let is_selected = |shard: &Path| {
        let name = shard.file_name().unwrap_or_default();
        is_in_shares(blake3::hash(name.as_encoded_bytes()), &shares)
    };
    shards.map(is_selected).collect()
}
