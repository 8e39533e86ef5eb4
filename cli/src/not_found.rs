//! Turns "not found" errors for jobs and nodes into messages that suggest a similar name.

use anyhow::anyhow;
use convoy_client::{ClientError, JobsClient};
use convoy_common::ids::{JobId, NodeId};
use convoy_common::nearest;

/// Adds a suggestion if `job` does not exist; passes other errors through.
pub(crate) async fn explain_job_error(
    jobs: &JobsClient,
    job: &JobId,
    error: ClientError,
) -> anyhow::Error {
    if error.is_not_found() {
        job_not_found(jobs, job).await
    } else {
        error.into()
    }
}

async fn job_not_found(jobs: &JobsClient, job: &JobId) -> anyhow::Error {
    // Best effort: a failure here must not hide the original error.
    let existing = jobs.list_jobs(false).await.unwrap_or_default();
    let names = existing.iter().map(|existing| existing.job_id.as_str());
    match nearest(job.as_str(), names) {
        Some(suggestion) => anyhow!("there is no job {job}; did you mean {suggestion}?"),
        None => anyhow!("there is no job {job}; `convoy ps --all` lists those that there are"),
    }
}

/// Like [`explain_job_error`], for a node.
pub(crate) async fn explain_node_error(
    jobs: &JobsClient,
    node: &NodeId,
    error: ClientError,
) -> anyhow::Error {
    if !error.is_not_found() {
        return error.into();
    }
    let existing = jobs.list_nodes().await.unwrap_or_default();
    let names = existing.iter().map(|existing| existing.node_id.as_str());
    match nearest(node.as_str(), names) {
        Some(suggestion) => anyhow!("there is no node {node}; did you mean {suggestion}?"),
        None => anyhow!("there is no node {node}; `convoy nodes` lists those that there are"),
    }
}
