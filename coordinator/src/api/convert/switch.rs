//! Parses the reports that workers send during a planned switch from one generation (a fixed set of
//! workers that train together) to the next.

use convoy_common::ids::{Generation, StepIndex};
use convoy_proto::v1;
use convoy_wire as common_wire;
use tonic::Status;

use crate::leader::SwitchReport;

pub(super) fn next_ready(ready: &v1::NextReady) -> Result<SwitchReport, Status> {
    Ok(SwitchReport::NextReady {
        attempt: common_wire::parse_attempt(ready.attempt.as_ref())?,
    })
}

pub(super) fn entered(entered: &v1::Entered) -> Result<SwitchReport, Status> {
    Ok(SwitchReport::Entered {
        generation: Generation(entered.generation),
        attempt: common_wire::parse_attempt(entered.attempt.as_ref())?,
        start: StepIndex(entered.start_step),
    })
}

pub(super) fn left(left: &v1::Left) -> Result<SwitchReport, Status> {
    Ok(SwitchReport::Left {
        generation: Generation(left.generation),
        attempt: common_wire::parse_attempt(left.attempt.as_ref())?,
        position: common_wire::parse_position(left.position.as_ref())?,
    })
}
