//! Protobuf conversions for injected faults.

use convoy_proto::v1;
use convoy_proto::v1::coordinator_fault::Fault as WireCoordinatorFault;
use convoy_proto::v1::disturbed::Outcome;
use convoy_wire::parse_fault_time;
use prost::Message as _;
use tonic::Status;

use super::incoming::malformed;
use crate::chaos::Fault;
use crate::leader::WireFault;

/// Wraps a node fault in its encoded form. It is not parsed here, because the agent validates it.
pub(in crate::api) fn node_fault(fault: Option<v1::NodeFault>) -> Result<WireFault, Status> {
    match fault {
        Some(fault) if fault.fault.is_some() => Ok(WireFault(fault.encode_to_vec())),
        Some(_) | None => Err(unknown_fault()),
    }
}

fn unknown_fault() -> Status {
    Status::invalid_argument(
        "the fault to inject is missing from the request, or unknown to this version of Convoy",
    )
}

pub(super) fn wire_fault(WireFault(bytes): &WireFault) -> v1::NodeFault {
    // Decoding can't fail: this process encoded the bytes.
    v1::NodeFault::decode(bytes.as_slice()).unwrap_or_default()
}

/// A description of the fault that the agent injected, or the reason why it injected none.
pub(super) fn outcome(outcome: Outcome) -> Result<String, String> {
    match outcome {
        Outcome::Done(description) => Ok(description),
        Outcome::Failure(reason) => Err(reason),
    }
}

pub(in crate::api) fn coordinator_fault(
    fault: Option<v1::CoordinatorFault>,
) -> Result<Fault, Status> {
    let parse_duration = |for_ms| parse_fault_time(for_ms).map_err(malformed);
    Ok(match fault.and_then(|fault| fault.fault) {
        Some(WireCoordinatorFault::Kill(v1::KillCoordinator {})) => Fault::Kill,
        Some(WireCoordinatorFault::Pause(pause)) => Fault::Pause(parse_duration(pause.for_ms)?),
        Some(WireCoordinatorFault::Cut(cut)) => Fault::Partition(parse_duration(cut.for_ms)?),
        Some(WireCoordinatorFault::Mend(v1::Mend {})) => Fault::Heal,
        None => return Err(unknown_fault()),
    })
}
