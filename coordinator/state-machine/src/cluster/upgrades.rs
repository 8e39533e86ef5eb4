//! The committed cluster version, and the coordinators that must support it.

use convoy_common::ids::ReplicaId;

use super::Cluster;
use crate::command::{Answer, Command, Outcome};
use crate::limits::MAX_REPLICAS;
use crate::refusal::Refusal;
use crate::replica::Replica;
use crate::text::Text;
use crate::version::{BuildTooOld, ClusterVersion};

impl Cluster {
    /// All coordinators whose addresses are known.
    pub fn replicas(&self) -> impl Iterator<Item = (ReplicaId, &Replica)> {
        self.replicas.iter().map(|(id, replica)| (*id, replica))
    }

    /// The coordinator with this id.
    #[must_use]
    pub fn replica(&self, id: ReplicaId) -> Option<&Replica> {
        self.replicas.get(&id)
    }

    /// Whether this build can go on after this command: it can't when the command commits a cluster version that the build
    /// doesn't know. To apply it, or to skip it, would make this replica differ from the others.
    ///
    /// # Errors
    /// If it can't; the process must stop then.
    pub fn check_build(&self, command: &Command) -> Result<(), BuildTooOld> {
        if let Command::SetClusterVersion { version } = command
            && self.may_commit(*version).is_ok()
        {
            return version.check_known();
        }
        Ok(())
    }

    /// Commands that are newer than the committed cluster version are refused by every build alike.
    pub(super) fn check_version(&self, command: &Command) -> Result<(), Refusal> {
        let (needed, committed) = (command.since(), self.version);
        if needed > committed {
            return Err(Refusal::ClusterVersionNeeded { needed, committed });
        }
        Ok(())
    }

    pub(super) fn set_version(&mut self, version: ClusterVersion) -> Answer {
        self.may_commit(version)?;
        if let Err(BuildTooOld { committed, known }) = version.check_known() {
            let given = committed;
            return Err(Refusal::ClusterVersionUnknown { given, known });
        }
        if version == self.version {
            return Ok(Outcome::Unchanged);
        }
        if self.version < ClusterVersion::PORTABLE && version >= ClusterVersion::PORTABLE {
            // Until now nodes were barred without their kind, which a move needs.
            self.retry_other_kinds(None);
        }
        if self.version < ClusterVersion::DURABLE && version >= ClusterVersion::DURABLE {
            self.name_holders_of_old_checkpoints();
        }
        self.version = version;
        self.end_quotas_of_revoked_users();
        Ok(Outcome::Done)
    }

    /// What does not depend on the build: the version does not fall, and every coordinator supports it.
    fn may_commit(&self, version: ClusterVersion) -> Result<(), Refusal> {
        let (given, committed) = (version, self.version);
        if given < committed {
            return Err(Refusal::ClusterVersionLower { given, committed });
        }
        let mut replicas = self.replicas();
        match replicas.find(|(_, replica)| replica.supports < version) {
            None => Ok(()),
            Some((id, replica)) => Err(too_old(id, replica, version)),
        }
    }

    pub(super) fn set_coordinator(&mut self, id: ReplicaId, replica: Replica) -> Answer {
        Text::Address.check(&replica.raft_address)?;
        Text::Address.check(&replica.api_address)?;
        Text::Build.check(&replica.build)?;
        if replica.supports < self.version {
            return Err(too_old(id, &replica, self.version));
        }
        let known = self.replicas.get(&id);
        if known == Some(&replica) {
            return Ok(Outcome::Unchanged);
        }
        let replicas = self.replicas.len();
        if known.is_none() && replicas >= MAX_REPLICAS {
            return Err(Refusal::TooManyReplicas {
                replica: id,
                replicas,
            });
        }
        self.replicas.insert(id, replica);
        Ok(Outcome::Done)
    }

    pub(super) fn remove_coordinator(&mut self, id: ReplicaId) -> Outcome {
        if self.replicas.remove(&id) {
            Outcome::Done
        } else {
            Outcome::Unchanged
        }
    }
}

fn too_old(id: ReplicaId, replica: &Replica, needed: ClusterVersion) -> Refusal {
    Refusal::ReplicaTooOld {
        replica: id,
        build: replica.build.clone(),
        supports: replica.supports,
        needed,
    }
}
