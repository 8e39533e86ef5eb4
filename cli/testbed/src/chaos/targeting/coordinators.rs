//! Resolves a fault of the leader or a follower into a command for one coordinator.

use convoy_proto::v1;
use convoy_proto::v1::coordinator_fault::Fault as CoordinatorFault;
use convoy_toml_files::scenario::{Action, FaultSpec, Target};

use super::{ClusterSnapshot, FaultCommand, FaultTarget, Subject, pick};

pub(super) fn target_coordinator(
    fault: &FaultSpec,
    draw: u64,
    snapshot: &ClusterSnapshot,
) -> Result<FaultTarget, String> {
    let status = &snapshot.coordinators;
    let wants_leader = fault.target == Target::Leader;
    let is_candidate = |member: &&v1::CoordinatorMember| {
        let progress = member.progress.as_ref();
        let is_active = progress.is_none_or(|progress| progress.is_active);
        let is_leader = status.leader == Some(member.id);
        if wants_leader {
            is_leader
        } else {
            !is_leader && is_active
        }
    };
    let description = match wants_leader {
        true => "known leader",
        false => "active follower",
    };
    let members = status.members.iter().filter(is_candidate);
    let member = pick(members.collect(), draw, description)?;
    let address = member.address.parse();
    let address =
        address.map_err(|_| format!("the address of coordinator {} is unknown", member.id))?;
    let for_ms = fault.duration_ms();
    let coordinator_fault = match fault.action {
        Action::Kill => CoordinatorFault::Kill(v1::KillCoordinator {}),
        Action::Pause => CoordinatorFault::Pause(v1::PauseCoordinator { for_ms }),
        Action::Partition => CoordinatorFault::Cut(v1::CutCoordinator { for_ms }),
        Action::Resume
        | Action::Slow
        | Action::DamageCheckpoint
        | Action::FillDisk
        | Action::Drain
        | Action::UrgentJob
        | Action::ReplaceDisk
        | Action::Hang
        | Action::WrongGradient
        | Action::Throttle
        | Action::GpuFault
        | Action::SpotNotice
        | Action::BucketOutage
        | Action::Add => return Err("this action does not apply to coordinators".to_owned()),
    };
    Ok(FaultTarget {
        subject: Some(Subject::Coordinator(member.id)),
        command: FaultCommand::Coordinator(address, coordinator_fault),
    })
}
