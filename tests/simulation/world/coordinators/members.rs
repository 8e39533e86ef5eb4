//! A simulated administrator that changes Raft membership by adding, removing or replacing
//! coordinators.

use convoy_consensus::{ReplicaId, Replicas, Role};

use super::World;
use super::clients::PendingCall;
use super::machine::Machine;
use crate::record::CheckResult;

/// Maximum number of coordinators that join in one run.
const MAX_JOINERS: u64 = 3;

#[derive(Clone, Copy, Debug)]
enum Change {
    Add(u64),
    Remove(u64),
    Replace { old: u64, new: u64 },
}

impl World {
    /// Requests one change, based on the leader's view of the membership.
    pub(crate) fn change_members(&mut self) -> CheckResult {
        let Some(leader) = self.coordinators.leader() else {
            return Ok(());
        };
        // Wait for the outcome of the previous change, or two members could be removed in a row by
        // mistake.
        let Some(members) = self.members_of(leader).filter(|_| self.is_idle(leader)) else {
            return Ok(());
        };
        let Some(change) = self.next_change(leader, &members) else {
            return Ok(());
        };
        if let Change::Add(new) | Change::Replace { new, .. } = change
            && !self.coordinators.machines.contains_key(&new)
        {
            let machine = Machine::new(new, Vec::new(), &self.plan);
            self.coordinators.machines.insert(new, machine);
            self.start_coordinator(new)?;
        }
        self.trace(|| format!("coordinator {leader} is asked for {change:?}"));
        if let Some((process, now)) = self.coordinators.process(leader, self.now_us) {
            let coordinator = &mut process.coordinator;
            let id = ReplicaId;
            process.pending_calls.push(match change {
                Change::Add(new) => coordinator.add(id(new), now).into(),
                Change::Remove(old) => coordinator.remove(id(old), now).into(),
                Change::Replace { old, new } => coordinator.replace(id(old), id(new), now).into(),
            });
        }
        self.flush_outputs(leader)
    }

    /// Whether the leader has applied an entry of its own term and has no administrative call
    /// pending.
    fn is_idle(&self, leader: u64) -> bool {
        let process = self.coordinators.machines[&leader].process.as_ref();
        process.is_some_and(|process| {
            let is_settled = matches!(
                process.coordinator.role(),
                Role::Leader {
                    is_settled: true,
                    ..
                }
            );
            let mut pending = process.pending_calls.iter();
            is_settled && !pending.any(|pending| matches!(pending, PendingCall::Detached(_)))
        })
    }

    pub(crate) fn members_of(&self, id: u64) -> Option<Replicas> {
        let process = self.coordinators.machines.get(&id)?.process.as_ref()?;
        Some(process.coordinator.members().clone())
    }

    fn next_change(&mut self, leader: u64, members: &Replicas) -> Option<Change> {
        if members.is_joint() {
            return None;
        }
        let machines = &self.coordinators.machines;
        let others = members.voters.iter().map(|id| id.0);
        let others: Vec<u64> = others.filter(|id| *id != leader).collect();
        // Prefer to remove a lost member, since it can't return.
        let lost = others.iter().copied().find(|id| machines[id].is_lost);
        let leaving = lost.or_else(|| (!others.is_empty()).then(|| self.random.pick(&others)));
        let planned = self.plan.coordinators.replicas;
        if let Some(learner) = members.learners.first().copied() {
            return match self.random.below(4) {
                0 if !self.plan.coordinators.loses_a_disk => Some(Change::Remove(learner.0)),
                1 => Some(Change::Replace {
                    old: leaving?,
                    new: learner.0,
                }),
                // A learner is promoted automatically once it has caught up.
                _ => None,
            };
        }
        if members.voters.len() as u64 > planned {
            return Some(Change::Remove(leaving?));
        }
        // Retry a started machine first: its addition may have been lost in a leader change.
        let newest = machines.keys().max().copied().unwrap_or_default();
        let waiting = machines
            .keys()
            .copied()
            .find(|id| *id > planned && !members.contains(ReplicaId(*id)) && !self.was_member(*id));
        let can_add = newest < planned + MAX_JOINERS;
        let new = waiting.or_else(|| can_add.then_some(newest + 1))?;
        Some(match leaving {
            Some(old) if self.random.chance(300) => Change::Replace { old, new },
            Some(_) | None => Change::Add(new),
        })
    }

    /// Whether `id` has ever received a Raft message. Removed members are not added again.
    fn was_member(&self, id: u64) -> bool {
        let mut known_peers = self.coordinators.known_peers.iter();
        known_peers.any(|(observer, _)| *observer == id)
    }
}
