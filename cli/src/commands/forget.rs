//! `convoy forget`: removes nodes whose machines are gone from the cluster.

use std::collections::BTreeSet;
use std::process::ExitCode;

use anyhow::bail;
use convoy_cli::failure::{diagnose, emit};
use convoy_cli::formatting::short_list;
use convoy_client::{Caller, ClientError, JobsClient, NodesClient};
use convoy_common::ids::NodeId;
use convoy_output::print_line;

use super::block_on;
use crate::arguments::ForgetArguments;
use crate::not_found::explain_node_error;

/// Removes the nodes. If one of them is refused, the others are still removed.
pub(crate) fn forget(arguments: &ForgetArguments) -> anyhow::Result<ExitCode> {
    let caller = arguments.coordinators.caller()?;
    let nodes = BTreeSet::from_iter(&arguments.nodes);
    block_on(async {
        let mut refused = Vec::new();
        for &node in &nodes {
            let Err(error) = forget_node(&caller, node, arguments.force).await else {
                continue;
            };
            if nodes.len() == 1 || !is_about_one_node(&error) {
                return Err(error);
            }
            emit(&diagnose(&error));
            refused.push(node);
        }
        if !refused.is_empty() {
            bail!("these nodes were not removed: {}", short_list(refused));
        }
        Ok(ExitCode::SUCCESS)
    })
}

async fn forget_node(caller: &Caller, node: &NodeId, force: bool) -> anyhow::Result<()> {
    let nodes = NodesClient::new(caller.clone());
    // Fetch the node's warnings now, since it can't be described once it is removed.
    let view = nodes.describe(node).await;
    let removed = nodes.remove(node, force).await;
    explain_node_error(&JobsClient::new(caller.clone()), node, removed).await?;
    super::print_warnings(&view.map(|view| view.warnings).unwrap_or_default());
    print_line(format_args!("removed node {node} from the cluster"));
    Ok(())
}

/// Whether the error concerns only one node, so that the others can still be tried. If the
/// coordinators are unreachable, each further node would just cost another timeout.
fn is_about_one_node(error: &anyhow::Error) -> bool {
    let client_error = error.downcast_ref::<ClientError>();
    client_error.is_none_or(|error| matches!(error, ClientError::Rejected { .. }))
}
