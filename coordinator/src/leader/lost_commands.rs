//! Handles command jobs (which run an arbitrary program instead of training steps) on lost nodes.
//! Once a node has been lost for [`LOST_NODE_TIMEOUT`], the leader records their workers there as
//! ended. No agent will report those exits, and a job can't restart until all its workers have
//! ended.

use std::collections::BTreeMap;

use convoy_common::command::LOST_NODE_TIMEOUT;
use convoy_common::exit::ExitCause;
use convoy_common::ids::{NodeId, WorkerRef};
use convoy_state_machine::cluster::Cluster;
use convoy_state_machine::command::{AgentRef, Command};
use convoy_state_machine::job::ExitReport;
use convoy_state_machine::node::{Node, NodeState};
use convoy_state_machine::time::MonotonicTime;

use super::proposals::{Proposals, Waiter};
use crate::config::ms;

#[derive(Debug, Default)]
pub(super) struct LostCommands {
    /// When this leader first saw each node as lost.
    lost_since: BTreeMap<NodeId, MonotonicTime>,
}

impl LostCommands {
    pub(super) fn tick(
        &mut self,
        cluster: &Cluster,
        proposals: &mut Proposals,
        now: MonotonicTime,
    ) {
        let previous = std::mem::take(&mut self.lost_since);
        for (id, node) in cluster.nodes() {
            let NodeState::Lost { reason } = &node.state else {
                continue;
            };
            let since = previous.get(id).copied().unwrap_or(now);
            if now.ms_since(since) < ms(LOST_NODE_TIMEOUT) {
                self.lost_since.insert(id.clone(), since);
                continue;
            }
            // The node is not put back into `lost_since`, so these exits are not proposed again
            // until another timeout has passed.
            for command in exits(cluster, id, node, reason) {
                proposals.propose(command, Waiter::Nobody);
            }
        }
    }
}

/// A `WorkerEnded` command for each worker of a command job on the lost node.
fn exits(cluster: &Cluster, id: &NodeId, node: &Node, reason: &str) -> Vec<Command> {
    let exit = |worker: &WorkerRef| {
        let (job, assigned) = cluster.current_worker(worker).ok()?;
        job.is_command().then(|| Command::WorkerEnded {
            agent: AgentRef {
                node: id.clone(),
                incarnation: node.incarnation,
            },
            worker: worker.clone(),
            exit_report: ExitReport {
                pid: assigned.pid(),
                description: format!("its node was lost: {reason}"),
                clean: false,
                last_lines: Vec::new(),
                log_path: assigned.log_path().to_owned(),
                cause: Some(ExitCause::Killed),
                rank_failure: None,
            },
        })
    };
    cluster
        .holders_on(id)
        .filter_map(|(_, worker)| exit(worker))
        .collect()
}
