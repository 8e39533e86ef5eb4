//! Looks up the current Raft leader and the addresses of the coordinators.

use std::collections::BTreeMap;
use std::sync::Arc;

use convoy_common::address::CoordinatorAddress;
use convoy_common::ids::ClusterEpoch;
use convoy_consensus::{ReplicaId, Role};
use tokio::sync::watch;

/// The known addresses of the coordinators.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Addresses {
    by_id: Arc<BTreeMap<ReplicaId, CoordinatorAddress>>,
    /// The epoch of the cluster that these coordinators form.
    pub(super) epoch: ClusterEpoch,
}

impl Addresses {
    pub(crate) fn get(&self, id: ReplicaId) -> Option<&CoordinatorAddress> {
        self.by_id.get(&id)
    }
}

impl FromIterator<(ReplicaId, CoordinatorAddress)> for Addresses {
    fn from_iter<I: IntoIterator<Item = (ReplicaId, CoordinatorAddress)>>(addresses: I) -> Self {
        Self {
            by_id: Arc::new(addresses.into_iter().collect()),
            epoch: ClusterEpoch::default(),
        }
    }
}

/// A live view of the current leader and the coordinators' addresses, shared by all clones.
#[derive(Clone, Debug)]
pub(crate) struct Directory {
    own_id: ReplicaId,
    roles: watch::Receiver<Role>,
    addresses: watch::Receiver<Addresses>,
}

#[cfg(test)]
impl Directory {
    /// A directory with no leader and no addresses.
    pub(crate) fn isolated(own_id: ReplicaId) -> Self {
        let follower = Role::Follower {
            term: 0,
            leader: None,
        };
        Self {
            own_id,
            roles: watch::channel(follower).1,
            addresses: watch::channel(Addresses::default()).1,
        }
    }
}

impl Directory {
    pub(super) fn new(
        own_id: ReplicaId,
        roles: watch::Receiver<Role>,
        addresses: watch::Receiver<Addresses>,
    ) -> Self {
        Self {
            own_id,
            roles,
            addresses,
        }
    }

    pub(crate) fn own_id(&self) -> ReplicaId {
        self.own_id
    }

    /// The cluster epoch. A joining coordinator that has no state yet returns the first epoch.
    pub(crate) fn epoch(&self) -> ClusterEpoch {
        self.addresses.borrow().epoch
    }

    pub(crate) fn leader(&self) -> Option<ReplicaId> {
        self.roles.borrow().leader(self.own_id)
    }

    pub(crate) fn is_leader(&self) -> bool {
        matches!(*self.roles.borrow(), Role::Leader { .. })
    }

    /// The leader's address, for redirects. `None` if there is no leader, or if it is this
    /// coordinator (which is then just gaining or losing leadership).
    pub(crate) fn remote_leader_address(&self) -> Option<CoordinatorAddress> {
        let leader = self.leader().filter(|leader| *leader != self.own_id)?;
        self.address_of(leader)
    }

    pub(crate) fn address_of(&self, id: ReplicaId) -> Option<CoordinatorAddress> {
        self.addresses.borrow().get(id).cloned()
    }

    /// All known addresses, including this coordinator's.
    pub(crate) fn addresses(&self) -> BTreeMap<ReplicaId, CoordinatorAddress> {
        BTreeMap::clone(&self.addresses.borrow().by_id)
    }

    /// Waits until `leader` is no longer the leader.
    pub(crate) async fn wait_for_step_down(&mut self, leader: ReplicaId) {
        let own_id = self.own_id;
        // An error means that this coordinator is shutting down.
        let _ = self
            .roles
            .wait_for(|role| role.leader(own_id) != Some(leader))
            .await;
    }

    /// Waits, without a timeout, until another coordinator is the leader.
    pub(crate) async fn wait_for_other_leader(&mut self) -> Option<ReplicaId> {
        let own_id = self.own_id;
        let has_other_leader =
            |role: &Role| role.leader(own_id).is_some_and(|leader| leader != own_id);
        let role = *self.roles.wait_for(has_other_leader).await.ok()?;
        role.leader(own_id)
    }
}
