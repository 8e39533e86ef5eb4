//! Agents and workers are sent the addresses of all coordinators, and agents their slowdown: when
//! their sessions open, and again after a change.

use std::sync::Arc;

use convoy_common::ids::NodeId;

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

    /// Sends a new slowdown to an agent that has just sent a heartbeat. To send it to thousands at
    /// once would hold up Raft for longer than an election timeout.
    pub(super) fn update_slowdown(&mut self, node: &NodeId) {
        let slowdown = self.sessions.slowdown();
        if self
            .sessions
            .agent(node)
            .is_some_and(|agent| agent.slowdown != slowdown)
        {
            let members = self.member_addresses();
            if let Some(agent) = self.sessions.agent_mut(node) {
                agent.welcome(self.leadership.term(), members, slowdown);
            }
        }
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
