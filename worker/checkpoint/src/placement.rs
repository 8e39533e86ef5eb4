//! Distributes a checkpoint's tensors over the ranks that write them, balanced by size.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use convoy_common::ids::Rank;

/// Returns the rank that writes each tensor. Assigns the largest tensors first, each to the least
/// loaded rank (Graham, "Bounds on Multiprocessing Timing Anomalies", 1969). Deterministic, so all
/// ranks agree. Loads differ by at most the size of the largest tensor.
///
/// # Panics
/// If `world` is 0.
#[must_use]
pub fn assign_to_ranks(bytes_per_tensor: &[usize], world: u32) -> Vec<Rank> {
    assert!(
        world > 0,
        "no rank to write {} tensors",
        bytes_per_tensor.len()
    );
    // The bytes assigned to each rank so far. The least loaded rank sorts first.
    let mut loads: BTreeSet<(usize, Rank)> = (0..world).map(|rank| (0, Rank(rank))).collect();
    let mut largest_first: Vec<usize> = (0..bytes_per_tensor.len()).collect();
    largest_first.sort_by_key(|index| (Reverse(bytes_per_tensor[*index]), *index));
    let mut owners = vec![Rank(0); bytes_per_tensor.len()];
    for index in largest_first {
        if let Some((load, rank)) = loads.pop_first() {
            owners[index] = rank;
            loads.insert((load + bytes_per_tensor[index], rank));
        }
    }
    owners
}
