//! Works out which worker of a group owns which data shards (parts of each batch), and which
//! workers lack the training state. In a large group, the coordinator tells each worker about only
//! some of the others, so the workers gather the rest from each other.

use std::ops::Range;

use convoy_collective::{Collective, CollectiveError};
use convoy_common::ids::Rank;
use convoy_membership::{Member, MemberList};

use super::exchange::{GroupExchange, Topic};

/// The roles in a group. Identical on all members.
#[derive(Debug, Default)]
pub(super) struct Roles {
    /// The data shards of each rank. The range is empty for a spare worker.
    pub(super) shards: Vec<Range<u32>>,
    /// The ranks that lack the state, ascending.
    pub(super) receivers: Vec<Rank>,
}

impl Roles {
    /// Collects the roles. All members must call this together. `receivers` covers only the members
    /// in `members.listed`.
    pub(super) fn gather(
        group: &dyn Collective,
        members: &MemberList,
        own_index: usize,
        receivers: &[Rank],
    ) -> Result<Self, CollectiveError> {
        // Without shortcut connections, `members.listed` is the whole group.
        if !members.has_shortcuts {
            return Ok(Self {
                shards: members.listed.iter().map(shard_range).collect(),
                receivers: receivers.to_vec(),
            });
        }
        let Range { start, end } = shard_range(&members.listed[own_index]);
        let is_receiver = receivers.contains(&group.rank());
        let own_row = [start.into(), end.into(), is_receiver.into()];
        let rows = GroupExchange::new(Topic::Roles, group).all_gather_rows(own_row)?;
        let mut roles = Self::default();
        for (rank, [start, end, is_receiver]) in (0..).zip(rows) {
            roles.shards.push(start as u32..end as u32);
            if is_receiver != 0 {
                roles.receivers.push(Rank(rank));
            }
        }
        Ok(roles)
    }

    /// The number of members that are not spares.
    pub(super) fn owners(&self) -> u32 {
        self.shards.iter().filter(|owned| !owned.is_empty()).count() as u32
    }
}

/// A member's data shards, which are contiguous, as a range.
fn shard_range(member: &Member) -> Range<u32> {
    let ends = member.shards.first().zip(member.shards.last());
    ends.map_or(0..0, |(first, last)| first.0..last.0.saturating_add(1))
}
