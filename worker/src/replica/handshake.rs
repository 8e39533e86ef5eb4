//! The handshake of a new worker group: its members agree on a start time and on a feature version
//! that all their builds support.

use convoy_collective::{Collective, CollectiveError};
use convoy_training::Trainer;

use super::exchange::{GroupExchange, Topic};
use super::handover::legacy::LegacyLayout;

/// The feature level that all members support. Builds differ during an upgrade, so behaviour that
/// must match across members is gated on this.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct GroupVersion(i64);

impl GroupVersion {
    /// Evaluations add up results by class, and slices name the classes.
    pub(super) const CLASSES: Self = Self(1);
    /// Evaluations of classifiers have standard metrics too.
    const STANDARD_METRICS: Self = Self(2);
    /// Steps and evaluations count skipped samples, and handovers carry the counts.
    pub(super) const SKIPPED_SAMPLES: Self = Self(2);
    /// Results by class are added up beyond 1,000 classes too.
    pub(super) const MANY_CLASSES: Self = Self(2);
    /// GPUs reduce all parts of a step by NCCL, and shrink their communicators after a loss.
    pub(super) const NCCL_STEPS: Self = Self(3);
    /// The metadata of a handover is a protobuf message.
    const HANDOVER_MESSAGE: Self = Self(4);
    const NEWEST: Self = Self::HANDOVER_MESSAGE;

    /// How many of [`Trainer::metric_names`] such a group measures and hands over.
    pub(super) fn metric_count(self, trainer: &Trainer) -> usize {
        match self < Self::STANDARD_METRICS && trainer.task().is_classifier {
            true => trainer.custom_metric_count(),
            false => trainer.metric_names().len(),
        }
    }

    /// The layout of handover metadata, if such a group is too old for the message.
    pub(super) fn legacy_handover(self, trainer: &Trainer) -> Option<LegacyLayout> {
        (self < Self::HANDOVER_MESSAGE).then(|| LegacyLayout {
            metric_count: self.metric_count(trainer),
            has_skipped_samples: self >= Self::SKIPPED_SAMPLES,
        })
    }
}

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
