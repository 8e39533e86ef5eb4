//! `convoy resubmit`: submits the spec of an existing job as a new job. The original is unchanged.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::bail;
use convoy_cli::formatting::printable;
use convoy_client::{AccountsClient, Caller, JobsClient};
use convoy_common::accounts::Role;
use convoy_common::ids::JobId;
use convoy_common::limits::MAX_SLOTS;
use convoy_common::scheduling::WorkerRange;
use convoy_common::spec::{JobSpec, check_message_size, is_remote};
use convoy_output::print_line;
use convoy_proto::v1;

use super::block_on;
use super::queue::{check_range, warn_if_too_large};
use crate::arguments::ResubmitArguments;
use crate::not_found::explain_job_error;

pub(crate) fn resubmit(arguments: &ResubmitArguments) -> anyhow::Result<ExitCode> {
    let caller = arguments.coordinators.caller()?;
    let jobs = JobsClient::new(caller.clone());
    let original = &arguments.job;
    block_on(async {
        let v1::JobSpecReply {
            spec_json,
            workers,
            is_masked,
            request,
        } = match jobs.spec(original).await {
            Ok(submitted) => submitted,
            Err(error) => return Err(explain_job_error(&jobs, original, error).await),
        };
        let mut request = convoy_client::parse_request(request)?;
        let original_workers = WorkerRange {
            min: request.min_workers,
            max: workers,
        };
        let workers = arguments.workers.unwrap_or(original_workers);
        request.min_workers = workers.min;
        request.priority = arguments.priority.unwrap_or(request.priority);
        // Validate here, to give the same error for too many workers as `convoy submit`.
        let spec = JobSpec::from_masked_json(&spec_json)?;
        if is_masked {
            check_nothing_masked(original, &spec)?;
        }
        if !arguments.as_admin {
            check_no_escalation(&jobs, caller, original).await?;
        }
        check_range(&spec, workers)?;
        check_message_size(&spec_json, workers.max.min(MAX_SLOTS))?;
        if !spec.inputs.is_empty() {
            check_uploads(&jobs, original, &spec).await?;
        }
        let job = jobs.submit_with(spec_json, workers.max, &request).await?;
        print_line(&job);
        warn_if_too_large(&jobs, &job).await;
        Ok(ExitCode::SUCCESS)
    })
}

/// Fails if the spec of another user would run with the rights of an admin.
pub(super) async fn check_no_escalation(
    jobs: &JobsClient,
    caller: Caller,
    original: &JobId,
) -> anyhow::Result<()> {
    let Some(owner) = convoy_status::Job::from(jobs.describe(original).await?).owner else {
        return Ok(());
    };
    let identity = AccountsClient::new(caller).identify().await?;
    if identity.role == Some(Role::Admin) && identity.user != owner {
        bail!(
            "job {original} belongs to {}, and would run with your rights as an admin: let them resubmit it, or read its spec and add --as-admin",
            printable(&owner)
        );
    }
    Ok(())
}

/// Fails if secrets may have been masked out of `spec`.
pub(super) fn check_nothing_masked(original: &JobId, spec: &JobSpec) -> anyhow::Result<()> {
    let is_web = |path: &PathBuf| is_remote(path) && path.to_string_lossy().starts_with("http");
    let masked = if !spec.env.is_empty() {
        let names = Vec::from_iter(spec.env.keys().map(|name| printable(name)));
        format!("the values of [env] ({})", names.join(", "))
    } else if spec.data.files.locations().iter().any(is_web) {
        "the signatures and passwords of its web addresses".to_owned()
    } else {
        return Ok(());
    };
    bail!(
        "job {original} can't be resubmitted by you, as only its owner and admins may see {masked}: ask one of them, or run `convoy submit` with a spec that has your own"
    )
}

/// Fails if no live node has one of the original job's uploads. Passes if a node has not reported
/// its store's contents yet.
pub(super) async fn check_uploads(
    jobs: &JobsClient,
    original: &JobId,
    spec: &JobSpec,
) -> anyhow::Result<()> {
    let mut nodes = jobs.list_nodes().await?;
    nodes.retain(|node| node.lost.is_none());
    if nodes.is_empty() || !nodes.iter().all(|node| node.takes_uploads) {
        return Ok(());
    }
    let inputs = convoy_status::Job::from(jobs.describe(original).await?).inputs;
    for (kind, id) in &spec.inputs {
        let id = id.to_string();
        if inputs
            .iter()
            .any(|input| input.id == id && input.nodes.is_empty())
        {
            bail!(
                "no live node has the uploaded {kind} of job {original} any more, and resubmit uploads nothing: run `convoy submit` with the job's spec"
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use convoy_common::redaction::masked_spec;
    use serde_json::{Value, json};

    use super::*;

    fn check(train: &str, env: &Value) -> anyhow::Result<()> {
        let spec = json!({
            "name": "toy",
            "model": {"name": "resnet18"},
            "data": {"format": "images", "train": train},
            "training": {"epochs": 1, "global_batch": 64},
            "optimizer": {"name": "sgd", "learning_rate": 0.1},
            "checkpoints": {"folder": "checkpoints"},
            "env": env,
        });
        let masked = JobSpec::from_masked_json(&masked_spec(&spec.to_string()))?;
        check_nothing_masked(&"toy-1".to_owned().try_into()?, &masked)
    }

    #[test]
    fn job_of_another_user_is_resubmitted_only_if_nothing_was_masked() {
        check("s3://bucket/photos", &json!({})).unwrap();
        let error = check("photos", &json!({"HF_TOKEN": "secret"})).unwrap_err();
        assert!(error.to_string().contains("[env] (HF_TOKEN)"), "{error}");
        let error = check("https://example.com/a.tar?sig=1", &json!({})).unwrap_err();
        assert!(error.to_string().contains("`convoy submit`"), "{error}");
    }
}
