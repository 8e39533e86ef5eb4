//! Holds back the first submissions to a new cluster until it has committed its cluster version.
//!
//! A new cluster begins at version 1 and reaches the newest a few ticks after its first election.
//! A job that came in between would get no owner token ([`convoy_common::owner`]).

use std::time::Duration;

use convoy_state_machine::version::ClusterVersion;
use convoy_wire::redirect::Redirect;
use tonic::Status;

use super::Api;
use crate::leader::{CoordinatorRequest, Event};

const LOOK_PERIOD: Duration = Duration::from_millis(25);

/// Together less than a client waits for one coordinator. The version stays low for longer only
/// while one of the founders has never run.
const MAX_LOOKS: u32 = 60;

impl Api {
    /// Returns at once, except in a new cluster.
    ///
    /// # Errors
    /// If the cluster is new and this coordinator does not lead it.
    pub(super) async fn await_first_version(&self) -> Result<(), Status> {
        for _ in 0..MAX_LOOKS {
            if self.has_version.get().is_some() {
                return Ok(());
            }
            let known = self.ask(|reply| Event::Coordinator(CoordinatorRequest::Known { reply }));
            if known.await?.version > ClusterVersion::FIRST {
                break;
            }
            if !self.directory.leads() {
                let leader = self.directory.other_leader();
                return Err(Redirect { leader }.status());
            }
            tokio::time::sleep(LOOK_PERIOD).await;
        }
        self.has_version.get_or_init(|| ());
        Ok(())
    }
}
