//! Joins, switches and leaves groups (the workers that train together). The next group can be built
//! while the current one is still training.

use convoy_collective::AbortHandle;
use convoy_common::ids::{Attempt, Generation, Rank};
use convoy_membership::MemberList;

use super::Worker;
use crate::training_thread::{Command, GroupSpec, SwitchPlan};

/// This worker's membership in one group.
#[derive(Default)]
pub(super) struct GroupHandle {
    /// Aborts this worker's operations in the group.
    pub(super) abort: AbortHandle,
    /// `None` if the worker has no group or is about to leave.
    pub(super) rank: Option<Rank>,
    pub(super) is_encrypted: bool,
}

impl GroupHandle {
    fn new(members: &MemberList, own_index: Option<usize>) -> Self {
        Self {
            abort: AbortHandle::new(),
            rank: own_index.map(|index| members.listed[index].rank),
            is_encrypted: members.encryption.is_some(),
        }
    }
}

impl Worker<'_> {
    pub(super) fn build_group(&mut self, group: GroupSpec) {
        self.set_current_group(GroupHandle::new(&group.members, Some(group.own_index)));
        self.training_thread.send(Command::Join {
            group: Box::new(group),
            abort: self.current_group.abort.clone(),
        });
    }

    /// Starts building the next group alongside the running one.
    pub(super) fn build_next_group(&mut self, plan: SwitchPlan) {
        self.next_group.abort.abort("replaced by a newer group");
        self.next_group = GroupHandle::new(&plan.next.members, plan.own_index);
        self.training_thread
            .prepare_next(plan, self.next_group.abort.clone());
    }

    /// Makes the training thread wait in the next group until the training workers switch to it.
    pub(super) fn enter_next_group(&self, attempt: Attempt, generation: Generation) {
        tracing::info!(%generation, %attempt, "waiting to join the running workers");
        self.training_thread.arm_switch(attempt, generation);
        self.training_thread.send(Command::Follow {
            attempt,
            generation,
        });
    }

    pub(super) fn on_switched(&mut self) {
        let next = std::mem::take(&mut self.next_group);
        self.set_current_group(next);
    }

    fn set_current_group(&mut self, group: GroupHandle) {
        if let Some(rank) = group.rank {
            self.label.set(format!("rank {rank}"));
        }
        self.current_group = group;
    }

    /// Aborts whatever the training thread is doing or waiting for in either group.
    pub(super) fn leave_groups(&self, reason: &str) {
        self.current_group.abort.abort(reason);
        self.next_group.abort.abort(reason);
    }
}
