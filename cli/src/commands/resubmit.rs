//! `convoy resubmit`.

use std::process::ExitCode;

use anyhow::bail;
use convoy_client::JobsClient;
use convoy_common::ids::JobId;
use convoy_common::limits::MAX_SLOTS;
use convoy_common::spec::{JobSpec, check_message};
use convoy_output::answer;
use convoy_proto::v1;

use super::block_on;
use super::unknown::explained;
use crate::arguments::ResubmitArguments;

/// Submits what was submitted, as a new job; the old one stays as it is.
pub(crate) fn resubmit(arguments: &ResubmitArguments) -> anyhow::Result<ExitCode> {
    let jobs = JobsClient::of(arguments.coordinators.caller()?);
    let old = &arguments.job;
    block_on(async {
        let v1::JobSpecReply {
            spec_json, workers, ..
        } = match jobs.spec(old).await {
            Ok(submitted) => submitted,
            Err(error) => return Err(explained(&jobs, old, error).await),
        };
        let workers = arguments.workers.unwrap_or(workers);
        // The same words as `convoy submit` has for too many workers.
        let spec = JobSpec::from_json(&spec_json)?;
        spec.check_workers(workers)?;
        check_message(&spec_json, workers.min(MAX_SLOTS))?;
        if !spec.inputs.is_empty() {
            check_uploads(&jobs, old, &spec).await?;
        }
        answer(jobs.submit(spec_json, workers).await?);
        Ok(ExitCode::SUCCESS)
    })
}

/// Fails if an upload of the old job is on no live node. Passes while that is unknown, because a
/// node has not reported on its store yet.
async fn check_uploads(jobs: &JobsClient, old: &JobId, spec: &JobSpec) -> anyhow::Result<()> {
    let mut nodes = jobs.list_nodes().await?;
    nodes.retain(|node| node.lost.is_none());
    if nodes.is_empty() || !nodes.iter().all(|node| node.takes_uploads) {
        return Ok(());
    }
    let inputs = convoy_status::Job::from(jobs.describe(old).await?).inputs;
    for (kind, id) in &spec.inputs {
        let id = id.to_string();
        if inputs
            .iter()
            .any(|input| input.id == id && input.nodes.is_empty())
        {
            bail!(
                "no live node has the uploaded {kind} of job {old} any more, and resubmit uploads nothing: run `convoy submit` with the job's spec"
            );
        }
    }
    Ok(())
}
