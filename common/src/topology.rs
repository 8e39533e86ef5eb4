//! Determines which workers of a training group are connected to each other. All form a ring, and
//! large groups add *shortcuts*: extra connections over which an all-reduce takes a logarithmic
//! number of hops.
//!
//! To find the shortcuts, the range of ranks is halved recursively. On the way back up, each pair
//! of halves is *merged* by interleaving them: the members of the lower half take the even
//! positions, those of the upper half the odd ones. Members at adjacent positions are *partners*,
//! and have a shortcut.
//!
//! **Invariant:** coordinators and workers compute the same partners.

use std::collections::BTreeSet;
use std::ops::Range;

use crate::ids::Rank;

/// In smaller groups, shortcuts would save one hop at most, and take time to connect.
pub const MIN_WORLD_FOR_SHORTCUTS: u32 = 5;

/// A member has at most two partners in each merge.
pub const MAX_PARTNERS: usize = 2 * u32::BITS as usize;

/// The other end of a shortcut, and the merge in which the two meet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Partner {
    pub rank: Rank,
    /// The number of members in the merge, that is, in both halves together.
    pub merged_size: u32,
    /// The partner's position in the merge.
    pub position: u32,
    pub own_position: u32,
}

#[must_use]
pub fn has_shortcuts(members: usize) -> bool {
    members >= MIN_WORLD_FOR_SHORTCUTS as usize
}

/// The next and the previous rank in the ring. `rank` must be less than `world`.
#[must_use]
pub fn ring_neighbours(rank: Rank, world: u32) -> [Rank; 2] {
    let previous = rank.0.checked_sub(1).unwrap_or(world - 1);
    [Rank((rank.0 + 1) % world), Rank(previous)]
}

/// The partners of `rank`, from the smallest merge to the largest. If all members exchange data
/// with their partners in this order, or all in the reverse order, they can't deadlock.
#[must_use]
pub fn partners(rank: Rank, world: u32) -> Vec<Partner> {
    let mut partners = Vec::new();
    if world >= MIN_WORLD_FOR_SHORTCUTS {
        add_partners(rank, 0..world, &mut partners);
    }
    partners
}

/// `rank` itself, its ring neighbours and its partners. `rank` must be less than `world`.
#[must_use]
pub fn neighbourhood(rank: Rank, world: u32) -> BTreeSet<Rank> {
    let mut ranks = BTreeSet::from(ring_neighbours(rank, world));
    ranks.insert(rank);
    ranks.extend(partners(rank, world).iter().map(|partner| partner.rank));
    ranks
}

/// Adds the partners of `rank` within `ranks`, and returns its position in the merge of `ranks`.
///
/// For example, the ranks `0..5` have the halves `0..3` and `3..5`. Their own merges are in the
/// orders `0 2 1` and `3 4`, so the merge of all five is `0 3 2 4 1`.
fn add_partners(rank: Rank, ranks: Range<u32>, partners: &mut Vec<Partner>) -> u32 {
    let merged_size = ranks.end - ranks.start;
    if merged_size == 1 {
        return 0;
    }
    let [lower, upper] = halves(&ranks);
    // The recursion gives the rank's position within its half, which the interleaving doubles.
    // `first` is the position that pairs with it (0 with 1, 2 with 3, and so on), and `second` is
    // the position on its other side.
    let (own_position, first, second) = if lower.contains(&rank.0) {
        let even = 2 * add_partners(rank, lower, partners);
        (even, even + 1, even.checked_sub(1))
    } else {
        let odd = 2 * add_partners(rank, upper, partners) + 1;
        (odd, odd - 1, Some(odd + 1))
    };
    // Halves of equal size pair up exactly, so only an odd-sized merge has a second partner.
    let second = second.filter(|_| merged_size % 2 == 1);
    for position in [first].into_iter().chain(second) {
        // The last position of an odd-sized merge has no successor.
        if position < merged_size {
            partners.push(Partner {
                rank: rank_at(position, &ranks),
                merged_size,
                position,
                own_position,
            });
        }
    }
    own_position
}

/// The rank at `position` in the merge of `ranks`.
fn rank_at(position: u32, ranks: &Range<u32>) -> Rank {
    match position {
        0 => Rank(ranks.start),
        // Undo the interleaving: the parity selects the half, and `position / 2` is the position
        // within that half.
        _ => rank_at(position / 2, &halves(ranks)[position as usize % 2]),
    }
}

/// The lower and the upper half. If the size is odd, the lower half is the larger one.
fn halves(ranks: &Range<u32>) -> [Range<u32>; 2] {
    let middle = ranks.start + (ranks.end - ranks.start).div_ceil(2);
    [ranks.start..middle, middle..ranks.end]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn partner_ranks(rank: u32, world: u32) -> Vec<u32> {
        Vec::from_iter(partners(Rank(rank), world).iter().map(|one| one.rank.0))
    }

    #[test]
    fn partners_are_mutual_distinct_and_logarithmically_few() {
        for world in (1..70u32).chain([1_023, 1_025]) {
            for rank in 0..world {
                let ranks = partner_ranks(rank, world);
                assert!(ranks.len() <= 2 * world.next_power_of_two().ilog2() as usize);
                assert_eq!(BTreeSet::from_iter(&ranks).len(), ranks.len());
                for other in ranks {
                    assert!(other != rank && partner_ranks(other, world).contains(&rank));
                }
            }
            // Rank 0 could not distinguish such a shortcut from the ring's connection.
            assert!(!partner_ranks(0, world).contains(&(world - 1)));
        }
    }

    #[test]
    fn partners_follow_the_merges() {
        assert!(partner_ranks(1, 4).is_empty());
        assert_eq!(partner_ranks(2, 5), [0, 1, 4, 3]);
        assert_eq!(partner_ranks(5, 64), [4, 7, 1, 13, 21, 37]);
    }
}
