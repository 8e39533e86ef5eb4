//! Turns "not found" errors for jobs and nodes into messages that suggest a similar name.

use anyhow::bail;
use convoy_client::{ClientError, JobsClient};
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::{JobId, NodeId};
use convoy_common::nearest;

/// Adds a suggestion to the `result` of a request about `job`, if there is no such job.
pub(crate) async fn explain_job_error<T>(
    jobs: &JobsClient,
    job: &JobId,
    result: Result<T, ClientError>,
) -> anyhow::Result<T> {
    if !result.as_ref().is_err_and(ClientError::is_not_found) {
        return Ok(result?);
    }
    // Best effort: a failure here must not hide the original error.
    let existing = jobs.list_jobs(false).await.unwrap_or_default();
    let names = existing.iter().map(|existing| existing.job_id.as_str());
    let hint = match nearest(job.as_str(), names) {
        Some(suggestion) => format!("did you mean {suggestion}?"),
        None => "`convoy ps --all` lists all jobs".to_owned(),
    };
    bail!(Diagnostic::error(Code::UNKNOWN_JOB, format!("there is no job {job}")).hint(hint))
}

/// Like [`explain_job_error`], for a node.
pub(crate) async fn explain_node_error<T>(
    jobs: &JobsClient,
    node: &NodeId,
    result: Result<T, ClientError>,
) -> anyhow::Result<T> {
    if !result.as_ref().is_err_and(ClientError::is_not_found) {
        return Ok(result?);
    }
    let existing = jobs.list_nodes().await.unwrap_or_default();
    let names = existing.iter().map(|existing| existing.node_id.as_str());
    let hint = match nearest(node.as_str(), names) {
        Some(suggestion) => format!("did you mean {suggestion}?"),
        None => "`convoy nodes` lists all nodes".to_owned(),
    };
    bail!(Diagnostic::error(Code::UNKNOWN_NODE, format!("there is no node {node}")).hint(hint))
}
