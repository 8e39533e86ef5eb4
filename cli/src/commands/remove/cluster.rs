//! Removes cluster jobs: first in the coordinators' state, then from each node in turn.
//!
//! Every node gets a request for every job, because the state does not list all nodes that a job
//! has used. Rerunning the command therefore cleans up nodes that were missed. A *forgotten* job
//! still has files on a node but is no longer known to the coordinators.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use convoy_cli::failure::error_text;
use convoy_cli::formatting::{count, printable};
use convoy_cli::timestamps::now_unix_ms;
use convoy_client::{AccountsClient, Caller, ClientError, JobsClient, RemovalsClient};
use convoy_common::accounts::Role;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::JobId;
use convoy_common::limits::{MAX_CLEANED_JOBS, MAX_NAMED_JOBS};
use convoy_common::nearest;
use convoy_output::eprint_line;
use convoy_proto::v1;
use convoy_status::JobState;

use super::{RemovalReport, Selection};
use crate::arguments::RemovalOptions;
use crate::rest_of_script::cluster_job_folders;

/// With more jobs than this, a message gives only their count.
const MAX_LISTED_JOBS: usize = 5;

/// All jobs that the coordinators know, by id.
type JobsById = BTreeMap<String, v1::JobSummary>;

pub(super) async fn remove(
    selection: Selection<'_>,
    options: &RemovalOptions,
    report: &mut RemovalReport,
) -> anyhow::Result<()> {
    let caller = options.locator.coordinators.caller()?;
    let jobs = JobsClient::new(caller.clone());
    let removals = RemovalsClient::new(caller.clone());
    let known_jobs = jobs.list_jobs(false).await;
    let known_jobs = known_jobs.context(
        "cannot list the cluster's jobs; to remove jobs of `convoy run`, add --work-dir .convoy",
    )?;
    let known_jobs: JobsById = known_jobs
        .into_iter()
        .map(|job| (job.job_id.clone(), job))
        .collect();
    // A member may remove only their own jobs; `None` means that any job may be removed.
    let owner_filter = non_admin_user(caller).await?;
    let (mut selected, min_idle) =
        select(selection, &known_jobs, options, owner_filter.as_deref())?;
    if !options.unfinished {
        selected = without_unfinished(&jobs, selected, &known_jobs, selection).await?;
    }
    let nodes = jobs.list_nodes().await?;
    if selected.len() > MAX_CLEANED_JOBS {
        let job_count = count(selected.len() as u64, "job");
        let node_count = count(nodes.len() as u64, "node");
        eprint_line(format_args!("checking {job_count} on {node_count}"));
    }
    if !options.dry_run {
        for id in selected.iter().filter(|id| known_jobs.contains_key(*id)) {
            removals
                .remove(&JobId::try_from(id.clone())?, options.models)
                .await?;
        }
    }
    let is_prune = matches!(selection, Selection::OlderThan(_));
    let finds_forgotten_jobs = options.forgotten && is_prune;
    for node in nodes {
        let mut cleanup = NodeCleanup {
            removals: &removals,
            node: node.node_id,
            pending: selected.clone(),
            options: v1::CleanOptions {
                dry_run: options.dry_run,
                models: options.models,
                forgotten_idle_s: options.forgotten.then_some(min_idle.as_secs()),
                output_files: options.files,
                keeps_unfinished: !options.unfinished,
                ..v1::CleanOptions::default()
            },
        };
        if let Err(error) = cleanup
            .run(finds_forgotten_jobs.then_some(&known_jobs), report)
            .await
        {
            report.fail(&cleanup.failure_message(&error));
        } else if is_prune && owner_filter.is_none() {
            cleanup.free_uploads(min_idle, report).await;
        }
    }
    selected.iter().for_each(|job| note_local_copies(job));
    Ok(())
}

/// Leaves out the failed and cancelled jobs that have checkpoints, since they would keep none.
/// Fails instead if the user has named such a job.
async fn without_unfinished(
    jobs: &JobsClient,
    selected: Vec<String>,
    known_jobs: &JobsById,
    selection: Selection<'_>,
) -> anyhow::Result<Vec<String>> {
    let mut removable = Vec::new();
    for id in selected {
        if !is_unfinished(jobs, known_jobs.get(&id)).await? {
            removable.push(id);
            continue;
        }
        let problem = format!("job {id} is unfinished and has checkpoints");
        let cure = format!("continue it with `convoy fork {id}`, or add --unfinished to remove it");
        match selection {
            Selection::Named(_) => {
                let headline = format!("{problem}, so nothing was removed");
                bail!(Diagnostic::error(Code::JOB_STATE, headline).hint(cure));
            }
            Selection::OlderThan(_) => eprint_line(format_args!("skipped: {problem}: {cure}")),
        }
    }
    Ok(removable)
}

/// Whether an ended job has checkpoints although it did not finish. `job` is `None` if forgotten.
async fn is_unfinished(jobs: &JobsClient, job: Option<&v1::JobSummary>) -> anyhow::Result<bool> {
    let Some(job) = job.filter(|job| job.state() != v1::JobState::Finished) else {
        return Ok(false);
    };
    let view = jobs.describe(&JobId::try_from(job.job_id.clone())?).await?;
    // A lost checkpoint may come back with its node.
    Ok(!view.checkpoints.is_empty() || !view.lost_checkpoints.is_empty())
}

/// These are not deleted, since they may belong to another cluster's job with the same id.
fn note_local_copies(job: &str) {
    for folder in cluster_job_folders(job) {
        eprint_line(printable(&format!(
            "{job}: keeps the copies that `convoy finish` made in {}; delete them by hand",
            folder.display()
        )));
    }
}

/// Returns the caller's user name, or `None` for an admin or a cluster without users.
async fn non_admin_user(caller: Caller) -> anyhow::Result<Option<String>> {
    if caller.endpoints().credentials().fingerprint().is_none() {
        return Ok(None);
    }
    let identity = AccountsClient::new(caller).identify().await?;
    Ok((identity.role != Some(Role::Admin)).then_some(identity.user))
}

/// Returns the jobs to remove, and the minimum idle time for forgotten jobs.
fn select(
    selection: Selection<'_>,
    known_jobs: &JobsById,
    options: &RemovalOptions,
    owner_filter: Option<&str>,
) -> anyhow::Result<(Vec<String>, Duration)> {
    let has_other_owner = |id: &String| {
        let job_and_user = known_jobs.get(id).zip(owner_filter);
        job_and_user.is_some_and(|(job, user)| job.owner != user)
    };
    match selection {
        Selection::Named(jobs) => {
            let ids = check_removable(jobs, known_jobs, options.forgotten)?;
            if let Some(job) = ids.iter().find(|id| has_other_owner(id)) {
                bail!(
                    Diagnostic::error(
                        Code::ACCESS_DENIED,
                        format!("job {job} is not yours, so nothing was removed")
                    )
                    .hint("ask its owner or an admin")
                );
            }
            Ok((ids, Duration::ZERO))
        }
        Selection::OlderThan(age) => {
            let mut ids = older_than(age, known_jobs, now_unix_ms());
            ids.retain(|id| !has_other_owner(id));
            Ok((ids, age))
        }
    }
}

/// Returns the deduplicated ids, or fails if any job can't be removed.
fn check_removable(
    requested: &[JobId],
    known_jobs: &JobsById,
    forgotten: bool,
) -> anyhow::Result<Vec<String>> {
    let mut ids = Vec::new();
    for job in requested {
        match known_jobs
            .get(job.as_str())
            .map(|job| JobState::from(job.state()))
        {
            Some(state) => ensure!(
                state.has_ended(),
                Diagnostic::error(
                    Code::JOB_STATE,
                    format!("job {job} is {state}, so nothing was removed")
                )
                .hint(format!(
                    "wait for it to finish, or stop it with `convoy cancel {job}`"
                ))
            ),
            None if forgotten => {}
            None => {
                let suggestion = nearest(job.as_str(), known_jobs.keys().map(String::as_str));
                let suggestion = suggestion.map_or_else(String::new, |suggestion| {
                    format!(" (did you mean {suggestion}?)")
                });
                bail!(
                    Diagnostic::error(
                        Code::UNKNOWN_JOB,
                        format!("nothing was removed: there is no job {job}{suggestion}")
                    )
                    .hint("if it was started with `convoy run`, add --work-dir .convoy")
                    .hint("if the coordinators no longer list it, add --forgotten")
                );
            }
        }
        if !ids.contains(&job.to_string()) {
            ids.push(job.to_string());
        }
    }
    Ok(ids)
}

/// Returns the jobs that ended at least `age` ago, skipping those without an end time.
fn older_than(age: Duration, known_jobs: &JobsById, now_unix_ms: u64) -> Vec<String> {
    let is_old = |job: &&v1::JobSummary| {
        let ended = job.times.and_then(|times| times.ended_unix_ms);
        let elapsed = ended.map(|ended| Duration::from_millis(now_unix_ms.saturating_sub(ended)));
        JobState::from(job.state()).has_ended() && elapsed.is_some_and(|elapsed| elapsed >= age)
    };
    known_jobs
        .values()
        .filter(is_old)
        .map(|job| job.job_id.clone())
        .collect()
}

struct NodeCleanup<'a> {
    removals: &'a RemovalsClient,
    node: String,
    /// The jobs that the node has not reported on yet.
    pending: Vec<String>,
    options: v1::CleanOptions,
}

impl NodeCleanup<'_> {
    /// Cleans the pending jobs. With `known_jobs`, first adds the forgotten ones: jobs that are
    /// idle on the node and not in `known_jobs`.
    async fn run(
        &mut self,
        known_jobs: Option<&JobsById>,
        report: &mut RemovalReport,
    ) -> anyhow::Result<()> {
        // Page through the idle jobs: a request without job ids lists those after `list_after`.
        // `known_jobs` never changes, so with `Some` this loop ends only after the last page.
        while let Some(known_jobs) = known_jobs {
            let idle_jobs = self.request_cleanup(&[]).await?.idle_job_ids;
            let Some(last) = idle_jobs
                .last()
                .filter(|last| **last > self.options.list_after)
            else {
                break;
            };
            self.options.list_after.clone_from(last);
            self.pending.extend(
                idle_jobs
                    .into_iter()
                    .filter(|id| !known_jobs.contains_key(id)),
            );
        }
        while !self.pending.is_empty() {
            let limit = if self.options.dry_run {
                MAX_NAMED_JOBS
            } else {
                MAX_CLEANED_JOBS
            };
            let batch = &self.pending[..self.pending.len().min(limit)];
            let reply = self.request_cleanup(batch).await?;
            let cleaned = reply.jobs;
            // The agent may handle only the first jobs of a batch.
            ensure!(
                (1..=batch.len()).contains(&cleaned.len()),
                Diagnostic::bug("the agent's reply does not match the requested jobs")
            );
            for files in &cleaned {
                report.add(Some(&self.node), files);
            }
            self.pending.drain(..cleaned.len());
        }
        Ok(())
    }

    /// Deletes the node's uploads that no job uses. A failed request is printed but does not fail
    /// the command, since the node may have no such uploads.
    async fn free_uploads(mut self, min_idle: Duration, report: &mut RemovalReport) {
        self.options.uploads_idle_s = Some(min_idle.as_secs());
        let node = &self.node;
        match self.request_cleanup(&[]).await {
            Ok(reply) => report.add_uploads(node, reply.uploads.unwrap_or_default()),
            Err(error) => eprint_line(format_args!(
                "cannot remove abandoned uploads from node {node}: {error}"
            )),
        }
    }

    async fn request_cleanup(&self, jobs: &[String]) -> Result<v1::CleanNodeReply, ClientError> {
        let request = v1::CleanNodeRequest {
            node_id: self.node.clone(),
            job_ids: jobs.to_vec(),
            options: Some(self.options.clone()),
        };
        self.removals.clean(&request).await
    }

    fn failure_message(&self, error: &anyhow::Error) -> String {
        let reason = match error.downcast_ref() {
            Some(ClientError::Rejected { message, .. }) => message.clone(),
            Some(_) | None => error_text(error).replace('\n', " "),
        };
        let jobs = match self.pending.len() {
            0 => "forgotten jobs".to_owned(),
            1..=MAX_LISTED_JOBS => self.pending.join(", "),
            total => count(total as u64, "job"),
        };
        let node = &self.node;
        format!("node {node} may still have files of {jobs}: {reason}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn age_counts_from_job_end_and_unfinished_jobs_are_skipped() {
        let job = |id: &str, state: v1::JobState, ended_unix_ms| {
            let summary = v1::JobSummary {
                job_id: id.to_owned(),
                state: state.into(),
                times: Some(v1::JobTimes {
                    submitted_unix_ms: Some(0),
                    ended_unix_ms,
                    ..Default::default()
                }),
                ..v1::JobSummary::default()
            };
            (id.to_owned(), summary)
        };
        let known_jobs = JobsById::from([
            job("old-1", v1::JobState::Failed, Some(1_000)),
            job("young-2", v1::JobState::Finished, Some(1_001)),
            job("paused-3", v1::JobState::Paused, None),
            job("undated-4", v1::JobState::Finished, None),
            job("ahead-5", v1::JobState::Finished, Some(9_000)),
        ]);
        assert_eq!(
            older_than(Duration::from_secs(2), &known_jobs, 3_000),
            ["old-1"]
        );
    }
}
