//! Protobuf conversions for job inputs (networks, starting weights and data).

use convoy_proto::v1;
use convoy_state_machine::view::InputView;
use convoy_wire::inputs;
use tonic::Status;

use crate::leader::AgentReport;

pub(super) fn report(report: v1::InputReport) -> Result<AgentReport, Status> {
    let report = inputs::parse_report(report)?;
    Ok(AgentReport::Inputs(report))
}

pub(super) fn view(input: &InputView) -> v1::InputView {
    v1::InputView {
        kind: inputs::kind(input.kind),
        id: input.id.0.to_vec(),
        node_ids: input.nodes.iter().map(ToString::to_string).collect(),
    }
}
