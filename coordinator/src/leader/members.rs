//! Agents and workers are sent the addresses of all coordinators: when their sessions open, and
//! again whenever coordinators join or leave.

use std::sync::Arc;

use super::Leader;
use crate::command_log::Log;

impl<L: Log> Leader<L> {
    /// `http://HOST:PORT` of each. A cluster inside `convoy run` ends with its command, and has no
    /// address worth remembering.
    pub(super) fn member_addresses(&self) -> Arc<[String]> {
        let replicas = self.cluster.replicas();
        let replicas = replicas.filter(|_| !self.sessions.ends_agents());
        let address = |address: &str| format!("http://{address}");
        replicas
            .map(|(_, replica)| address(&replica.api_address))
            .collect()
    }

    /// The state's list of coordinators has changed from `before`.
    pub(super) fn announce_members(&mut self, before: &[String]) {
        let members = self.member_addresses();
        if *members != *before {
            self.sessions
                .welcome_again(self.leadership.term(), &members);
            self.attention = true;
        }
    }
}
