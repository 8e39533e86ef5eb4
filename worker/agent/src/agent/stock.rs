//! Passes reports of the input store to the leader, and its orders back.

use std::sync::Arc;

use convoy_common::inputs::InputReport;
use convoy_proto::v1;
use convoy_proto::v1::agent_report::Report;
use convoy_session::agent::RosterAction;
use convoy_wire::inputs as wire;
use tokio::sync::mpsc;

use super::{Agent, Event};
use crate::inputs::Inputs;

/// The input store, as the session sees it.
pub(super) struct Stock {
    pub(super) inputs: Arc<Inputs>,
    /// Whether the leader of this session takes reports; an older one would refuse them.
    pub(super) is_asked_for: bool,
    newest: Option<InputReport>,
}

impl Stock {
    pub(super) fn start(inputs: Arc<Inputs>, events: mpsc::UnboundedSender<Event>) -> Self {
        // Nobody needs to know once the agent has ended.
        let report = move |report| drop(events.send(Event::Inputs(report)));
        tokio::spawn(Arc::clone(&inputs).keep_reporting(report));
        Self {
            inputs,
            is_asked_for: false,
            newest: None,
        }
    }
}

impl Agent {
    pub(super) async fn welcome_inputs(&mut self, orders_inputs: bool) -> Vec<RosterAction> {
        self.stock.is_asked_for = orders_inputs;
        self.stock.inputs.welcomed(orders_inputs);
        self.report_inputs().await
    }

    pub(super) async fn inputs_changed(&mut self, report: InputReport) -> Vec<RosterAction> {
        self.stock.newest = Some(report);
        self.report_inputs().await
    }

    pub(super) fn order_inputs(&self, orders: v1::InputOrders) -> Vec<RosterAction> {
        match wire::parse_orders(orders) {
            Ok(orders) => self.stock.inputs.obey(orders),
            Err(error) => tracing::error!(%error, "orders about inputs are not used"),
        }
        Vec::new()
    }

    async fn report_inputs(&self) -> Vec<RosterAction> {
        if let Some(report) = self
            .stock
            .newest
            .as_ref()
            .filter(|_| self.stock.is_asked_for)
        {
            self.report(Report::Inputs(wire::report(report))).await;
        }
        Vec::new()
    }
}
