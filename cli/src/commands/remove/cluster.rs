//! Removes jobs of a cluster: first in the coordinators' state, then from one node after the other.
//!
//! Every node is asked about every job, because the state does not list all nodes that a job has
//! used. So the same command completes what a node has missed.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use convoy_cli::formatting::count;
use convoy_cli::timestamps::now_unix_ms;
use convoy_client::{AccountsClient, Caller, ClientError, JobsClient, RemovalsClient};
use convoy_common::accounts::Role;
use convoy_common::ids::JobId;
use convoy_common::limits::{MAX_CLEANED_JOBS, MAX_NAMED_JOBS};
use convoy_common::nearest;
use convoy_output::eprint_line;
use convoy_proto::v1;
use convoy_status::JobState;

use super::{Report, Selection};
use crate::arguments::RemovalOptions;

/// Jobs that a message names before it only counts them.
const MAX_SHOWN_JOBS: usize = 5;

/// All jobs that the coordinators know, by id.
type Known = BTreeMap<String, v1::JobSummary>;

pub(super) async fn remove(
    selection: Selection<'_>,
    options: &RemovalOptions,
    report: &mut Report,
) -> anyhow::Result<()> {
    let caller = options.coordinators.caller()?;
    let (jobs, removals) = (
        JobsClient::new(caller.clone()),
        RemovalsClient::new(caller.clone()),
    );
    let known = jobs.list_jobs(false).await;
    let known = known.context(
        "no jobs of a cluster are listed; for those of `convoy run`, add --work-dir .convoy",
    )?;
    let known: Known = known
        .into_iter()
        .map(|job| (job.job_id.clone(), job))
        .collect();
    let member = member_name(caller).await?;
    let (selected, idle) = select(selection, &known, options, member.as_deref())?;
    let nodes = jobs.list_nodes().await?;
    if selected.len() > MAX_CLEANED_JOBS {
        let (jobs, nodes) = (
            count(selected.len() as u64, "job"),
            count(nodes.len() as u64, "node"),
        );
        eprint_line(format_args!("going through {jobs} on {nodes}"));
    }
    if !options.dry_run {
        for id in selected.iter().filter(|id| known.contains_key(*id)) {
            removals
                .remove(&JobId::try_from(id.clone())?, options.models)
                .await?;
        }
    }
    let is_prune = matches!(selection, Selection::OlderThan(_));
    let lists_forgotten = options.forgotten && is_prune;
    for node in nodes {
        let mut cleaning = NodeCleaning {
            removals: &removals,
            node: node.node_id,
            left: selected.clone(),
            options: v1::CleanOptions {
                dry_run: options.dry_run,
                models: options.models,
                forgotten_idle_s: options.forgotten.then_some(idle.as_secs()),
                ..v1::CleanOptions::default()
            },
        };
        if let Err(error) = cleaning
            .run(lists_forgotten.then_some(&known), report)
            .await
        {
            report.fail(&cleaning.failure(&error));
        } else if is_prune && member.is_none() {
            cleaning.free_uploads(idle, report).await;
        }
    }
    Ok(())
}

/// The user, unless that is an admin or the cluster has no users.
async fn member_name(caller: Caller) -> anyhow::Result<Option<String>> {
    if caller.endpoints().credentials().fingerprint().is_none() {
        return Ok(None);
    }
    let me = AccountsClient::new(caller).identify().await?;
    Ok((me.role != Some(Role::Admin)).then_some(me.user))
}

/// The jobs to remove, and for how long a forgotten one must have been idle.
fn select(
    selection: Selection<'_>,
    known: &Known,
    options: &RemovalOptions,
    member: Option<&str>,
) -> anyhow::Result<(Vec<String>, Duration)> {
    let is_of_another = |id: &String| {
        let both = known.get(id).zip(member);
        both.is_some_and(|(job, me)| job.owner != me)
    };
    match selection {
        Selection::Named(named) => {
            let ids = check_named(named, known, options.forgotten)?;
            if let Some(job) = ids.iter().find(|id| is_of_another(id)) {
                bail!("job {job} is not yours, so nothing was removed: ask its owner or an admin");
            }
            Ok((ids, Duration::ZERO))
        }
        Selection::OlderThan(age) => {
            let mut ids = older_than(age, known, now_unix_ms());
            ids.retain(|id| !is_of_another(id));
            Ok((ids, age))
        }
    }
}

/// Their ids, each once, if all of them can be removed.
fn check_named(named: &[JobId], known: &Known, forgotten: bool) -> anyhow::Result<Vec<String>> {
    let mut ids = Vec::new();
    for job in named {
        match known
            .get(job.as_str())
            .map(|job| JobState::from(job.state()))
        {
            Some(state) => ensure!(
                state.has_ended(),
                "job {job} is {state}, so nothing was removed: wait for its end, or end it with `convoy cancel {job}`"
            ),
            None if forgotten => {}
            None => {
                let meant = nearest(job.as_str(), known.keys().map(String::as_str));
                let meant =
                    meant.map_or_else(String::new, |meant| format!(" (did you mean {meant}?)"));
                bail!(
                    "there is no job {job}{meant}, so nothing was removed: add --work-dir .convoy for a job of `convoy run`, \
                     or --forgotten for one that the coordinators have forgotten"
                );
            }
        }
        if !ids.contains(&job.to_string()) {
            ids.push(job.to_string());
        }
    }
    Ok(ids)
}

/// A job whose end has no recorded time is never old enough.
fn older_than(age: Duration, known: &Known, now_unix_ms: u64) -> Vec<String> {
    let is_old = |job: &&v1::JobSummary| {
        let ended = job.times.and_then(|times| times.ended_unix_ms);
        let since = ended.map(|ended| Duration::from_millis(now_unix_ms.saturating_sub(ended)));
        JobState::from(job.state()).has_ended() && since.is_some_and(|since| since >= age)
    };
    known
        .values()
        .filter(is_old)
        .map(|job| job.job_id.clone())
        .collect()
}

struct NodeCleaning<'a> {
    removals: &'a RemovalsClient,
    node: String,
    /// The jobs that the node has not answered for yet.
    left: Vec<String>,
    options: v1::CleanOptions,
}

impl NodeCleaning<'_> {
    /// With `known`, also cleans the idle jobs that are not among them.
    async fn run(&mut self, known: Option<&Known>, report: &mut Report) -> anyhow::Result<()> {
        while let Some(known) = known {
            let idle = self.ask(&[]).await?.idle_job_ids;
            let Some(last) = idle.last().filter(|last| **last > self.options.list_after) else {
                break;
            };
            self.options.list_after.clone_from(last);
            self.left
                .extend(idle.into_iter().filter(|id| !known.contains_key(id)));
        }
        while !self.left.is_empty() {
            let limit = if self.options.dry_run {
                MAX_NAMED_JOBS
            } else {
                MAX_CLEANED_JOBS
            };
            let batch = &self.left[..self.left.len().min(limit)];
            let cleaned = self.ask(batch).await?.jobs;
            ensure!(
                (1..=batch.len()).contains(&cleaned.len()),
                "its agent answered for other jobs"
            );
            for files in &cleaned {
                report.add(Some(&self.node), files);
            }
            self.left.drain(..cleaned.len());
        }
        Ok(())
    }

    /// A node that can't be asked is no failure, since it is not known to have any.
    async fn free_uploads(mut self, idle: Duration, report: &mut Report) {
        self.options.uploads_idle_s = Some(idle.as_secs());
        let node = &self.node;
        match self.ask(&[]).await {
            Ok(reply) => report.add_uploads(node, reply.uploads.unwrap_or_default()),
            Err(error) => eprint_line(format_args!(
                "node {node} keeps any abandoned uploads: {error}"
            )),
        }
    }

    async fn ask(&self, jobs: &[String]) -> Result<v1::CleanNodeReply, ClientError> {
        let request = v1::CleanNodeRequest {
            node_id: self.node.clone(),
            job_ids: jobs.to_vec(),
            options: Some(self.options.clone()),
        };
        self.removals.clean(&request).await
    }

    fn failure(&self, error: &anyhow::Error) -> String {
        let why = match error.downcast_ref() {
            Some(ClientError::Rejected { message, .. }) => message.clone(),
            Some(_) | None => format!("{error:#}").replace('\n', " "),
        };
        let jobs = match self.left.len() {
            0 => "forgotten jobs".to_owned(),
            1..=MAX_SHOWN_JOBS => self.left.join(", "),
            many => count(many as u64, "job"),
        };
        let node = &self.node;
        format!("node {node} keeps whatever it has of {jobs}: {why}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn age_counts_from_the_end_of_a_job_and_open_jobs_have_none() {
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
        let known = Known::from([
            job("old-1", v1::JobState::Failed, Some(1_000)),
            job("young-2", v1::JobState::Finished, Some(1_001)),
            job("paused-3", v1::JobState::Paused, None),
            job("undated-4", v1::JobState::Finished, None),
            job("ahead-5", v1::JobState::Finished, Some(9_000)),
        ]);
        assert_eq!(older_than(Duration::from_secs(2), &known, 3_000), ["old-1"]);
    }
}
