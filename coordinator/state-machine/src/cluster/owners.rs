//! Assigns each job its owner (the submitting user) and an owner token, which marks the folders on
//! nodes that belong to the job; see [`convoy_common::owner`].

use convoy_common::ids::NodeId;
use convoy_common::inputs::InputKind;
use convoy_common::owner::{Adoption, JobOwner, OwnerToken};

use super::Cluster;
use crate::command::{CommandResult, Origin, Outcome};
use crate::job::Job;
use crate::records::Checkpoint;
use crate::version::ClusterVersion;

impl Cluster {
    /// Sets the user and owner token of a newly submitted job. The token is derived from the client
    /// id, which is normally random, and from the timestamp, which keeps tokens distinct for
    /// clients with a fixed id.
    pub(super) fn assign_owner(
        &mut self,
        result: &CommandResult,
        origin: &Origin,
        unix_ms: Option<u64>,
    ) {
        if self.version >= ClusterVersion::ACCOUNTS
            && let Ok(Outcome::Submitted(id)) = result
        {
            self.jobs.update(id, |job| {
                job.owner.clone_from(&origin.actor);
                // A non-admin user may not supply the list of streamed data, because it names
                // objects that nodes read with their own credentials.
                if job.is_confined() {
                    job.inputs.remove(&InputKind::Data);
                }
                job.owner_token = Some(OwnerToken::from_parts(&[
                    origin.client_id.as_bytes(),
                    &origin.sequence.to_le_bytes(),
                    &unix_ms.unwrap_or_default().to_le_bytes(),
                ]));
            });
        }
    }
}

impl Job {
    /// What the agent of `node` needs to find this job's folders.
    #[must_use]
    pub fn owner_on(&self, node: &NodeId) -> JobOwner {
        let is_on_node = |checkpoint: &&Checkpoint| checkpoint.is_readable_on(node);
        let all = self.checkpoints.iter().chain(&self.released);
        let mut on_node = all.filter(is_on_node);
        let predates_tokens = self.owner_token.is_none() && !self.generations.is_empty();
        // Adoption decides whether the job may claim existing folders that have no owner mark. Even
        // a job with a token has unmarked checkpoints if an older agent ran it. The job may claim
        // any folder if its final checkpoint is on this node, and an unfinished one if it may have
        // written other checkpoints there.
        let checkpoints = if on_node.clone().any(|checkpoint| checkpoint.key.last) {
            Adoption::Always
        } else if predates_tokens || on_node.next().is_some() {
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

    /// Distinguishes this job from other jobs with the same id.
    #[must_use]
    pub fn token(&self) -> OwnerToken {
        let from_spec = || OwnerToken::from_spec(&self.id, self.spec.json());
        self.owner_token.unwrap_or_else(from_spec)
    }
}
