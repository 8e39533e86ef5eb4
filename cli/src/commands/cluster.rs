//! `convoy cluster`: shows and changes the set of coordinators, and manages join tokens and
//! backups.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use comfy_table::Cell;
use convoy_cli::display::list::{Column, list, or_dash};
use convoy_cli::failure::emit;
use convoy_cli::formatting::{grouped, one_line};
use convoy_client::{AccountsClient, Caller, CoordinatorAddress, CoordinatorsClient, JobsClient};
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::NodeId;
use convoy_output::{eprint_line, print_line};
use convoy_proto::v1;
use convoy_proto::v1::account_change::Change;
use convoy_status::{Cluster, Coordinator, Standing};

use super::backup::backup;
use super::block_on;
use super::host::init;
use super::rotate::rotate_authority;
use super::users::print_join_token;
use crate::arguments::{ClusterArguments, ClusterCommand, ClusterRequest, OutputFormat};

/// How often to check on a coordinator replacement.
const POLL_PERIOD: Duration = Duration::from_millis(500);

pub(crate) fn cluster(arguments: &ClusterArguments) -> anyhow::Result<ExitCode> {
    match &arguments.command {
        ClusterCommand::Init(init_arguments) => init(init_arguments, &arguments.coordinators),
        ClusterCommand::RotateAuthority(rotate_arguments) => {
            block_on(rotate_authority(rotate_arguments, &arguments.coordinators))
        }
        ClusterCommand::Running(command) => {
            block_on(run_request(&arguments.coordinators.caller()?, command))?;
            Ok(ExitCode::SUCCESS)
        }
    }
}

async fn run_request(caller: &Caller, command: &ClusterRequest) -> anyhow::Result<()> {
    let client = &CoordinatorsClient::new(caller.clone());
    let accounts = AccountsClient::new(caller.clone());
    match command {
        ClusterRequest::Token { role, hours } => print_join_token(caller, *role, *hours).await?,
        ClusterRequest::RevokeTokens => {
            accounts
                .change("revoke the join tokens", Change::RevokeJoinTokens(true))
                .await?;
            print_line("all join tokens are revoked");
        }
        ClusterRequest::RevokeNode { node } => revoke_node(caller, node).await?,
        ClusterRequest::Backup { file, stale } => backup(caller, file, *stale).await?,
        ClusterRequest::Status { output } => print_status(client.status().await?, *output)?,
        ClusterRequest::Add { id, address } => {
            client.add(*id, address).await?;
            print_line(format_args!(
                "added coordinator {id}; it will vote once it has caught up"
            ));
        }
        ClusterRequest::Remove { id } => {
            client.remove(*id).await?;
            print_line(format_args!(
                "removed coordinator {id}; stop it, and do not reuse its id"
            ));
        }
        ClusterRequest::Replace {
            old,
            new,
            address,
            timeout_s,
        } => {
            let timeout = Duration::from_secs(*timeout_s);
            replace(client, *old, *new, address, timeout).await?;
            print_line(format_args!(
                "coordinator {new} has replaced coordinator {old}"
            ));
        }
        ClusterRequest::TransferLeader { to } => {
            let leader = client.transfer_leader(*to).await?;
            print_line(format_args!("coordinator {leader} is the leader"));
        }
        ClusterRequest::TestWebhooks => test_webhooks(client).await?,
    }
    Ok(())
}

async fn test_webhooks(client: &CoordinatorsClient) -> anyhow::Result<()> {
    eprint_line("sending a test message to each of the leader's webhooks");
    let v1::TestWebhooksReply { leader, results } = client.test_webhooks().await?;
    ensure!(
        !results.is_empty(),
        Diagnostic::error(
            Code::OTHER,
            format!("coordinator {leader} is the leader and has no webhooks")
        )
        .hint("add [[webhooks]] to the configuration of every coordinator, and restart them")
    );
    for v1::WebhookResult { name, error } in &results {
        let outcome = error.as_ref().map(|error| format!("failed: {error}"));
        let outcome = outcome.as_deref().unwrap_or("delivered");
        print_line(one_line(&format!("{name}: {outcome}")));
    }
    let failed = results.iter().filter(|one| one.error.is_some()).count();
    ensure!(
        failed == 0,
        Diagnostic::error(
            Code::OTHER,
            format!("{failed} of {} webhooks failed", results.len())
        )
        .hint(format!(
            "check their url_file and format settings on coordinator {leader}, and that their URLs \
             are reachable from there"
        ))
    );
    Ok(())
}

/// Repeats the request, across leader changes, until all steps of the replacement are done.
async fn replace(
    client: &CoordinatorsClient,
    old: u64,
    new: u64,
    address: &CoordinatorAddress,
    timeout: Duration,
) -> anyhow::Result<()> {
    let started = Instant::now();
    let mut waiting_for = String::new();
    while let Some(next) = client.replace(old, new, address).await? {
        if next != waiting_for {
            eprint_line(format_args!("waiting for {next}"));
            waiting_for = next;
        }
        if started.elapsed() > timeout {
            bail!(
                Diagnostic::error(
                    Code::OTHER,
                    format!(
                        "the coordinator replacement is still waiting after {} s for {waiting_for}",
                        timeout.as_secs()
                    )
                )
                .hint("run this command again to continue it")
            );
        }
        tokio::time::sleep(POLL_PERIOD).await;
    }
    Ok(())
}

fn print_status(status: v1::StatusReply, output: OutputFormat) -> anyhow::Result<()> {
    let cluster = Cluster::from(status);
    match output {
        OutputFormat::Table => {
            print_line(headline(&cluster));
            print_line(list(&COLUMNS, false, &cluster.coordinators));
        }
        OutputFormat::Json => print_line(serde_json::to_string_pretty(&cluster)?),
    }
    Ok(())
}

fn headline(cluster: &Cluster) -> String {
    let (term, commit) = (cluster.term, grouped(cluster.commit));
    let leader_text = match cluster.leader {
        Some(leader) => format!("coordinator {leader} is the leader"),
        None => format!("coordinator {} reports no leader", cluster.answered_by),
    };
    let (version, health) = (cluster.cluster_version, &cluster.health);
    format!(
        "{leader_text}; term {term}, {commit} entries committed, cluster version {version}\n{health}"
    )
}

const COLUMNS: [Column<Coordinator>; 6] = [
    Column::always("ID", |coordinator| Cell::new(coordinator.id)),
    Column::always("STANDING", |coordinator| {
        Cell::new(match coordinator.standing {
            Standing::Unknown => "unknown",
            Standing::Voter => "voter",
            Standing::Learner => "learner",
            Standing::Leaving => "leaving",
        })
    }),
    Column::always("STATE", |coordinator| or_dash(coordinator.state.as_ref())),
    Column::always("MATCHED", |coordinator| {
        or_dash(coordinator.matched.map(grouped))
    }),
    Column::always("BUILD", |coordinator| {
        Cell::new(one_line(&coordinator.build))
    }),
    Column::always("ADDRESS", |coordinator| {
        Cell::new(one_line(&coordinator.address))
    }),
];

/// Revokes a node's certificate. This also works for a node that was removed or never registered,
/// since it may still have one.
async fn revoke_node(caller: &Caller, node: &NodeId) -> anyhow::Result<()> {
    AccountsClient::new(caller.clone())
        .change("revoke the node", Change::RevokeNode(node.to_string()))
        .await?;
    print_line(format_args!(
        "node {node} is revoked, and so are all join tokens"
    ));
    let nodes = JobsClient::new(caller.clone()).list_nodes().await?;
    if !nodes.iter().any(|listed| listed.node_id == node.as_str()) {
        emit(
            &Diagnostic::warning(Code::OTHER, format!("`convoy nodes` lists no node {node}"))
                .hint("check the spelling"),
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_shows_the_leader_and_silent_coordinators() {
        let member = |id, progress| v1::CoordinatorMember {
            id,
            standing: v1::CoordinatorStanding::Voter.into(),
            address: format!("http://10.0.0.{id}:7700"),
            build: "0.1.0".to_owned(),
            progress,
        };
        let silent = v1::MemberProgress {
            matched: 1_200,
            is_active: false,
            needs_snapshot: false,
        };
        let cluster = Cluster::from(v1::StatusReply {
            id: 2,
            leader: Some(2),
            term: 7,
            commit: 1_234,
            last_index: 1_234,
            version: 1,
            members: vec![member(1, Some(silent)), member(2, None)],
            ..Default::default()
        });
        let headline = headline(&cluster);
        let first =
            "coordinator 2 is the leader; term 7, 1,234 entries committed, cluster version 1\n";
        assert!(headline.starts_with(first), "{headline}");
        let table = list(&COLUMNS, false, &cluster.coordinators).to_string();
        let rows: Vec<Vec<&str>> = table
            .lines()
            .map(|line| line.split_whitespace().collect())
            .collect();
        let expected =
            |id, state, matched, address| [id, "voter", state, matched, "0.1.0", address];
        assert_eq!(
            rows[1],
            expected("1", "silent", "1,200", "http://10.0.0.1:7700")
        );
        assert_eq!(
            rows[2],
            expected("2", "leads", "1,234", "http://10.0.0.2:7700")
        );
    }
}
