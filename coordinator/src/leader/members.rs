//! Keeps agents and workers up to date with the coordinators' addresses, and agents with their
//! slowdown: the factor that stretches their heartbeat period in a large cluster.

use std::sync::Arc;

use convoy_common::ids::NodeId;

use super::Leader;
use crate::command_log::Log;

impl<L: Log> Leader<L> {
    /// The `http://HOST:PORT` of each coordinator. Empty inside `convoy run`, whose addresses don't
    /// outlive the command.
    pub(super) fn member_addresses(&self) -> Arc<[String]> {
        let replicas = self.cluster.replicas();
        // Only the coordinator of a `convoy run` stops its agents.
        let replicas = replicas.filter(|_| !self.sessions.stops_agents());
        let address = |address: &str| format!("http://{address}");
        replicas
            .map(|(_, replica)| address(&replica.api_address))
            .collect()
    }

    /// Sends the current slowdown to an agent that has just sent a heartbeat, if it has changed.
    /// Agents are updated one at a time, because sending to thousands at once would block Raft for
    /// longer than an election timeout.
    pub(super) fn update_slowdown(&mut self, node: &NodeId) {
        let slowdown = self.sessions.slowdown();
        if self
            .sessions
            .agent(node)
            .is_some_and(|agent| agent.slowdown != slowdown)
        {
            let members = self.member_addresses();
            if let Some(agent) = self.sessions.agent_mut(node) {
                agent.send_welcome(self.leadership.term(), members, slowdown);
            }
        }
    }

    /// Sends the coordinators' addresses to all sessions if they differ from `before`.
    pub(super) fn announce_members(&mut self, before: &[String]) {
        let members = self.member_addresses();
        if *members != *before {
            self.sessions
                .resend_welcome(self.leadership.term(), &members);
            self.needs_round = true;
        }
    }
}
