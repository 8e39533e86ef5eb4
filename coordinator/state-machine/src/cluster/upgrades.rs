//! Commands that raise the cluster version, which migrates the state, and that record coordinators.

use convoy_common::ids::ReplicaId;

use super::Cluster;
use crate::command::{Command, CommandResult, Outcome};
use crate::limits::MAX_REPLICAS;
use crate::migrations::{holders, typed_fields};
use crate::rejection::Rejection;
use crate::replica::Replica;
use crate::text::TextField;
use crate::version::{BuildTooOld, ClusterVersion};

impl Cluster {
    /// All coordinators whose addresses are known.
    pub fn replicas(&self) -> impl Iterator<Item = (ReplicaId, &Replica)> {
        self.replicas.iter().map(|(id, replica)| (*id, replica))
    }

    #[must_use]
    pub fn replica(&self, id: ReplicaId) -> Option<&Replica> {
        self.replicas.get(&id)
    }

    /// Checks that the command does not commit a cluster version unknown to this build. Either
    /// applying or skipping such a command would make this replica diverge.
    ///
    /// # Errors
    /// If it does. The process must then stop.
    pub fn check_build(&self, command: &Command) -> Result<(), BuildTooOld> {
        // An upgrade that `check_upgrade` rejects is harmless, because every build rejects it
        // alike.
        if let Command::SetClusterVersion { version } = command
            && self.check_upgrade(*version).is_ok()
        {
            return version.check_known();
        }
        Ok(())
    }

    pub(super) fn set_version(&mut self, version: ClusterVersion) -> CommandResult {
        self.check_upgrade(version)?;
        if let Err(BuildTooOld { committed, known }) = version.check_known() {
            let given = committed;
            return Err(Rejection::ClusterVersionUnknown { given, known });
        }
        if version == self.version {
            return Ok(Outcome::Unchanged);
        }
        let previous = self.version;
        let enables = |feature: ClusterVersion| previous < feature && version >= feature;
        if enables(ClusterVersion::HARDWARE_MOVES) {
            // Older exclusions lack the hardware kind, which a move needs.
            self.lift_hardware_exclusions(None);
        }
        if enables(ClusterVersion::HOLDER_BACKFILL) {
            for missing in holders::find_missing(self) {
                if let Some(job) = self.jobs.get_mut(&missing.job) {
                    job.add_copy(missing.checkpoint, missing.holder);
                }
            }
        }
        if enables(ClusterVersion::TYPED_FIELDS) {
            for id in Vec::from_iter(self.jobs().map(|job| job.id.clone())) {
                self.jobs.update(&id, typed_fields::migrate_job);
            }
        }
        self.version = version;
        if enables(ClusterVersion::STORAGE_LIMITS) || enables(ClusterVersion::TYPED_FIELDS) {
            self.measure_all_jobs();
        }
        self.end_quotas_of_revoked_users();
        Ok(Outcome::Done)
    }

    /// The build-independent checks: the version does not decrease, and in old journals every
    /// coordinator supports it.
    fn check_upgrade(&self, version: ClusterVersion) -> Result<(), Rejection> {
        let (given, committed) = (version, self.version);
        if given < committed {
            return Err(Rejection::ClusterVersionLower { given, committed });
        }
        if version >= ClusterVersion::ONE_PROTOCOL {
            return Ok(());
        }
        let mut replicas = self.replicas();
        match replicas.find(|(_, replica)| replica.supports < version) {
            None => Ok(()),
            Some((id, replica)) => Err(too_old_error(id, replica, version)),
        }
    }

    pub(super) fn set_coordinator(&mut self, id: ReplicaId, replica: Replica) -> CommandResult {
        TextField::Address.check(&replica.raft_address)?;
        TextField::Address.check(&replica.api_address)?;
        TextField::Build.check(&replica.build)?;
        if replica.supports < self.version {
            return Err(too_old_error(id, &replica, self.version));
        }
        let existing = self.replicas.get(&id);
        if existing == Some(&replica) {
            return Ok(Outcome::Unchanged);
        }
        let replicas = self.replicas.len();
        if existing.is_none() && replicas >= MAX_REPLICAS {
            return Err(Rejection::TooManyReplicas {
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

fn too_old_error(id: ReplicaId, replica: &Replica, needed: ClusterVersion) -> Rejection {
    Rejection::ReplicaTooOld {
        replica: id,
        build: replica.build.clone(),
        supports: replica.supports,
        needed,
    }
}
