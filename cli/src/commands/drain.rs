//! `convoy drain`.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::bail;
use convoy_cli::formatting::one_line;
use convoy_client::{Caller, JobsClient, NodesClient};
use convoy_common::ids::NodeId;
use convoy_output::{eprint_line, print_line};
use convoy_status::Node;

use super::block_on;
use super::unknown::explained_node;
use crate::arguments::DrainArguments;

/// Between two looks at a node that is waited for.
const LOOK_PERIOD: Duration = Duration::from_millis(500);

/// Drains a node, or ends that. Returns at once, unless it is to wait until the node's disk can go.
pub(crate) fn drain(arguments: &DrainArguments) -> anyhow::Result<ExitCode> {
    let DrainArguments {
        node,
        reason,
        undo,
        wait,
        ..
    } = arguments;
    let caller = arguments.coordinators.caller()?;
    let jobs = JobsClient::new(caller.clone());
    let reason = (!undo).then_some(reason.as_str());
    block_on(async {
        if let Err(error) = jobs.drain_node(node, reason).await {
            return Err(explained_node(&jobs, node, error).await);
        }
        if *wait {
            until_drained(caller, node).await?;
        }
        Ok(())
    })?;
    print_line(match (undo, wait) {
        (true, _) => format!("node {node} accepts workers again"),
        (false, true) => format!("node {node} is drained: it can be switched off"),
        (false, false) => format!(
            "node {node} drains: its workers leave as soon as their jobs go on without them"
        ),
    });
    Ok(ExitCode::SUCCESS)
}

/// Says what is waited for whenever that is something else.
async fn until_drained(caller: Caller, id: &NodeId) -> anyhow::Result<()> {
    let nodes = NodesClient::new(caller);
    let mut waits_for = String::new();
    loop {
        let mut view = nodes.describe(id).await?;
        if let Some(lost) = &view.would_lose {
            bail!(
                "the disk of node {id} is still needed: {}\nIts workers have left, and it may be switched off if it returns with that disk. Otherwise add or repair another node and repeat this command, or save the models with `convoy fetch`, cancel their jobs, and remove them with `convoy rm --models`.",
                one_line(lost)
            );
        }
        if view.is_drained {
            super::warn(&view.warnings);
            return Ok(());
        }
        if view.drains.is_none() {
            bail!("node {id} accepts workers again: somebody ended the drain");
        }
        view.warnings.clear();
        let next = one_line(&Node::from(view).reason);
        if next != waits_for {
            eprint_line(format_args!("waits for node {id}: {next}"));
            waits_for = next;
        }
        tokio::time::sleep(LOOK_PERIOD).await;
    }
}
