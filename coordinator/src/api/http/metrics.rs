//! Figures for Prometheus, as of the moment when they are asked for. Those of jobs and nodes come from the leader alone, so that a sum over
//! all coordinators counts nothing twice.

mod queue;

use std::sync::atomic::{AtomicI64, AtomicU64};
use std::time::{Duration, SystemTime};

use axum::extract::State;
use axum::http::HeaderMap;
use axum::http::header::{ACCEPT, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use convoy_common::metrics::ACCURACY;
use convoy_proto::v1;
use convoy_proto::v1::coordinators_server::Coordinators;
use convoy_state_machine::job::EndedJobCounts;
use convoy_state_machine::view::JobSummary;
use convoy_status::{Job, JobState, NodeState};
use convoy_telemetry::metrics_page;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};
use tonic::{Request, Status};

use super::super::{Api, convert};
use super::problem::Refusal;
use crate::leader::{ClientRequest, CoordinatorRequest, Event, JobsWanted, Page, Selection};

/// The last evaluation of a job comes right before its end: so long after it there is time to see it.
const TOLD_AFTER_END: Duration = Duration::from_mins(10);

type Labels = Vec<(&'static str, String)>;
type Whole = Gauge<i64, AtomicI64>;
type Real = Gauge<f64, AtomicU64>;

pub(super) async fn metrics(
    State(api): State<Api>,
    headers: HeaderMap,
) -> Result<Response, Refusal> {
    let mut registry = Registry::with_prefix("convoy");
    let request = Request::new(v1::StatusRequest { any: true });
    let status = api.status(request).await?.into_inner();
    let leads = status.role() == v1::CoordinatorRole::Leader;
    coordinator(&mut registry, &status, leads);
    if leads {
        // Those of the coordinator are told also where another begins to lead meanwhile.
        let _ = nodes(&mut registry, &api).await;
        let _ = jobs(&mut registry, &api).await;
        let _ = queue::users(&mut registry, &api).await;
        let _ = endings(&mut registry, &api).await;
    }
    let accept = headers.get(ACCEPT).and_then(|accept| accept.to_str().ok());
    let page = metrics_page(&registry, accept.unwrap_or_default());
    let (format, text) = page.map_err(|error| Refusal::invalid(error.to_string()))?;
    Ok(([(CONTENT_TYPE, format)], text).into_response())
}

fn coordinator(registry: &mut Registry, status: &v1::StatusReply, leads: bool) {
    let mut whole = |name, help, value: u64| {
        let gauge = Whole::default();
        gauge.set(i64::try_from(value).unwrap_or(i64::MAX));
        registry.register(name, help, gauge);
    };
    whole(
        "coordinator_leads",
        "1 where this coordinator leads",
        leads.into(),
    );
    whole(
        "coordinator_knows_leader",
        "1 where some leader is known",
        status.leader.is_some().into(),
    );
    whole("raft_term", "Elections so far", status.term);
    whole(
        "raft_commit_index",
        "Newest entry that is committed",
        status.commit,
    );
    whole(
        "raft_applied_index",
        "Newest entry that the state contains",
        status.applied,
    );
    whole(
        "raft_snapshot_index",
        "Newest entry in the newest snapshot",
        status.snapshot_index,
    );
    whole("raft_log_bytes", "The log on disk", status.log_bytes);
    whole(
        "cluster_version",
        "The committed cluster version",
        status.version.into(),
    );
}

async fn nodes(registry: &mut Registry, api: &Api) -> Result<(), Refusal> {
    let by_state = Family::<Labels, Whole>::default();
    let (slots, used) = (Whole::default(), Whole::default());
    let warnings = Whole::default();
    let help = "Warnings of all nodes: checkpoints that lack a copy, and slow workers";
    registry.register("node_warnings", help, warnings.clone());
    let mut after = None;
    loop {
        let most = None;
        let page = api
            .ask(|reply| Event::StaleRead(ClientRequest::ListNodes { after, most, reply }))
            .await?;
        after = page.lines.last().map(|last| last.view.id.clone());
        let (more, nodes) = (
            page.more,
            convoy_status::NodePage::from(convert::nodes(page)).nodes,
        );
        for node in nodes {
            let state = match node.state {
                NodeState::Alive => "alive",
                NodeState::Unusable => "unusable",
                NodeState::Drains => "drains",
                NodeState::Drained => "drained",
                NodeState::Lost => "lost",
                NodeState::Revoked => "revoked",
            };
            by_state
                .get_or_create(&vec![("state", state.to_owned())])
                .inc();
            warnings.inc_by(node.warnings.len() as i64);
            if !matches!(node.state, NodeState::Lost | NodeState::Revoked) {
                slots.inc_by(node.slots.into());
            }
            used.inc_by(i64::try_from(node.used.len()).unwrap_or(i64::MAX));
        }
        if !more || after.is_none() {
            break;
        }
    }
    registry.register("nodes", "Nodes by state", by_state);
    registry.register("slots", "Slots of nodes that are there", slots);
    registry.register("slots_used", "Slots that workers hold", used);
    Ok(())
}

async fn jobs(registry: &mut Registry, api: &Api) -> Result<(), Refusal> {
    let by_state = Family::<Labels, Whole>::default();
    let (training, evaluations) = (OfJobs::default(), Evaluations::default());
    let queued = queue::Queued::default();
    let mut after = None;
    loop {
        let page = page(api, Selection::Open, after).await?;
        after = page.lines.last().map(|last| last.number);
        for line in page.lines {
            evaluations.add(&line);
            queued.add(&line);
            let state = JobState::from(convert::job_state(line.phase));
            by_state
                .get_or_create(&vec![("state", state.to_string())])
                .inc();
            if state == JobState::Training || (state == JobState::Waiting && line.generation.0 > 0)
            {
                let job = line.id;
                let view = api
                    .ask(|reply| Event::StaleRead(ClientRequest::Describe { job, reply }))
                    .await?;
                training.add(&convert::job_view(&view).into());
            }
        }
        if !page.more || after.is_none() {
            break;
        }
    }
    let over = page(api, Selection::Over, None).await?.lines;
    over.iter()
        .filter(|job| has_just_ended(job))
        .for_each(|job| evaluations.add(job));
    registry.register("jobs", "Jobs that are not over, by state", by_state);
    evaluations.register(registry);
    training.register(registry);
    queued.register(registry);
    Ok(())
}

/// Those that are open, oldest first; those that are over, newest first.
async fn page(
    api: &Api,
    selection: Selection,
    after: Option<u64>,
) -> Result<Page<JobSummary>, Status> {
    let wanted = JobsWanted {
        selection,
        after,
        most: None,
        newest_first: selection == Selection::Over,
    };
    api.ask(|reply| Event::StaleRead(ClientRequest::ListJobs { wanted, reply }))
        .await
}

fn has_just_ended(job: &JobSummary) -> bool {
    let ended = job.times.ended.map(Duration::from_millis);
    let ended = ended.and_then(|ended| SystemTime::UNIX_EPOCH.checked_add(ended));
    // One that ends in the future does so by another clock.
    ended.is_some_and(|ended| ended.elapsed().unwrap_or_default() < TOLD_AFTER_END)
}

/// Counted in the state, so that all leaders go on with the same numbers.
async fn endings(registry: &mut Registry, api: &Api) -> Result<(), Status> {
    let known = api
        .ask(|reply| Event::Coordinator(CoordinatorRequest::Known { reply }))
        .await?;
    let EndedJobCounts {
        finished,
        failed,
        cancelled,
    } = known.endings;
    let ended = Family::<Labels, Counter>::default();
    // Also where there are none: Prometheus sees no increase to the first value that it sees.
    for (state, count) in [
        (JobState::Finished, finished),
        (JobState::Failed, failed),
        (JobState::Cancelled, cancelled),
    ] {
        let labels = vec![("state", state.to_string())];
        ended.get_or_create(&labels).inc_by(count);
    }
    registry.register("jobs_ended", "Jobs that ended, by state", ended);
    Ok(())
}

/// The newest evaluation of each job.
#[derive(Default)]
struct Evaluations {
    metrics: Family<Labels, Real>,
    accuracy: Family<Labels, Real>,
}

impl Evaluations {
    fn add(&self, job: &JobSummary) {
        let id = ("job", job.id.to_string());
        for metric in job.evaluation.iter().flat_map(|one| one.all_metrics().all) {
            if metric.name == ACCURACY {
                self.accuracy
                    .get_or_create(&vec![id.clone()])
                    .set(metric.value);
            }
            for (split, value) in [
                ("test", Some(metric.value)),
                ("validation", metric.validation),
            ] {
                if let Some(value) = value {
                    let labels = vec![
                        id.clone(),
                        ("metric", metric.name.clone()),
                        ("split", split.to_owned()),
                    ];
                    self.metrics.get_or_create(&labels).set(value);
                }
            }
        }
    }

    fn register(self, registry: &mut Registry) {
        let help = "Each metric of the newest evaluation, by split";
        registry.register("job_evaluation", help, self.metrics);
        let help = "Share of right answers in the newest evaluation";
        registry.register("job_test_accuracy_ratio", help, self.accuracy);
    }
}

/// Figures of each job that trains.
#[derive(Default)]
struct OfJobs {
    step: Family<Labels, Whole>,
    steps: Family<Labels, Whole>,
    generation: Family<Labels, Whole>,
    workers: Family<Labels, Whole>,
    loss: Family<Labels, Real>,
    images: Family<Labels, Real>,
    goodput: Family<Labels, Real>,
    time: Family<Labels, Real>,
    shard: Family<Labels, Real>,
    warnings: Family<Labels, Whole>,
    cannot_save: Family<Labels, Whole>,
}

impl OfJobs {
    fn add(&self, job: &Job) {
        let labels = vec![("job", job.job.clone())];
        let whole = |family: &Family<Labels, Whole>, value: u64| {
            let value = i64::try_from(value).unwrap_or(i64::MAX);
            family.get_or_create(&labels).set(value);
        };
        let members = job
            .workers
            .iter()
            .filter(|worker| worker.state == "training");
        whole(&self.generation, job.generation);
        whole(&self.workers, members.clone().count() as u64);
        whole(&self.cannot_save, job.cannot_save.into());
        whole(&self.warnings, job.warnings.len() as u64);
        if let Some(progress) = &job.progress {
            whole(&self.step, progress.step);
            whole(&self.steps, progress.steps);
            // Without a value, a loss has diverged if steps were measured, and else is unknown.
            let diverged = (progress.images_per_second > 0.0).then_some(f64::NAN);
            if let Some(loss) = progress.loss.or(diverged) {
                self.loss.get_or_create(&labels).set(loss);
            }
            if progress.images_per_second > 0.0 {
                self.images
                    .get_or_create(&labels)
                    .set(progress.images_per_second);
            }
        }
        for (worker, shard_ms) in members.filter_map(|one| Some((one.worker, one.shard_ms?))) {
            let labels = vec![("job", job.job.clone()), ("worker", worker.to_string())];
            self.shard.get_or_create(&labels).set(shard_ms / 1e3);
        }
        let Some(goodput) = &job.goodput else {
            return;
        };
        if let Some(share) = goodput.share {
            self.goodput.get_or_create(&labels).set(share);
        }
        for (part, seconds) in [
            ("steps", goodput.steps_seconds),
            ("evaluation", goodput.evaluation_seconds),
            ("checkpoints", goodput.checkpoints_seconds),
            ("recovery", goodput.recovery_seconds),
            ("waiting", goodput.waiting_seconds),
            ("rework", goodput.rework_seconds),
        ] {
            let labels = vec![("job", job.job.clone()), ("part", part.to_owned())];
            self.time.get_or_create(&labels).set(seconds);
        }
    }

    fn register(self, registry: &mut Registry) {
        registry.register("job_step", "Completed steps", self.step);
        registry.register("job_steps", "Steps of the whole job", self.steps);
        registry.register("job_generation", "The current generation", self.generation);
        registry.register(
            "job_workers",
            "Members of the current generation",
            self.workers,
        );
        let help =
            "What somebody should do something about, such as checkpoints that can't be written";
        registry.register("job_warnings", help, self.warnings);
        let help = "1 while a worker can't write a checkpoint";
        registry.register("job_cannot_save", help, self.cannot_save);
        registry.register("job_loss", "Loss of the newest step", self.loss);
        registry.register(
            "job_images_per_second",
            "Images over all workers",
            self.images,
        );
        registry.register(
            "job_goodput_ratio",
            "Share of the wall time in training steps at full speed",
            self.goodput,
        );
        let seconds = Unit::Seconds;
        let help = "Where the wall time went";
        registry.register_with_unit("job_time", help, seconds, self.time);
        let help = "A worker's own computing time for a data shard";
        registry.register_with_unit("job_shard_time", help, Unit::Seconds, self.shard);
    }
}
