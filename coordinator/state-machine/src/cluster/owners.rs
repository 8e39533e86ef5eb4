//! Owner tokens of jobs; see [`convoy_common::owner`].

use convoy_common::ids::NodeId;
use convoy_common::owner::{Adoption, JobOwner, OwnerToken};

use super::Cluster;
use crate::command::{Answer, Origin, Outcome};
use crate::job::Job;
use crate::records::Checkpoint;
use crate::version::ClusterVersion;

impl Cluster {
    /// Gives a job that was just submitted its user and its token. Clients draw their ids at random;
    /// the time separates those that choose a fixed one.
    pub(super) fn assign_owner(&mut self, answer: &Answer, origin: &Origin, unix_ms: Option<u64>) {
        if self.version >= ClusterVersion::PORTABLE
            && let Ok(Outcome::Submitted(id)) = answer
            && let Some(job) = self.jobs.get_mut(id)
        {
            job.owner.clone_from(&origin.actor);
            job.owner_token = Some(OwnerToken::from_parts(&[
                origin.client_id.as_bytes(),
                &origin.sequence.to_le_bytes(),
                &unix_ms.unwrap_or_default().to_le_bytes(),
            ]));
        }
    }
}

impl Job {
    /// What the agent of `node` needs to find this job's folders.
    #[must_use]
    pub fn owner_on(&self, node: &NodeId) -> JobOwner {
        let is_there = |checkpoint: &&Checkpoint| {
            let holders = &checkpoint.holders;
            holders.is_empty() || holders.iter().any(|holder| holder.node == *node)
        };
        let all = self.checkpoints.iter().chain(&self.released);
        let mut there = all.filter(is_there);
        let predates_tokens = self.owner_token.is_none() && !self.generations.is_empty();
        // A job with a token has unmarked checkpoints where an agent of an older build ran it.
        let checkpoints = if there.clone().any(|checkpoint| checkpoint.key.last) {
            Adoption::Always
        } else if predates_tokens || there.next().is_some() {
            Adoption::Unfinished
        } else {
            Adoption::Never
        };
        JobOwner {
            token: self.token(),
            checkpoints,
            logs: match predates_tokens {
                true => Adoption::Always,
                false => Adoption::Never,
            },
        }
    }

    /// Identifies it among all jobs with its id.
    #[must_use]
    pub fn token(&self) -> OwnerToken {
        let from_spec = || OwnerToken::from_spec(&self.id, self.spec.json());
        self.owner_token.unwrap_or_else(from_spec)
    }
}
