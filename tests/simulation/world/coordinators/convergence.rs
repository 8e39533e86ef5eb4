//! Checks that, after faults stop, all clients complete their commands and all coordinators
//! converge to the same state.

use convoy_consensus::{ReplicaId, Replicas, Role};

use super::clients::Client;
use super::{Coordinators, World};
use crate::record::{CheckResult, violated};

impl Coordinators {
    /// Returns the leader, its Raft membership, and the ids of the members that are not permanently
    /// lost.
    fn expected_members(&self) -> Option<(u64, Replicas, Vec<u64>)> {
        let leader = self.leader()?;
        let process = self.machines.get(&leader)?.process.as_ref()?;
        let members = process.coordinator.members().clone();
        let all = members.voters.iter().chain(&members.learners);
        let survivors = all.map(|id: &ReplicaId| id.0);
        let survivors = survivors.filter(|id| {
            self.machines
                .get(id)
                .is_some_and(|machine| !machine.is_lost)
        });
        let survivors = survivors.collect();
        Some((leader, members, survivors))
    }

    /// Whether every client has completed its final commands.
    pub(crate) fn are_clients_done(&self) -> bool {
        self.clients.values().all(Client::is_done)
    }

    /// Whether there is a leader and every surviving member has applied its whole log.
    pub(crate) fn have_converged(&self) -> bool {
        let Some((leader, members, survivors)) = self.expected_members() else {
            return false;
        };
        let Some(leader_process) = &self.machines[&leader].process else {
            return false;
        };
        let status = leader_process.coordinator.status();
        let is_settled = matches!(
            status.role,
            Role::Leader {
                is_settled: true,
                ..
            }
        );
        let is_fully_applied =
            status.commit == status.last_index && status.applied == status.commit;
        let is_caught_up = |id: &u64| {
            let process = self.machines[id].process.as_ref();
            process.is_some_and(|process| process.applied == status.applied)
        };
        is_settled && is_fully_applied && !members.is_joint() && survivors.iter().all(is_caught_up)
    }

    pub(crate) fn describe_progress(&self) -> String {
        let clients = self.clients.values();
        let waiting = clients.filter(|client| !client.is_done()).count();
        let machines = self.machines.values().map(|machine| {
            let id = machine.id;
            match &machine.process {
                Some(process) => {
                    let status = process.coordinator.status();
                    format!(
                        "{id}: {:?}, log {}..={}, committed {}, applied {}",
                        status.role,
                        status.first_index,
                        status.last_index,
                        status.commit,
                        status.applied
                    )
                }
                None if machine.is_lost => format!("{id}: not running, lost"),
                None => format!("{id}: not running"),
            }
        });
        let machines: Vec<String> = machines.collect();
        format!("{waiting} clients wait, {}", machines.join("; "))
    }
}

impl World {
    /// Checks that every surviving member has applied all committed entries and has the same state.
    pub(crate) fn check_coordinators(&self) -> CheckResult {
        let coordinators = &self.coordinators;
        let Some((_, _, survivors)) = coordinators.expected_members() else {
            return violated("there is no leader in the end");
        };
        let history = &coordinators.history;
        for id in survivors {
            let Some(process) = &coordinators.machines[&id].process else {
                return violated(format!("coordinator {id} does not run in the end"));
            };
            if process.applied != history.index() {
                return violated(format!(
                    "coordinator {id} ends at entry {}, and entry {} was committed",
                    process.applied,
                    history.index()
                ));
            }
            if process.coordinator.cluster() != history.state() {
                return violated(format!(
                    "coordinator {id} has applied what all others have, and holds another state"
                ));
            }
        }
        Ok(())
    }
}
