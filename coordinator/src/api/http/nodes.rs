//! HTTP handlers that list and describe nodes.

use axum::Json;
use axum::extract::{Path, Query, State};
use convoy_status::{Node, NodePage};
use serde::Deserialize;
use utoipa::IntoParams;

use super::super::{Api, convert};
use super::extract::{Checked, Freshness, Stale, read_source};
use super::problem::{ApiError, ErrorResponses};
use crate::leader::StateRead;

/// Paging for nodes.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct NodeListParams {
    /// Only nodes with a larger id. Pass `next` from the previous page.
    after: Option<String>,
    /// The maximum number of nodes: at most 300, which is the default.
    #[param(minimum = 1)]
    limit: Option<usize>,
    /// `ok` lets any coordinator respond from its local state, which lacks the load of nodes.
    stale: Option<Stale>,
}

/// List nodes by id, with their workers
#[utoipa::path(get, path = "/v1/nodes", tag = "nodes", params(NodeListParams), responses((status = 200, body = NodePage), ErrorResponses))]
pub(super) async fn nodes(
    State(api): State<Api>,
    Checked(Query(params)): Checked<Query<NodeListParams>>,
) -> Result<Json<NodePage>, ApiError> {
    let after = params.after.map(convert::node_id).transpose()?;
    let source = read_source(params.stale);
    let page = api.node_page(after, params.limit, source).await?;
    Ok(Json(convert::nodes(page).into()))
}

/// Get a node
#[utoipa::path(get, path = "/v1/nodes/{node}", tag = "nodes", params(("node" = String, Path, description = "Its id"), Freshness), responses((status = 200, body = Node), ErrorResponses))]
pub(super) async fn node(
    State(api): State<Api>,
    Checked(Path(node)): Checked<Path<String>>,
    Checked(Query(Freshness { stale })): Checked<Query<Freshness>>,
) -> Result<Json<Node>, ApiError> {
    let node = convert::node_id(node)?;
    let node = api
        .call_leader(|reply| read_source(stale).event(StateRead::Node { node, reply }))
        .await?;
    Ok(Json(convert::node(node).into()))
}
