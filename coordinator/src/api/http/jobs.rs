//! Jobs, and all that belongs to one.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, Query, State};
use axum::http::Extensions;
use convoy_common::schedule::Schedule;
use convoy_common::scheduling::Priority;
use convoy_common::spec::JobSpec;
use convoy_proto::v1;
use convoy_proto::v1::jobs_server::Jobs;
use convoy_status::{Checkpoint, Curve, History, Job, JobPage, LogPart};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tokio::time::timeout;
use tonic::Request;
use utoipa::{IntoParams, ToSchema};

use super::super::events::LONGEST_WAIT;
use super::super::{Api, callers, convert};
use super::events::place;
use super::extract::{Checked, Freshness, Stale, source};
use super::problem::{Refusal, Refusals};
use crate::leader::{ClientRequest, Event, JobsWanted, NumberedView, Selection};

/// Which jobs are wanted.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct JobsAsked {
    /// What comes behind the job of this number: `next` of the page before.
    after: Option<u64>,
    /// So many at most, 500 if it is left out.
    #[param(minimum = 1)]
    limit: Option<usize>,
    /// Only jobs in this state.
    state: Option<StateAsked>,
    /// Oldest first if it is left out.
    order: Option<Order>,
    /// `ok` lets any coordinator answer from its own copy.
    stale: Option<Stale>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum StateAsked {
    /// Not over.
    Open,
    /// Finished, failed or cancelled.
    Over,
    Waiting,
    Forming,
    Training,
    Finished,
    Failed,
    Cancelled,
    Paused,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum Order {
    Oldest,
    Newest,
}

/// Jobs in the order of their submission, each with the reason for what it does
#[utoipa::path(get, path = "/v1/jobs", tag = "jobs", params(JobsAsked), responses((status = 200, body = JobPage), Refusals))]
pub(super) async fn jobs(
    State(api): State<Api>,
    Checked(Query(asked)): Checked<Query<JobsAsked>>,
) -> Result<Json<JobPage>, Refusal> {
    let wanted = JobsWanted {
        selection: asked.state.map_or(Selection::All, StateAsked::selection),
        after: asked.after,
        most: asked.limit,
        newest_first: asked.order == Some(Order::Newest),
    };
    let page = api
        .ask(|reply| source(asked.stale).event(ClientRequest::ListJobs { wanted, reply }))
        .await?;
    Ok(Json(convert::jobs(page).into()))
}

impl StateAsked {
    fn selection(self) -> Selection {
        use convoy_state_machine::job::PhaseName;
        match self {
            Self::Open => Selection::Open,
            Self::Over => Selection::Over,
            Self::Waiting => Selection::In(PhaseName::Waiting),
            Self::Forming => Selection::In(PhaseName::Forming),
            Self::Training => Selection::In(PhaseName::Training),
            Self::Finished => Selection::In(PhaseName::Finished),
            Self::Failed => Selection::In(PhaseName::Failed),
            Self::Cancelled => Selection::In(PhaseName::Cancelled),
            Self::Paused => Selection::In(PhaseName::Paused),
        }
    }
}

/// How a job is wanted.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct JobAsked {
    /// Answer once the job is finished, failed or cancelled, or after so many seconds, 20 at most. Who still finds it open asks again.
    wait: Option<u32>,
    /// `ok` lets any coordinator answer from its own copy.
    stale: Option<Stale>,
}

/// All that is known about a job
#[utoipa::path(get, path = "/v1/jobs/{job}", tag = "jobs", params(("job" = String, Path, description = "Its id"), JobAsked), responses((status = 200, body = Job), Refusals))]
pub(super) async fn job(
    State(api): State<Api>,
    Checked(Path(job)): Checked<Path<String>>,
    Checked(Query(JobAsked { wait, stale })): Checked<Query<JobAsked>>,
) -> Result<Json<Job>, Refusal> {
    if let Some(seconds) = wait {
        if stale == Some(Stale::Ok) {
            let detail = "the leader knows first when a job ends: `wait` goes without `stale=ok`";
            return Err(Refusal::invalid(detail));
        }
        let longest = Duration::from_secs(seconds.into()).min(LONGEST_WAIT);
        wait_for_end(&api, &job, longest).await?;
    }
    view(&api, &job, stale).await.map(Json)
}

/// Returns when the job is over, or time is, or this coordinator leads no longer.
async fn wait_for_end(api: &Api, job: &str, longest: Duration) -> Result<(), Refusal> {
    let (_place, job) = (place(&api.streams)?, convert::job_id(job)?);
    let mut views = api
        .ask(|reply| Event::Client(ClientRequest::Watch { job, reply }))
        .await?;
    let is_over = |newest: &NumberedView| newest.view.state.is_over();
    let _ = timeout(longest, views.wait_for(is_over)).await;
    Ok(())
}

async fn view(api: &Api, job: &str, stale: Option<Stale>) -> Result<Job, Refusal> {
    let job = convert::job_id(job)?;
    let view = api
        .ask(|reply| source(stale).event(ClientRequest::Describe { job, reply }))
        .await?;
    Ok(convert::job_view(&view).into())
}

/// How loss, accuracy, learning rate and speed went
#[utoipa::path(get, path = "/v1/jobs/{job}/curve", tag = "jobs", params(("job" = String, Path, description = "Its id"), Freshness), responses((status = 200, body = Curve), Refusals))]
pub(super) async fn curve(
    State(api): State<Api>,
    Checked(Path(job)): Checked<Path<String>>,
    Checked(Query(Freshness { stale })): Checked<Query<Freshness>>,
) -> Result<Json<Curve>, Refusal> {
    let schedule = schedule(&api, &job, stale).await?;
    let job = convert::job_id(&job)?;
    let points = api
        .ask(|reply| source(stale).event(ClientRequest::Curve { job, reply }))
        .await?;
    let mut curve = Curve::from(convert::curve(&points));
    for point in &mut curve.points {
        point.learning_rate = schedule
            .as_ref()
            .map(|schedule| schedule.at(point.step.saturating_sub(1)));
    }
    Ok(Json(curve))
}

/// None until the job's workers have reported the length of an epoch.
async fn schedule(api: &Api, job: &str, stale: Option<Stale>) -> Result<Option<Schedule>, Refusal> {
    let progress = view(api, job, stale).await?.progress;
    let job = convert::job_id(job)?;
    let submitted = api
        .ask(|reply| source(stale).event(ClientRequest::Spec { job, reply }))
        .await?;
    let known = JobSpec::from_json(&submitted.json).ok().zip(progress);
    Ok(known.map(|(spec, progress)| {
        Schedule::from_spec(&spec, progress.steps / u64::from(spec.training.epochs))
    }))
}

/// Which generation contributed which steps, and what each epoch took
#[utoipa::path(get, path = "/v1/jobs/{job}/history", tag = "jobs", params(("job" = String, Path, description = "Its id"), Freshness), responses((status = 200, body = History), Refusals))]
pub(super) async fn history(
    State(api): State<Api>,
    Checked(Path(job)): Checked<Path<String>>,
    Checked(Query(Freshness { stale })): Checked<Query<Freshness>>,
) -> Result<Json<History>, Refusal> {
    let job = convert::job_id(&job)?;
    let ledger = api
        .ask(|reply| source(stale).event(ClientRequest::Ledger { job, reply }))
        .await?;
    Ok(Json(convert::ledger(ledger).into()))
}

/// What was submitted.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Submitted {
    /// The job spec.
    #[schema(value_type = Object)]
    spec: Box<RawValue>,
    /// The most workers; exactly so many without `min_workers`.
    workers: u32,
    /// Present if the job may be resized.
    #[serde(skip_serializing_if = "Option::is_none")]
    min_workers: Option<u32>,
    /// Present unless it is `normal`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    priority: Option<Priority>,
    /// Present if its nodes must have labels.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(required = false)]
    required_labels: BTreeMap<String, String>,
    /// Present if the spec lacks secrets that it was submitted with: queries and passwords of
    /// addresses, tokens and keys in `env`, and all values of `env` unless its owner or an admin asks.
    /// Put them back before submitting it again.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    redacted: bool,
}

/// What was submitted, to submit it again
#[utoipa::path(get, path = "/v1/jobs/{job}/spec", tag = "jobs", params(("job" = String, Path, description = "Its id"), Freshness), responses((status = 200, body = Submitted), Refusals))]
pub(super) async fn spec(
    State(api): State<Api>,
    extensions: Extensions,
    Checked(Path(job)): Checked<Path<String>>,
    Checked(Query(Freshness { stale })): Checked<Query<Freshness>>,
) -> Result<Json<Submitted>, Refusal> {
    let job = convert::job_id(&job)?;
    let submitted = api
        .ask(|reply| source(stale).event(ClientRequest::Spec { job, reply }))
        .await?;
    let masked = callers::masked(
        &api.caller(&extensions)?,
        submitted.owner.as_ref(),
        &submitted.json,
    );
    let shown = masked.or_else(|| convoy_common::redaction::redacted_spec(&submitted.json));
    let redacted = shown.is_some();
    let spec = RawValue::from_string(shown.unwrap_or_else(|| submitted.json.to_string()));
    Ok(Json(Submitted {
        redacted,
        spec: spec.map_err(|error| Refusal::invalid(error.to_string()))?,
        workers: submitted.workers,
        min_workers: submitted.request.min_workers,
        priority: Some(submitted.request.priority)
            .filter(|priority| *priority != Priority::default()),
        required_labels: submitted.request.required_labels,
    }))
}

/// The checkpoints of a job.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Checkpoints {
    /// Newest last.
    checkpoints: Vec<Checkpoint>,
    /// One sentence with the cure, where the best evaluation has no checkpoint; null otherwise.
    best_not_kept: Option<String>,
}

/// Checkpoints that are kept, and where
#[utoipa::path(get, path = "/v1/jobs/{job}/checkpoints", tag = "jobs", params(("job" = String, Path, description = "Its id"), Freshness), responses((status = 200, body = Checkpoints), Refusals))]
pub(super) async fn checkpoints(
    State(api): State<Api>,
    Checked(Path(job)): Checked<Path<String>>,
    Checked(Query(Freshness { stale })): Checked<Query<Freshness>>,
) -> Result<Json<Checkpoints>, Refusal> {
    let job = view(&api, &job, stale).await?;
    Ok(Json(Checkpoints {
        checkpoints: job.checkpoints,
        best_not_kept: job.best_not_kept,
    }))
}

/// Where a part of a log begins; at the log's beginning if nothing is said.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct LogAsked {
    /// So many bytes after the log's beginning: `next` of the part before.
    offset: Option<u64>,
    /// So many lines before its end.
    #[param(maximum = 100_000)]
    tail: Option<u32>,
}

/// Part of a worker's log, from the node that holds it
#[utoipa::path(
    get, path = "/v1/jobs/{job}/logs/{worker}", tag = "jobs",
    params(("job" = String, Path, description = "Its id"), ("worker" = u32, Path, description = "Number of the worker"), LogAsked),
    responses((status = 200, body = LogPart), Refusals)
)]
pub(super) async fn log(
    State(api): State<Api>,
    Checked(Path((job, worker))): Checked<Path<(String, u32)>>,
    Checked(Query(asked)): Checked<Query<LogAsked>>,
) -> Result<Json<LogPart>, Refusal> {
    use convoy_proto::v1::read_log_request::From;
    let from = match (asked.offset, asked.tail) {
        (Some(_), Some(_)) => {
            let detail = "a part of a log begins at `offset` or at `tail`, not at both";
            return Err(Refusal::invalid(detail));
        }
        (Some(offset), None) => Some(From::Offset(offset)),
        (None, Some(lines)) => Some(From::LastLines(lines)),
        (None, None) => None,
    };
    let workers = view(&api, &job, None).await?.workers;
    let known = workers.iter().find(|known| known.worker == worker);
    let known = known.ok_or_else(|| {
        let workers = workers.len();
        Refusal::not_found(format!(
            "job {job} has no worker {worker}, it has {workers}"
        ))
    })?;
    let request = v1::ReadLogRequest {
        worker: Some(v1::WorkerRef {
            job_id: job,
            worker_id: worker,
            incarnation: known.incarnation,
        }),
        from,
    };
    let part = api.read_log(Request::new(request)).await?;
    Ok(Json(part.into_inner().into()))
}
