//! Compares digests (hashes of state or results) that should be equal on all workers of a job, and
//! finds the workers that differ from the majority.

use std::collections::BTreeMap;
use std::fmt;

use convoy_common::ids::{JobId, WorkerId};
use convoy_common::units::MAX_LISTED;

use crate::membership::WorkerLocation;
use crate::records::Digest;

/// Workers grouped by the digest that they reported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DigestMismatch {
    job: JobId,
    /// What was compared, e.g. "the digest of their state after step 100".
    subject: String,
    /// Each distinct digest with the workers that reported it, in the order of first report. There
    /// are at least two.
    groups: Vec<(Digest, Vec<WorkerLocation>)>,
}

impl DigestMismatch {
    /// `None` if all digests are equal.
    #[must_use]
    pub fn detect<'a>(
        job: &JobId,
        subject: impl Into<String>,
        reports: impl IntoIterator<Item = (WorkerLocation, &'a Digest)>,
    ) -> Option<Self> {
        let mut groups: Vec<(Digest, Vec<WorkerLocation>)> = Vec::new();
        // The index of each digest in `groups`. A new digest gets the index after the last group.
        let mut indexes = BTreeMap::new();
        for (reporter, digest) in reports {
            let index = *indexes.entry(digest).or_insert(groups.len());
            match groups.get_mut(index) {
                Some((_, group)) => group.push(reporter),
                None => groups.push((digest.clone(), vec![reporter])),
            }
        }
        (groups.len() > 1).then(|| Self {
            job: job.clone(),
            subject: subject.into(),
            groups,
        })
    }

    /// The workers that differ from the majority, each with a reason. Empty if there is no strict
    /// majority.
    #[must_use]
    pub fn minority(&self) -> Vec<(WorkerId, String)> {
        let total: usize = self.groups.iter().map(|(_, group)| group.len()).sum();
        let mut groups = self.groups.iter();
        let Some((majority_digest, majority)) = groups.find(|(_, group)| 2 * group.len() > total)
        else {
            return Vec::new();
        };
        let others = self
            .groups
            .iter()
            .filter(|(digest, _)| digest != majority_digest);
        let outliers = others.flat_map(|(digest, group)| {
            group.iter().map(move |outlier| {
                let (subject, agreed) = (&self.subject, majority.len());
                let reason =
                    format!("{subject} was {digest} on {outlier}, but {majority_digest} on {agreed} of {total} workers");
                (outlier.worker, reason)
            })
        });
        outliers.collect()
    }
}

impl fmt::Display for DigestMismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            job,
            subject,
            groups,
        } = self;
        write!(f, "workers of job {job} differ in {subject}: ")?;
        for (index, (digest, group)) in groups.iter().enumerate() {
            let names: Vec<String> = group.iter().map(WorkerLocation::to_string).collect();
            let separator = if index == 0 { "" } else { "; " };
            let names = match names.as_slice() {
                [first, others @ ..] if names.len() > MAX_LISTED => {
                    format!("{first} and {} more", others.len())
                }
                _ => names.join(" and "),
            };
            write!(f, "{separator}{digest} on {names}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use convoy_common::ids::NodeId;

    use super::*;

    fn mismatch(digests: &[u8]) -> Option<DigestMismatch> {
        let digests: Vec<Digest> = digests.iter().map(|byte| Digest(vec![*byte])).collect();
        let workers = (0..).map(|id| WorkerLocation {
            worker: WorkerId(id),
            node: NodeId::try_from(format!("n{id}")).unwrap(),
        });
        let job = JobId::try_from("digits-1".to_owned()).unwrap();
        DigestMismatch::detect(&job, "their state", workers.zip(&digests))
    }

    fn minority_ids(digests: &[u8]) -> Vec<u32> {
        let minority = mismatch(digests).unwrap().minority();
        minority.iter().map(|(worker, _)| worker.0).collect()
    }

    #[test]
    fn equal_digests_are_no_mismatch() {
        assert_eq!(mismatch(&[]), None);
        assert_eq!(mismatch(&[7, 7, 7]), None);
    }

    #[test]
    fn minority_exists_only_beside_a_strict_majority() {
        assert_eq!(minority_ids(&[7, 8, 7]), [1]);
        assert_eq!(minority_ids(&[6, 7, 7, 8, 7]), [0, 3]);
        assert_eq!(minority_ids(&[7, 8]), [0_u32; 0]);
        assert_eq!(minority_ids(&[7, 7, 8, 8]), [0_u32; 0]);
        assert_eq!(minority_ids(&[7, 7, 8, 9]), [0_u32; 0], "half is not more");
    }

    #[test]
    fn message_lists_each_digest_with_its_workers() {
        let mismatch = mismatch(&[7, 8, 7]).unwrap();
        assert_eq!(
            mismatch.to_string(),
            "workers of job digits-1 differ in their state: 07 on worker 0 on node n0 and worker 2 on node n2; 08 on worker 1 on \
             node n1"
        );
        let [(_, reason)] = mismatch.minority().try_into().unwrap();
        assert_eq!(
            reason,
            "their state was 08 on worker 1 on node n1, but 07 on 2 of 3 workers"
        );
    }
}
