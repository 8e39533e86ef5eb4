//! Selects the workers that a fault hits, and builds the commands for them.

use convoy_common::worker_stage::WorkerStage;
use convoy_proto::v1;
use convoy_proto::v1::node_fault::Fault as NodeFault;
use convoy_toml_files::scenario::{Action, FaultSpec, Target};

use super::{ClusterSnapshot, FaultCommand, FaultTarget, Subject, node_id, pick};

/// The NVIDIA driver's error for a GPU that has fallen off the bus.
const XID_OFF_THE_BUS: u32 = 79;

/// The job's workers that have a process.
pub(in crate::chaos) fn live_workers(job: &v1::JobView) -> impl Iterator<Item = &v1::WorkerView> {
    job.workers
        .iter()
        .filter(|worker| worker.gone.is_none() && worker.pid > 0)
        .filter(|worker| WorkerStage::parse(&worker.state) != Some(WorkerStage::Exited))
}

pub(super) fn select_workers<'a>(
    fault: &FaultSpec,
    draw: u64,
    snapshot: &'a ClusterSnapshot,
) -> Result<Vec<&'a v1::WorkerView>, String> {
    let (mut training, mut joining): (Vec<_>, Vec<_>) = live_workers(&snapshot.job)
        .partition(|worker| WorkerStage::parse(&worker.state).is_some_and(WorkerStage::is_member));
    let worker = match (fault.target, fault.rank) {
        (Target::AllWorkers, _) if training.is_empty() => return Err("no worker trains".to_owned()),
        (Target::AllWorkers, _) => return Ok([training, joining].concat()),
        (Target::Newcomer, _) => {
            // The workers of the first generation are not newcomers.
            if snapshot.job.generation == 0 {
                joining.clear();
            }
            pick(joining, draw, "worker that is preparing to join")?
        }
        (_, Some(rank)) => {
            training.retain(|worker| worker.rank == rank);
            pick(training, 0, &format!("worker of rank {rank}"))?
        }
        (_, None) => pick(training, draw, "worker that is training")?,
    };
    Ok(vec![worker])
}

pub(super) fn target_worker(
    fault: &FaultSpec,
    worker: &v1::WorkerView,
    snapshot: &ClusterSnapshot,
) -> Result<FaultTarget, String> {
    let reference = v1::WorkerRef {
        job_id: snapshot.job.job_id.clone(),
        worker_id: worker.worker_id,
        incarnation: worker.incarnation,
    };
    let for_ms = fault.duration_ms();
    let in_worker = |xid| v1::WorkerFault {
        worker: Some(reference.clone()),
        for_ms,
        xid,
    };
    let node_fault = match fault.action {
        Action::Kill => NodeFault::KillWorker(reference),
        Action::Pause => NodeFault::PauseWorker(v1::PauseWorker {
            worker: Some(reference),
            for_ms,
        }),
        Action::Hang => NodeFault::HangWorker(in_worker(None)),
        Action::WrongGradient => NodeFault::WrongGradient(in_worker(None)),
        // An agent that does not hear from the driver sees only a worker that hangs.
        Action::GpuFault if fault.undefended => NodeFault::HangWorker(in_worker(None)),
        Action::GpuFault => NodeFault::HangWorker(in_worker(Some(XID_OFF_THE_BUS))),
        Action::Throttle => NodeFault::Throttle(v1::Throttle {
            worker: Some(reference),
            for_ms,
            percent: fault.percent.unwrap_or(0),
        }),
        Action::Resume
        | Action::Partition
        | Action::Slow
        | Action::DamageCheckpoint
        | Action::FillDisk
        | Action::Drain
        | Action::Add
        | Action::UrgentJob
        | Action::ReplaceDisk
        | Action::SpotNotice
        | Action::BucketOutage => return Err("this action does not apply to workers".to_owned()),
    };
    Ok(FaultTarget {
        subject: Some(Subject::Worker(worker.worker_id)),
        command: FaultCommand::Node(node_id(&worker.node_id)?, node_fault),
    })
}
