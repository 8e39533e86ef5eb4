//! Protobuf conversions for node load and worker step times.

use convoy_proto::v1;
use convoy_state_machine::text::truncate_reason;
use convoy_state_machine::view::{GpuView, StepTimes};
use prost::Message as _;

use crate::leader::{LoadReport, WireLoad, WorkerGpus, WorkerLoad};

/// The size limit for a node's load report. It is large enough for a few dozen devices and workers,
/// and small enough that a page of nodes still fits into one message.
const MAX_LOAD_BYTES: usize = 4 << 10;

/// Parses a node's load report, skipping malformed worker entries.
pub(super) fn parse(mut load: v1::NodeLoad) -> LoadReport {
    LoadReport {
        fault: load.fault.clone().map(truncate_reason),
        upload_retry: load.upload_retry.take().map(truncate_reason),
        workers: load.workers.iter().filter_map(worker_load).collect(),
        encoded: encode(load),
    }
}

fn worker_load(load: &v1::WorkerLoad) -> Option<WorkerLoad> {
    let gpus = load
        .gpus
        .filter(|gpus| (0.0..=1.0).contains(&gpus.utilization));
    Some(WorkerLoad {
        worker: convoy_wire::parse_worker_ref(load.worker.as_ref()).ok()?,
        gpus: gpus.map(|gpus| WorkerGpus {
            utilization: gpus.utilization.into(),
            memory_used_bytes: gpus.memory_used_bytes,
            lacks_peer_access: gpus.lacks_peer_access,
        }),
        restart_reason: load.restart_reason.clone().map(truncate_reason),
        steps: load.steps.map(convoy_wire::hangs::parse_watched_steps),
    })
}

pub(super) fn job_gpus(gpus: &GpuView) -> v1::JobGpus {
    v1::JobGpus {
        utilization: gpus.utilization,
        peak_memory_bytes: gpus.peak_memory_bytes,
        no_nvlink: gpus.no_nvlink.clone(),
    }
}

/// Encodes the report for later display. If it is too large, the worker and then the device details
/// are dropped. That is safe, because [`parse`] has already extracted everything that decisions
/// depend on.
fn encode(mut load: v1::NodeLoad) -> WireLoad {
    if load.encoded_len() > MAX_LOAD_BYTES {
        load.workers.clear();
    }
    if load.encoded_len() > MAX_LOAD_BYTES {
        load.devices.clear();
    }
    WireLoad(load.encode_to_vec())
}

pub(super) fn decode(WireLoad(bytes): &WireLoad) -> Option<v1::NodeLoad> {
    // Decoding can't fail: this process encoded the bytes.
    v1::NodeLoad::decode(bytes.as_slice()).ok()
}

pub(super) fn step_times(wire: &v1::StepTimes) -> StepTimes {
    StepTimes {
        data_us: wire.data_us,
        forward_us: wire.forward_us,
        backward_us: wire.backward_us,
        reduction_us: wire.reduction_us,
        update_us: wire.update_us,
    }
}

pub(super) fn wire_step_times(times: StepTimes) -> v1::StepTimes {
    v1::StepTimes {
        data_us: times.data_us,
        forward_us: times.forward_us,
        backward_us: times.backward_us,
        reduction_us: times.reduction_us,
        update_us: times.update_us,
    }
}
