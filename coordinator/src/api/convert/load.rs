//! Protobuf conversions for node load and worker step times.

use convoy_proto::v1;
use convoy_state_machine::view::StepTimes;
use prost::Message as _;

use crate::leader::WireLoad;

/// The limit on a node's load report. Allows a few dozen devices and workers, and a page of nodes
/// still fits into one message.
const MAX_LOAD_BYTES: usize = 4 << 10;

/// Drops details if the report is too large. That is safe because no decision depends on it.
pub(super) fn encode(mut load: v1::NodeLoad) -> WireLoad {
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
