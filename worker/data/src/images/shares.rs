//! Held-out shares of whole tar shards, for `data.lazy_index`. They need no sample's name, and cut
//! no block.

use std::ops::Range;
use std::path::Path;

use convoy_common::spec::ImagesSpec;

/// Keeps `(0.1 + 0.2) * 10` from being rounded up to 4.
const ROUNDING_TOLERANCE: f64 = 1e-9;

/// Whether the test or validation split is taken from the training files.
pub(crate) fn has_share(spec: &ImagesSpec) -> bool {
    spec.test.is_none() || spec.validation_share.is_some()
}

/// For each shard, whether it is within `shares`, a part of 0..1. Shards are ranked by the hashes
/// of their file names, so the choice does not depend on their folder.
pub(crate) fn shards_in_shares<'a>(
    shards: impl Iterator<Item = &'a Path>,
    shares: Range<f64>,
) -> Vec<bool> {
    let hash = |shard: &Path| {
        let name = shard.file_name().unwrap_or_default();
        *blake3::hash(name.as_encoded_bytes()).as_bytes()
    };
    let mut ranked: Vec<(_, usize)> = shards.map(hash).zip(0..).collect();
    ranked.sort_unstable();
    let rank_at = |share: f64| (share * ranked.len() as f64 - ROUNDING_TOLERANCE).ceil() as usize;
    let ranks = rank_at(shares.start)..rank_at(shares.end);
    let mut is_selected = vec![false; ranked.len()];
    for (rank, (_, shard)) in ranked.iter().enumerate() {
        is_selected[*shard] = ranks.contains(&rank);
    }
    is_selected
}
