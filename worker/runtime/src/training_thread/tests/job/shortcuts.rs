//! Reduces the description of a large group to what the coordinator sends one of its workers.

use convoy_common::ids::Rank;
use convoy_common::topology::{MIN_WORLD_FOR_SHORTCUTS, neighbourhood};
use convoy_membership::{MemberList, StateSource};

use super::{Job, Worker};
use crate::training_thread::{GroupSpec, SwitchPlan};

impl Job {
    /// Starts a worker that doesn't see the job's checkpoint folder.
    pub(in crate::training_thread::tests) fn worker_with_own_folder(&mut self, id: u32) -> Worker {
        let spec = self
            .spec
            .to_json()
            .unwrap()
            .replace("/checkpoints", "/elsewhere");
        let original = std::mem::replace(&mut self.spec, serde_json::from_str(&spec).unwrap());
        let worker = self.worker(id);
        self.spec = original;
        worker
    }
}

pub(super) fn narrow_group(mut group: GroupSpec) -> GroupSpec {
    let is_large = group.members.world_size >= MIN_WORLD_FOR_SHORTCUTS;
    let receivers = match &mut group.start.state {
        StateSource::AllMembers => &mut Vec::new(),
        StateSource::Members { receivers, .. } => receivers,
        StateSource::Checkpoint { source, checkpoint } => {
            if is_large && source.0 as usize != group.own_index {
                checkpoint.manifest.slices.clear();
            }
            &mut Vec::new()
        }
    };
    narrow(&mut group.members, &mut group.own_index, receivers);
    group
}

pub(super) fn narrow_plan(mut plan: SwitchPlan) -> SwitchPlan {
    if let Some(own_index) = &mut plan.own_index {
        narrow(&mut plan.next.members, own_index, &mut plan.next.receivers);
    }
    plan
}

fn narrow(members: &mut MemberList, own_index: &mut usize, receivers: &mut Vec<Rank>) {
    if members.world_size < MIN_WORLD_FOR_SHORTCUTS {
        return;
    }
    let rank = members.listed[*own_index].rank;
    let ranks = neighbourhood(rank, members.world_size);
    members.has_shortcuts = true;
    members.listed.retain(|member| ranks.contains(&member.rank));
    receivers.retain(|receiver| ranks.contains(receiver));
    *own_index = ranks.range(..rank).count();
}
