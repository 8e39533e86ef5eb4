//! What the members of a new group tell each other: the time, and what their builds understand.

use convoy_collective::{Collective, CollectiveError};
use convoy_training::Trainer;

use super::folders::{Talk, Topic};

/// What all members of a group understand. During an upgrade they are of different builds, so whatever they have to do alike waits for a version.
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
    const NEWEST: Self = Self::NCCL_STEPS;

    /// How many of [`Trainer::metric_names`] such a group measures and hands over.
    pub(super) fn metric_count(self, trainer: &Trainer) -> usize {
        match self < Self::STANDARD_METRICS && trainer.task().is_classifier {
            true => trainer.custom_metric_count(),
            false => trainer.metric_names().len(),
        }
    }
}

/// The clock of rank 0, and the group's version.
///
/// Workers of the first release put their clocks at their ranks and 0 elsewhere, and read the first place only. So the version travels negated in the
/// other places: the maximum is that of the oldest member.
pub(super) fn greet(
    group: &dyn Collective,
    unix_ms: i64,
) -> Result<(u64, GroupVersion), CollectiveError> {
    let mut said = vec![-GroupVersion::NEWEST.0; group.world() as usize];
    if group.rank().0 == 0 {
        said[0] = unix_ms;
    }
    let heard = Talk::about(Topic::Clocks, group).all(said)?;
    let version = heard.get(1).map_or(GroupVersion::NEWEST, |oldest| {
        GroupVersion(-*oldest.min(&0))
    });
    Ok((heard[0].unsigned_abs(), version))
}

#[cfg(test)]
mod tests {
    use convoy_collective::InProcess;

    use super::*;

    #[test]
    fn one_worker_of_the_first_release_at_any_rank_lowers_the_version_and_reads_the_same_clock() {
        for old in [None, Some(0), Some(1), Some(2)] {
            let version = old.map_or(GroupVersion::NEWEST, |_| GroupVersion(0));
            std::thread::scope(|scope| {
                for (rank, group) in (0..).zip(InProcess::group(3)) {
                    scope.spawn(move || match Some(rank) == old {
                        true => assert_eq!(
                            Talk::about(Topic::Clocks, &group).each(100 + rank).unwrap()[0],
                            100
                        ),
                        false => assert_eq!(greet(&group, 100 + rank).unwrap(), (100, version)),
                    });
                }
            });
        }
    }
}
