//! `convoy forget`: removes a node whose machine is gone from the cluster.

use std::process::ExitCode;

use convoy_client::{JobsClient, NodesClient};
use convoy_output::print_line;

use super::block_on;
use crate::arguments::ForgetArguments;
use crate::not_found::explain_node_error;

pub(crate) fn forget(arguments: &ForgetArguments) -> anyhow::Result<ExitCode> {
    let caller = arguments.coordinators.caller()?;
    let node = &arguments.node;
    let nodes = NodesClient::new(caller.clone());
    let warnings = block_on(async {
        let view = nodes.describe(node).await;
        let removed = nodes.remove(node, arguments.force).await;
        explain_node_error(&JobsClient::new(caller), node, removed).await?;
        Ok(view.map(|view| view.warnings).unwrap_or_default())
    })?;
    super::print_warnings(&warnings);
    print_line(format_args!("node {node} is forgotten"));
    Ok(ExitCode::SUCCESS)
}
