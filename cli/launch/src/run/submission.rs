//! Submits the job of a run, or resumes it. One node, the *founder*, does this while the others
//! wait. Each start or resume of a run is a *launch*. A *slot* is room for one worker on a node,
//! and a *spare* is an extra worker that stands by to replace a lost one.

use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use convoy_cli::display::Screen;
use convoy_cli::spec_file;
use convoy_client::{ClientError, JobsClient};
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::JobId;
use convoy_common::scheduling::{JobRequest, WorkerRange};
use convoy_common::spec::{JobSpec, WorkerBounds};
use convoy_output::eprint_line;
use convoy_proto::v1;
use convoy_status::JobState;
use tokio::time::{sleep, timeout};

use super::job_number;
use super::preflight::{PreparedRun, spec_mismatch};
use crate::allocation::{Admission, AllocationNode};

/// Time for the founder to assemble the cluster and submit the job.
const SUBMIT_TIMEOUT: Duration = Duration::from_secs(600);
/// Time for the founder's agent to connect. Until then a resumed cluster lists it as lost.
const FOUNDER_ATTACH_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a local job may wait for slots before the reason is shown. Its agent usually connects
/// in under a second.
const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(5);
const SUBMIT_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The job annotation that identifies the launch which last submitted or resumed the job.
const LAUNCH_ANNOTATION: &str = "launch";

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct NeverStartedError(#[source] Diagnostic);

impl NeverStartedError {
    fn new(job: &JobId) -> Self {
        let headline = format!("job {job} can't be resumed: it stopped before training began");
        Self(Diagnostic::error(Code::JOB_STATE, headline).hint("omit --resume to start over"))
    }
}

/// The number of workers to run on `slots`: one per slot, within the spec's limits. Slots are set
/// aside for `spares` only if that costs no speed; otherwise the job would always be as slow as it
/// is after losing a worker.
pub(super) fn workers_on(bounds: WorkerBounds, spares: u32, slots: u32) -> u32 {
    let max = slots.min(bounds.data_shards).min(bounds.max_workers);
    // Take the fewest workers that are as fast as `max`, and so leave slots for as many spares as
    // possible.
    (slots.saturating_sub(spares)..max)
        .find(|workers| bounds.relative_speed(*workers, max) >= 1.0)
        .unwrap_or(max)
}

/// The present slots and nodes of an allocation, and the nodes that it may grow to.
#[derive(Clone, Copy)]
struct AllocationSize {
    slots: u32,
    nodes: u32,
    max_nodes: u32,
}

/// The workers to request. The maximum includes the slots of nodes that may join later.
fn worker_range(bounds: WorkerBounds, spares: u32, size: AllocationSize) -> WorkerRange {
    // Assume that each late node brings as many slots as the average node so far.
    let late_slots = size
        .slots
        .div_ceil(size.nodes.max(1))
        .saturating_mul(size.max_nodes.saturating_sub(size.nodes));
    let current = workers_on(bounds, spares, size.slots);
    let max = workers_on(bounds, spares, size.slots.saturating_add(late_slots));
    WorkerRange {
        // A job that can grow starts with the present slots. Otherwise its size is fixed (`None`).
        min: (current < max).then_some(current.max(bounds.min_workers).min(max)),
        max,
    }
}

/// Submits or resumes the job of a local run. Call this before starting the agent, because the
/// agent would start workers even for a job that turns out not to be resumable.
pub(super) async fn submit_local(
    prepared: &PreparedRun<'_>,
    jobs: &JobsClient,
    screen: &Screen,
) -> anyhow::Result<()> {
    let (job, max) = (prepared.job(), prepared.workers);
    let workers = WorkerRange { min: None, max };
    if !prepared.is_resume {
        return submit(prepared, jobs, workers).await;
    }
    let (original_workers, original_spares) = check_same_spec(prepared, jobs, screen).await?;
    // Generations are numbered from 1, so 0 means that none was formed.
    let view = jobs.describe(job).await?;
    ensure!(view.generation > 0, NeverStartedError::new(job));
    crate::archive::remove(&prepared.setup.work_dir, job);
    // An interrupted run left its node drained.
    jobs.drain_node(&Admission::local_node()?, None).await?;
    // A job with spares must also shrink, or its workers would take their slots.
    let is_resized = max > original_workers || original_spares > 0;
    resume(job, is_resized.then_some(workers), jobs, screen).await
}

/// Assembles the cluster after a rendezvous, and submits or resumes the job.
pub(super) async fn submit_as_founder(
    prepared: &PreparedRun<'_>,
    node: &mut AllocationNode,
    screen: &Screen,
) -> anyhow::Result<()> {
    let (spec, jobs, job) = (&prepared.setup.spec, node.jobs(), prepared.job());
    let size = AllocationSize {
        slots: node.roster().slots,
        nodes: node.roster().nodes,
        max_nodes: node.launch.nodes.max,
    };
    let (bounds, spares) = (spec.worker_bounds(), spec.elastic.spares);
    let workers = worker_range(bounds, spares, size);
    node.assemble().await?;
    if node.is_resumed {
        check_same_spec(prepared, &jobs, screen).await?;
        resume(job, Some(workers), &jobs, screen).await?;
    } else {
        if prepared.is_resume {
            job_number::remove_lone_owner_file(&spec.checkpoints.folder.join(job.as_str()));
            screen.print_line("the previous run stopped before training began; starting over");
        }
        submit(prepared, &jobs, workers).await?;
    }
    let launch = node.launch_id();
    Ok(jobs.annotate(job, LAUNCH_ANNOTATION, Some(&launch)).await?)
}

async fn submit(
    prepared: &PreparedRun<'_>,
    jobs: &JobsClient,
    workers: WorkerRange,
) -> anyhow::Result<()> {
    let request = JobRequest {
        min_workers: workers.min,
        ..JobRequest::default()
    };
    let spec_json = prepared.setup.spec_json.clone();
    let lineage = super::uploads::lineage(prepared).await?;
    lineage
        .submit(jobs, spec_json, workers.max, &request)
        .await?;
    Ok(())
}

async fn resume(
    job: &JobId,
    workers: Option<WorkerRange>,
    jobs: &JobsClient,
    screen: &Screen,
) -> anyhow::Result<()> {
    let view = jobs.describe(job).await?;
    // A finished job needs no resuming; at most its upload to a bucket remains.
    if view.state() == v1::JobState::Finished {
        return Ok(());
    }
    // A paused job gets its new size first, so that it doesn't start with the old one. A job that
    // has failed or was cancelled can be changed only once it is resumed.
    let has_ended = JobState::from(view.state()).has_ended();
    if workers.is_some() && !has_ended {
        jobs.change(job, workers, None).await?;
    }
    // `false` is `from_start`: the job keeps its state and checkpoints.
    jobs.resume(job, false).await?;
    if workers.is_some() && has_ended {
        jobs.change(job, workers, None).await?;
    }
    screen.print_line(&match view.checkpoints.last() {
        Some(newest) => format!("resuming from the checkpoint at step {}", newest.step),
        None => "resuming from the beginning: no checkpoint was saved".to_owned(),
    });
    Ok(())
}

/// Checks that the spec is unchanged, apart from fewer spares and the time between checkpoints.
/// Returns the job's numbers of workers and spares.
async fn check_same_spec(
    prepared: &PreparedRun<'_>,
    jobs: &JobsClient,
    screen: &Screen,
) -> anyhow::Result<(u32, u32)> {
    let (job, setup) = (prepared.job(), &prepared.setup);
    let submitted = jobs.spec(job).await;
    let submitted = submitted.with_context(|| format!("job {job} can't be resumed"))?;
    ensure!(
        spec_file::is_same_spec(&submitted.spec_json, &setup.spec, &setup.spec_dir),
        spec_mismatch(job)
    );
    let original = JobSpec::from_json(&submitted.spec_json)?.elastic.spares;
    let spares = setup.spec.elastic.spares;
    if spares > original {
        let headline = format!(
            "job {job} can't be resumed with more spares than the {original} it was started with"
        );
        let hint = format!("use --spares {original}, or run `convoy fork {job} --spares {spares}`");
        bail!(Diagnostic::error(Code::WORKER_COUNT, headline).hint(hint));
    }
    if spares < original {
        let note = Diagnostic::note(format!("job {job} was started with --spares {original}"));
        let note = note.hint("pass that flag again to reserve slots for spares");
        screen.print_line(&note.render());
    }
    Ok((submitted.workers, original))
}

/// Waits briefly for a local run's job to get slots. Until the agent has connected, the job's
/// status would misleadingly say that it fits on no node. Errors are reported later, while
/// following the job.
pub(super) async fn wait_for_slots(job: &JobId, node: &mut AllocationNode) {
    let jobs = node.jobs();
    let is_waiting = |view: v1::JobView| view.state() == v1::JobState::Waiting;
    let placed = async {
        while jobs.describe(job).await.is_ok_and(is_waiting) {
            sleep(SUBMIT_POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        _ = timeout(PLACEMENT_TIMEOUT, placed) => {}
        _ = node.agent.exited() => {}
    }
}

/// Waits until the founder has annotated the job with this launch's id. Until then, a resumed job
/// still shows the previous launch's outcome.
pub(super) async fn wait_for_founder(job: &JobId, node: &AllocationNode) -> anyhow::Result<()> {
    let (jobs, launch, started) = (node.jobs(), node.launch_id(), Instant::now());
    if node.launch.slurm.is_none() {
        eprint_line(format_args!(
            "node {} joined job {job}; progress is shown on another node",
            node.name()
        ));
    }
    let failure = || {
        Diagnostic::error(Code::ALLOCATION, format!("job {job} did not start"))
            .hint("see the first node's output for details")
    };
    loop {
        match jobs.describe(job).await {
            Ok(view) if view.annotations.get(LAUNCH_ANNOTATION) == Some(&launch) => return Ok(()),
            // The founder has not submitted or annotated the job yet.
            Ok(_) | Err(ClientError::Rejected { .. }) => {}
            Err(error) => bail!(failure().cause(error.diagnostic().summary())),
        }
        let waited = started.elapsed();
        let is_abandoned = waited >= FOUNDER_ATTACH_TIMEOUT
            && node
                .has_founder_left()
                .await
                .map_err(|error| failure().cause(error))?;
        ensure!(!is_abandoned && waited < SUBMIT_TIMEOUT, failure());
        sleep(SUBMIT_POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spares_get_only_slots_that_would_not_shorten_the_step() {
        let bounds = WorkerBounds {
            data_shards: 64,
            min_workers: 1,
            max_workers: 64,
        };
        let workers = [72, 66, 65, 64, 40, 34, 33, 1].map(|slots| workers_on(bounds, 2, slots));
        assert_eq!(workers, [64, 64, 64, 64, 38, 32, 32, 1]);
    }

    #[test]
    fn worker_range_covers_allowed_slots_and_late_nodes() {
        let range = |data_shards, slots, nodes, max_nodes| {
            let bounds = WorkerBounds {
                data_shards,
                min_workers: 1,
                max_workers: data_shards,
            };
            let size = AllocationSize {
                slots,
                nodes,
                max_nodes,
            };
            worker_range(bounds, 0, size).to_string()
        };
        assert_eq!(range(8, 6, 3, 3), "6");
        assert_eq!(range(2, 6, 3, 3), "2");
        assert_eq!(range(8, 4, 2, 3), "4:6");
        assert_eq!(range(8, 4, 2, 9), "4:8");
    }
}
