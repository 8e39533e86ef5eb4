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
    latest_report: Option<InputReport>,
}

impl InputState {
    pub(super) fn start(inputs: Arc<Inputs>, events: mpsc::UnboundedSender<Event>) -> Self {
        // The send fails only if the agent has exited.
        let report = move |report| drop(events.send(Event::InputsChanged(report)));
        tokio::spawn(Arc::clone(&inputs).report_loop(report));
        Self {
            inputs,
            latest_report: None,
        }
    }
}

impl Agent {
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

    pub(super) async fn report_inputs(&self) {
        if let Some(report) = &self.input_state.latest_report {
            self.report(Report::Inputs(wire::report(report))).await;
        }
    }
}
