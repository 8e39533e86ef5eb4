//! Connects the node's input store (staged datasets, networks and weights) to the leader: forwards
//! its reports, and passes the leader's orders back.

use std::sync::Arc;

use convoy_common::inputs::InputReport;
use convoy_proto::v1;
use convoy_proto::v1::agent_report::Report;
use convoy_wire::inputs as wire;
use tokio::sync::mpsc;

use super::{Agent, Event};
use crate::inputs::Inputs;

/// The input store and its reporting state.
pub(super) struct InputState {
    pub(super) inputs: Arc<Inputs>,
    /// False for an older leader, which would reject input reports.
    pub(super) leader_accepts_reports: bool,
    latest_report: Option<InputReport>,
}

impl InputState {
    pub(super) fn start(inputs: Arc<Inputs>, events: mpsc::UnboundedSender<Event>) -> Self {
        // The send fails only if the agent has exited.
        let report = move |report| drop(events.send(Event::InputsChanged(report)));
        tokio::spawn(Arc::clone(&inputs).report_loop(report));
        Self {
            inputs,
            leader_accepts_reports: false,
            latest_report: None,
        }
    }
}

impl Agent {
    pub(super) async fn on_inputs_welcome(&mut self, leader_supports_inputs: bool) {
        self.input_state.leader_accepts_reports = leader_supports_inputs;
        self.input_state.inputs.on_welcome(leader_supports_inputs);
        self.report_inputs().await
    }

    pub(super) async fn on_inputs_changed(&mut self, report: InputReport) {
        self.input_state.latest_report = Some(report);
        self.report_inputs().await
    }

    pub(super) fn handle_input_orders(&self, orders: v1::InputOrders) {
        match wire::parse_orders(orders) {
            Ok(orders) => self.input_state.inputs.apply_orders(orders),
            Err(error) => {
                tracing::error!(%error, "ignoring a malformed message from the coordinator about jobs' input files")
            }
        }
    }

    async fn report_inputs(&self) {
        if self.input_state.leader_accepts_reports
            && let Some(report) = &self.input_state.latest_report
        {
            self.report(Report::Inputs(wire::report(report))).await;
        }
    }
}
