//! The handshake of a new worker group: its members agree on a start time and on a feature version
//! that all their builds support.

use convoy_collective::{Collective, CollectiveError};
use convoy_engine::GroupVersion;

use super::exchange::{GroupExchange, Topic};

/// Returns rank 0's clock and the group's version.
///
/// One `Max` all-reduce carries both. Index 0 has rank 0's clock. At index 1 each member sends its
/// version negated, so that the maximum is the lowest version.
///
/// This is compatible with the first release, whose workers read only index 0 and send 0 or their
/// clock at index 1. Any such non-negative value means version 0.
pub(super) fn handshake(
    group: &dyn Collective,
    unix_ms: i64,
) -> Result<(u64, GroupVersion), CollectiveError> {
    let mut values = vec![-GroupVersion::NEWEST.0; group.world() as usize];
    if group.rank().0 == 0 {
        values[0] = unix_ms;
    }
    let reduced = GroupExchange::new(Topic::Handshake, group).all_reduce_max(values)?;
    let version = match reduced.get(1) {
        Some(&negated) => GroupVersion(-negated.min(0)),
        // This worker is the only member.
        None => GroupVersion::NEWEST,
    };
    Ok((reduced[0].unsigned_abs(), version))
}

#[cfg(test)]
mod tests {
    use convoy_collective::InProcess;

    use super::*;

    #[test]
    fn first_release_worker_at_any_rank_lowers_the_version_and_gets_the_same_clock() {
        for old_rank in [None, Some(0), Some(1), Some(2)] {
            let version = old_rank.map_or(GroupVersion::NEWEST, |_| GroupVersion(0));
            std::thread::scope(|scope| {
                for (rank, group) in (0..).zip(InProcess::group(3)) {
                    scope.spawn(move || match Some(rank) == old_rank {
                        true => assert_eq!(
                            GroupExchange::new(Topic::Handshake, &group)
                                .all_gather(100 + rank)
                                .unwrap()[0],
                            100
                        ),
                        false => assert_eq!(handshake(&group, 100 + rank).unwrap(), (100, version)),
                    });
                }
            });
        }
    }
}
