//! What the first coordinator's member does for a new cluster.

use anyhow::{Context, bail};
use convoy_client::{CoordinatorsClient, NodesClient};
use convoy_common::ids::NodeId;
use convoy_coordinator::{CoordinatorSettings, StartMode, recovery};
use convoy_proto::v1;
use tokio::time::{Instant, sleep};

use super::{Member, POLL_PERIOD, Replicas, Roster, START_TIMEOUT};
use crate::commands::add_coordinator;

/// Makes `settings` those of a cluster of one. Returns whether that continues an earlier one.
pub(super) fn prepare(
    settings: &mut CoordinatorSettings,
    roster: &Roster,
    replicas: &Replicas,
) -> anyhow::Result<bool> {
    let (replica, earlier) = (&mut settings.replica, replicas.before(roster.launch));
    let is_continued = recovery::continue_run(&earlier, roster.job_number, replica)?;
    replica.peers.clear();
    replica.start_mode = if is_continued {
        StartMode::Open
    } else {
        StartMode::Create
    };
    if is_continued {
        replicas.note_step(roster.launch, replica.id.0, 0)?;
    }
    replicas.remove_before(roster.launch);
    Ok(is_continued)
}

impl Member {
    /// Adds the other coordinators, waits for their votes and for all agents, and forgets the nodes of
    /// earlier launches, so that the job waits for none of them.
    pub(crate) async fn assemble(&mut self) -> anyhow::Result<()> {
        let coordinators = CoordinatorsClient::new(self.caller.clone());
        for (id, (node, address)) in (1..).zip(&self.roster().coordinators).skip(1) {
            let added = add_coordinator(&coordinators, id, &(*address).into()).await;
            added.with_context(|| format!("the coordinator of {node} was not added"))?;
        }
        let (jobs, wanted) = (self.jobs(), self.roster().nodes as usize);
        let deadline = Instant::now() + START_TIMEOUT;
        let nodes = loop {
            let nodes = jobs.list_nodes().await?;
            let alive = nodes.iter().filter(|node| node.lost.is_none()).count();
            let members = coordinators.status().await?.members;
            let is_voter = |member: &&v1::CoordinatorMember| {
                member.standing() == v1::CoordinatorStanding::Voter
            };
            let voters = members.iter().filter(is_voter).count();
            if alive >= wanted && voters == members.len() {
                break nodes;
            }
            let log = self.agent.log().to_owned();
            if Instant::now() >= deadline {
                let (seconds, logs) = (START_TIMEOUT.as_secs(), log.with_file_name("*.log"));
                bail!(
                    "{alive} of {wanted} agents and {voters} of {} coordinators were ready within {seconds} s: see {}",
                    members.len(),
                    logs.display()
                );
            }
            tokio::select! {
                () = sleep(POLL_PERIOD) => {}
                how = self.agent.exited() => bail!(self.agent.exit_reason(&how)),
            }
        };
        for node in nodes {
            let name = NodeId::try_from(node.node_id)?;
            if node.lost.is_some() {
                // Refused for one that alone has the checkpoint; the job then says that it waits.
                let _ = NodesClient::new(self.caller.clone())
                    .remove(&name, false)
                    .await;
            } else if node.drains.is_some() {
                jobs.drain_node(&name, None).await?;
            }
        }
        Ok(())
    }
}
