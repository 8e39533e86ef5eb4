//! The source ranks of a collective copy.

use std::collections::BTreeSet;
use std::sync::Arc;

use convoy_common::ids::Rank;
use convoy_common::order::mix;

use crate::error::{CollectiveError, Failure};

/// The ranks that already have the values to be copied. Every rank must pass the same set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holders(Arc<BTreeSet<Rank>>);

impl Holders {
    #[must_use]
    pub fn new(ranks: impl IntoIterator<Item = Rank>) -> Self {
        Self(Arc::new(ranks.into_iter().collect()))
    }

    /// Whether this rank holds the values.
    #[must_use]
    pub fn contains(&self, rank: Rank) -> bool {
        self.0.contains(&rank)
    }

    /// The lowest rank in the set.
    pub(crate) fn first(&self) -> Option<Rank> {
        self.0.first().copied()
    }

    /// A hash of the set, to detect ranks that disagree about it.
    pub(crate) fn digest(&self) -> u32 {
        let mixed = self
            .0
            .iter()
            .fold(0, |digest, rank| mix(digest ^ (u64::from(rank.0) + 1)));
        (mixed >> 32) as u32
    }

    /// Checks that the set is not empty and has only ranks of the group. Without a holder, a copy
    /// would deadlock.
    pub(crate) fn check(&self, world: u32) -> Result<(), CollectiveError> {
        let is_member = |rank: &Rank| rank.0 < world;
        if self.0.iter().all(is_member) && !self.0.is_empty() {
            return Ok(());
        }
        let holders = self.0.iter().copied().collect();
        Err(Failure::InvalidHolders { holders, world }.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holders(ranks: &[u32]) -> Holders {
        Holders::new(ranks.iter().copied().map(Rank))
    }

    #[test]
    fn digest_depends_on_the_set_but_not_on_its_order() {
        let sets = [holders(&[0]), holders(&[1]), holders(&[0, 1]), holders(&[])];
        let digests: BTreeSet<u32> = sets.iter().map(Holders::digest).collect();
        assert_eq!(digests.len(), sets.len());
        assert_eq!(holders(&[2, 0]).digest(), holders(&[0, 2, 0]).digest());
    }

    #[test]
    fn empty_set_and_unknown_rank_are_rejected() {
        assert!(holders(&[1]).check(2).is_ok());
        for invalid in [holders(&[]), holders(&[0, 2])] {
            let error = invalid.check(2).unwrap_err().to_string();
            assert!(error.contains("world size 2"), "{error}");
        }
    }
}
