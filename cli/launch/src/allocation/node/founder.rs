//! Bootstraps the temporary cluster of a run. This code runs on the *founder*, the node with the
//! first coordinator. Each start or resume of a run (a *launch*) creates a new cluster, which takes
//! over the state of the previous one.

use anyhow::{Context, bail};
use convoy_cli::coordinators::add_coordinator;
use convoy_client::{CoordinatorsClient, NodesClient};
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::NodeId;
use convoy_coordinator::{CoordinatorSettings, StartMode, recovery};
use convoy_proto::v1;
use tokio::time::{Instant, sleep};

use super::{AllocationNode, POLL_PERIOD, ReplicaFolders, Roster, START_TIMEOUT};

/// Configures `settings` for a single-coordinator cluster. Returns whether it resumes an earlier
/// launch's state.
pub(super) fn prepare(
    settings: &mut CoordinatorSettings,
    roster: &Roster,
    replica_folders: &ReplicaFolders,
) -> anyhow::Result<bool> {
    let replica = &mut settings.replica;
    let earlier = replica_folders.folders_before(roster.launch);
    let is_resumed = recovery::continue_run(&earlier, roster.job_number, replica)?;
    replica.peers.clear();
    replica.start_mode = if is_resumed {
        StartMode::Open
    } else {
        StartMode::Create
    };
    if is_resumed {
        // Record that the new Raft log has the job's state, before the earlier logs are deleted.
        replica_folders.record_step(roster.launch, replica.id.0, 0)?;
    }
    replica_folders.remove_before(roster.launch);
    Ok(is_resumed)
}

impl AllocationNode {
    /// Adds the other coordinators, and waits until they are voters and all agents have attached.
    /// Then removes the nodes of earlier launches, so that the job does not wait for them.
    pub async fn assemble(&mut self) -> anyhow::Result<()> {
        let coordinators = CoordinatorsClient::new(self.caller.clone());
        // Ids count from 1, and the first coordinator is the founder's own.
        for (id, (node, address)) in (1..).zip(&self.roster().coordinators).skip(1) {
            let result = add_coordinator(&coordinators, id, &(*address).into()).await;
            result.with_context(|| {
                format!("cannot add the coordinator on node {node} to the cluster")
            })?;
        }
        let (jobs, expected) = (self.jobs(), self.roster().nodes as usize);
        let deadline = Instant::now() + START_TIMEOUT;
        let nodes = loop {
            let nodes = jobs.list_nodes().await?;
            let alive = nodes.iter().filter(|node| node.lost.is_none()).count();
            let members = coordinators.status().await?.members;
            let is_voter = |member: &&v1::CoordinatorMember| {
                member.standing() == v1::CoordinatorStanding::Voter
            };
            let voters = members.iter().filter(is_voter).count();
            if alive >= expected && voters == members.len() {
                break nodes;
            }
            let log = self.agent.log().to_owned();
            if Instant::now() >= deadline {
                let (seconds, logs) = (START_TIMEOUT.as_secs(), log.with_file_name("*.log"));
                let headline = format!(
                    "the cluster did not start within {seconds} s: only {alive} of {expected} \
                     agents and {voters} of {} coordinators were ready",
                    members.len()
                );
                let hint = format!("see {}", logs.display());
                bail!(Diagnostic::error(Code::ALLOCATION, headline).hint(hint));
            }
            tokio::select! {
                () = sleep(POLL_PERIOD) => {}
                exit_status = self.agent.exited() => bail!(self.agent.exit_reason(&exit_status)),
            }
        };
        for node in nodes {
            let name = NodeId::try_from(node.node_id)?;
            if node.lost.is_some() {
                // The removal is not forced, so it is rejected if the node has the only copy of a
                // checkpoint. The job then reports that it is waiting for that node.
                let _ = NodesClient::new(self.caller.clone())
                    .remove(&name, false)
                    .await;
            } else if node.drains.is_some() {
                // Undo the drain that the node left behind in an earlier launch.
                jobs.drain_node(&name, None).await?;
            }
        }
        Ok(())
    }
}
