//! The members of a committed generation (a fixed set of workers that train a job together),
//! searchable in logarithmic time.

use std::ops::Deref;
use std::sync::Arc;

use convoy_common::ids::WorkerRef;
use serde::{Deserialize, Serialize, Serializer};

use crate::records::Member;

/// The members are ordered by rank, and serialized as a plain list. Clones share the list, so that
/// copying a job does not copy the members of all its generations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "Vec<Member>")]
pub struct Members {
    by_rank: Arc<[Member]>,
    /// Whether the list is not sorted by worker id, so that it needs a linear search. Leaders
    /// assign ranks in the order of worker ids, but `apply` accepts any order.
    is_unsorted: bool,
}

impl Members {
    /// The entry of exactly this worker process, not of an earlier or later one with the same id.
    #[must_use]
    pub fn find(&self, worker: &WorkerRef) -> Option<&Member> {
        if self.is_unsorted {
            return self.iter().find(|member| member.worker == *worker);
        }
        let index = self.partition_point(|member| member.worker.worker < worker.worker);
        self.get(index).filter(|member| member.worker == *worker)
    }

    #[must_use]
    pub fn has(&self, worker: &WorkerRef) -> bool {
        self.find(worker).is_some()
    }
}

impl From<Vec<Member>> for Members {
    fn from(members: Vec<Member>) -> Self {
        Self {
            is_unsorted: !members.is_sorted_by_key(|member| member.worker.worker),
            by_rank: members.into(),
        }
    }
}

impl Deref for Members {
    type Target = [Member];

    fn deref(&self) -> &[Member] {
        &self.by_rank
    }
}

impl<'a> IntoIterator for &'a Members {
    type Item = &'a Member;
    type IntoIter = std::slice::Iter<'a, Member>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl Serialize for Members {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self)
    }
}

#[cfg(test)]
mod tests {
    use convoy_common::ids::{Incarnation, Rank, WorkerId};

    use super::*;

    #[test]
    fn exact_incarnations_are_found_in_any_order_of_ranks() {
        let worker = |id, incarnation| WorkerRef {
            job: "talk-1".to_owned().try_into().unwrap(),
            worker: WorkerId(id),
            incarnation: Incarnation(incarnation),
        };
        for ids in [[1, 3, 4], [4, 1, 3]] {
            let list = Vec::from_iter((0..).zip(ids).map(|(rank, id)| Member {
                worker: worker(id, 7),
                rank: Rank(rank),
                data_address: String::new(),
                shards: Vec::new(),
            }));
            let members = Members::from(list);
            for id in 0..6 {
                assert_eq!(members.has(&worker(id, 7)), ids.contains(&id));
                assert!(!members.has(&worker(id, 8)));
            }
        }
    }
}
