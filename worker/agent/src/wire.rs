//! Between the messages of the session and the agent's own types.

use convoy_common::ids::WorkerRef;
use convoy_common::limits::MAX_TAIL_LINES;
use convoy_proto::v1;
use convoy_proto::v1::agent_report::Report;
use convoy_proto::v1::disturbed::Outcome as Disturbance;
use convoy_proto::v1::log_read::Outcome;
use convoy_proto::v1::read_log_request::From as WireFrom;
use convoy_wire::{MalformedMessage, parse_worker_ref, worker_ref};

use crate::fitness::Withheld;
use crate::load::{Device, NodeLoad};
use crate::log_part::{From, LogPart};

/// Whose log is to be read, and from where.
pub(crate) fn parse_log_wanted(
    wanted: Option<v1::ReadLogRequest>,
) -> Result<(WorkerRef, From), MalformedMessage> {
    let wanted = wanted.unwrap_or_default();
    let from = match wanted.from {
        None => From::Offset(0),
        Some(WireFrom::Offset(offset)) => From::Offset(offset),
        Some(WireFrom::LastLines(lines)) => From::LastLines(lines.min(MAX_TAIL_LINES)),
    };
    Ok((parse_worker_ref(wanted.worker.as_ref())?, from))
}

pub(crate) fn log_read(request: u64, part: Result<LogPart, String>) -> Report {
    let outcome = match part {
        Ok(part) => Outcome::Part(v1::LogPart {
            offset: part.offset,
            bytes: part.bytes,
            length: part.length,
            is_complete: false,
        }),
        Err(why) => Outcome::Failure(why),
    };
    Report::LogRead(v1::LogRead {
        request,
        outcome: Some(outcome),
    })
}

/// What was done on purpose, or why nothing was.
pub(crate) fn disturbed(request: u64, done: Result<String, String>) -> Report {
    let outcome = match done {
        Ok(done) => Disturbance::Done(done),
        Err(why) => Disturbance::Failure(why),
    };
    Report::Disturbed(v1::Disturbed {
        request,
        outcome: Some(outcome),
    })
}

/// Names no slots where all can be used.
pub(crate) fn withheld(withheld: Option<&Withheld>) -> v1::Withheld {
    let told = |withheld: &Withheld| v1::Withheld {
        slots: withheld.slots,
        reason: withheld.reason.clone(),
    };
    withheld.map(told).unwrap_or_default()
}

pub(crate) fn load(
    load: NodeLoad,
    disk_free_bytes: Option<u64>,
    held_back: Option<&Withheld>,
) -> Report {
    let workers = load.workers.iter().map(|(worker, load)| v1::WorkerLoad {
        worker: Some(worker_ref(worker)),
        busy_processors: load.busy_processors as f32,
        memory_bytes: load.memory_bytes,
    });
    let load = v1::NodeLoad {
        processors: load.processors,
        busy_processors: load.busy_processors as f32,
        memory_bytes: load.memory_bytes,
        memory_used_bytes: load.memory_used_bytes,
        disk_free_bytes,
        workers: workers.collect(),
        devices: load.devices.into_iter().map(device).collect(),
    };
    Report::Heartbeat(v1::Heartbeat {
        load: Some(load),
        withheld: Some(withheld(held_back)),
        unwritten: None,
        is_loading: false,
    })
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
