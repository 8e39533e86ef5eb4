//! Converts between the agent's own types and the protobuf messages that it exchanges with the
//! coordinator.

use convoy_common::ids::WorkerRef;
use convoy_common::limits::MAX_TAIL_LINES;
use convoy_proto::v1;
use convoy_proto::v1::agent_report::Report;
use convoy_proto::v1::disturbed::Outcome as Disturbance;
use convoy_proto::v1::log_read::Outcome;
use convoy_proto::v1::read_log_request::From as WireFrom;
use convoy_wire::hangs::watched_steps;
use convoy_wire::{MalformedMessage, parse_worker_ref, worker_ref};

use crate::load::{Device, NodeLoad, WorkerGpus, WorkerLoad};
use crate::log_part::{LogPart, LogStart};
use crate::node_health::WithheldSlots;
use crate::sandbox::NoSandbox;
use crate::worker_process::WorkerContext;

/// Returns the worker whose log is requested and where to start reading.
pub(crate) fn parse_log_request(
    request: Option<v1::ReadLogRequest>,
) -> Result<(WorkerRef, LogStart), MalformedMessage> {
    let request = request.unwrap_or_default();
    let from = match request.from {
        None => LogStart::Offset(0),
        Some(WireFrom::Offset(offset)) => LogStart::Offset(offset),
        Some(WireFrom::LastLines(lines)) => LogStart::LastLines(lines.min(MAX_TAIL_LINES)),
    };
    Ok((parse_worker_ref(request.worker.as_ref())?, from))
}

/// The reply to the log request with the id `request`.
pub(crate) fn log_read(request: u64, part: Result<LogPart, String>) -> Report {
    let outcome = match part {
        Ok(part) => Outcome::Part(v1::LogPart {
            offset: part.offset,
            bytes: part.bytes,
            length: part.length,
            // Only the leader knows whether the log can still grow, and sets this itself.
            is_complete: false,
        }),
        Err(reason) => Outcome::Failure(reason),
    };
    Report::LogRead(v1::LogRead {
        request,
        outcome: Some(outcome),
    })
}

/// Reports which fault was injected, or why none was.
pub(crate) fn fault_report(request: u64, result: Result<String, String>) -> Report {
    let outcome = match result {
        Ok(result) => Disturbance::Done(result),
        Err(reason) => Disturbance::Failure(reason),
    };
    Report::Disturbed(v1::Disturbed {
        request,
        outcome: Some(outcome),
    })
}

/// Describes the slots that can't be used at the moment. `None` becomes a message with zero slots.
pub(crate) fn withheld(withheld: Option<&WithheldSlots>) -> v1::Withheld {
    let to_proto = |withheld: &WithheldSlots| v1::Withheld {
        slots: withheld.slots,
        reason: withheld.reason.clone(),
    };
    withheld.map(to_proto).unwrap_or_default()
}

/// The parts of a load report other than the measured resource usage.
pub(crate) struct NodeStatus<'a> {
    pub(crate) context: &'a WorkerContext,
    pub(crate) disk_free_bytes: Option<u64>,
    pub(crate) withheld: Option<&'a WithheldSlots>,
    pub(crate) fault: Option<String>,
}

/// Builds a heartbeat that carries the resource usage of the node and its workers.
pub(crate) fn load(load: NodeLoad, status: NodeStatus<'_>) -> Report {
    let context = status.context;
    let worker_load = |(worker, usage): (&WorkerRef, &WorkerLoad)| v1::WorkerLoad {
        worker: Some(worker_ref(worker)),
        busy_processors: usage.busy_cpus as f32,
        memory_bytes: usage.memory_bytes,
        gpus: context.gpus.usage(worker, &load.devices).map(worker_gpus),
        restart_reason: (context.peer_access.restart_reason(worker))
            .or_else(|| context.gpus.restart_reason(worker)),
        steps: context.watched.take_steps(worker).map(watched_steps),
    };
    let workers = load.workers.iter().map(worker_load).collect();
    let no_sandbox = context.sandboxes.as_ref().err();
    let load = v1::NodeLoad {
        processors: load.cpus,
        busy_processors: load.busy_cpus as f32,
        memory_bytes: load.memory_bytes,
        memory_used_bytes: load.memory_used_bytes,
        disk_free_bytes: status.disk_free_bytes,
        // A node that needs no sandbox does not report its absence as an error.
        sandbox_error: no_sandbox
            .filter(|reason| !matches!(reason, NoSandbox::NoMembers))
            .map(ToString::to_string),
        fault: status.fault,
        upload_retry: convoy_stores::upload_retry_reason(),
        workers,
        devices: load.devices.into_iter().map(device).collect(),
    };
    Report::Heartbeat(v1::Heartbeat {
        load: Some(load),
        withheld: Some(withheld(status.withheld)),
        ..Default::default()
    })
}

fn worker_gpus(gpus: WorkerGpus) -> v1::WorkerGpus {
    v1::WorkerGpus {
        utilization: gpus.utilization as f32,
        memory_used_bytes: gpus.memory_used_bytes,
        lacks_peer_access: gpus.lacks_peer_access,
    }
}

fn device(device: Device) -> v1::Device {
    v1::Device {
        index: device.index,
        name: device.name,
        utilization: device.utilization.map(|share| share as f32),
        memory_bytes: device.memory_bytes,
        memory_used_bytes: device.memory_used_bytes,
        temperature_celsius: device.temperature_celsius.map(|degrees| degrees as f32),
        power_watts: device.power_watts.map(|watts| watts as f32),
        fault: device.fault,
    }
}
