//! What the agent finds out about itself, and what it offers then.

use std::sync::Arc;
use std::time::Instant;

use convoy_proto::v1;
use convoy_proto::v1::agent_report::Report;
use convoy_session::agent::{ExitReport, RosterAction};
use tokio::sync::mpsc;

use super::{Agent, Event};
use crate::disk::{self, DiskStatus};
use crate::fitness::{Fitness, Withheld};
use crate::interface::check_listen;
use crate::life::Workplace;
use crate::status::Board;
use crate::trial::try_worker;
use crate::wire;

/// What an agent knows of its slots when it starts, and says first of all.
pub(super) fn begin(
    slots: u32,
    tries_workers: bool,
    hello: &mut v1::AgentHello,
    board: &Board,
) -> (Fitness, Option<Withheld>) {
    let fitness = Fitness::new(slots, tries_workers, Instant::now());
    let withheld = fitness.withheld();
    hello.withheld = Some(wire::withheld(withheld.as_ref()));
    board.note(|seen| seen.withheld.clone_from(&withheld));
    (fitness, withheld)
}

pub(super) async fn check_disks(workplace: &Workplace, events: &mpsc::UnboundedSender<Event>) {
    if let Some(status) = disk::check(workplace).await {
        // Nobody needs to know once the agent has ended.
        let _ = events.send(Event::DisksChecked(status));
    }
}

impl Agent {
    pub(super) fn begin_disk_check(&self) {
        let (workplace, events) = (Arc::clone(&self.workplace), self.events.clone());
        tokio::spawn(async move { check_disks(&workplace, &events).await });
    }

    pub(super) async fn disks_checked(&mut self, status: DiskStatus) -> Vec<RosterAction> {
        if self.fitness.disk.problem.is_some() && status.problem.is_none() {
            // The last trial may have failed for the same cause.
            self.begin_trial();
        }
        self.fitness.disk = status;
        self.offer_what_is_fit().await;
        Vec::new()
    }

    /// Has a worker started to see whether it can, unless one is under way.
    pub(super) fn begin_trial(&mut self) {
        if !self.fitness.begin_trial() {
            return;
        }
        let (workplace, events) = (Arc::clone(&self.workplace), self.events.clone());
        tokio::spawn(async move {
            let found = try_worker(&workplace).await;
            check_disks(&workplace, &events).await;
            // Nobody needs to know once the agent has ended.
            let _ = events.send(Event::Tried(found));
        });
    }

    pub(super) async fn tried(&mut self, found: Result<(), String>) {
        if self.fitness.trial_ended(found, Instant::now()) {
            self.begin_trial();
        }
        self.offer_what_is_fit().await;
    }

    /// A worker that ended by itself without being asked may have met something that the next one meets too.
    pub(super) fn doubt_after(&mut self, obituary: &ExitReport) {
        if obituary.has_failed() {
            self.begin_trial();
        }
    }

    /// Looks at what can be seen at once, and tells the coordinator when other slots can be used than before.
    pub(super) async fn offer_what_is_fit(&mut self) {
        let mut own = self.workplace.data_plane.own.iter();
        let address = own.try_for_each(|address| check_listen(*address));
        let gpus = self.workplace.gpus.unusable();
        self.fitness
            .seen(address.map_err(|error| error.to_string()), gpus);
        if self.fitness.is_trial_due(Instant::now()) {
            self.begin_trial();
        }
        let withheld = self.fitness.withheld();
        if withheld == self.withheld {
            return;
        }
        match &withheld {
            Some(withheld) => {
                let (slots, reason) = (withheld.slots, &withheld.reason);
                tracing::warn!(slots, reason, "slots can't be used");
            }
            None => tracing::info!("all slots can be used"),
        }
        let told = wire::withheld(withheld.as_ref());
        self.hello
            .send_modify(|hello| hello.withheld = Some(told.clone()));
        self.board.note(|seen| seen.withheld.clone_from(&withheld));
        self.withheld = withheld;
        self.report(Report::Heartbeat(v1::Heartbeat {
            unwritten: None,
            is_loading: false,
            load: None,
            withheld: Some(told),
        }))
        .await;
    }
}
