//! `convoy run` as one of several nodes that run the command together ([`crate::allocation`]). One
//! node, the *founder*, submits or resumes the job; all nodes follow it.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use convoy_cleanup::names::LOGS_FOLDER;
use convoy_cli::Interrupts;
use convoy_cli::display::Screen;
use convoy_cli::formatting::{count, relative_to};
use convoy_cli::spec_file::{self, PinnedNetwork};
use convoy_client::upload_network;
use convoy_common::scheduling::{JobRequest, WorkerRange};
use convoy_common::spec::WorkerBounds;
use convoy_common::summary::Outcome;
use convoy_output::eprint_line;
use convoy_process::force_exit_after;
use tokio::time::sleep;

use super::follow::JobFollower;
use super::job_number::{self, JobClaim, coordinator_data_dir};
use super::origin::{self, RunOrigin};
use super::preflight::{self, PreparedRun};
use super::run_result::RunResult;
use super::single_node::{
    SHUTDOWN_TIMEOUT, archive_job, check_same_spec, record_finished, stop_agent,
};
use super::{WorkerHost, data_digest, report};
use crate::allocation::{
    self, Admission, AllocationNode, JoinProposal, LaunchConfig, NodePaths, ReplicaFolders,
};
use crate::arguments::RunArguments;
use crate::shards::TargetWorkers;

/// Time for the founder to assemble the cluster and upload the network to the coordinators.
const SUBMIT_TIMEOUT: Duration = Duration::from_secs(600);
/// Time for the founder's agent to connect. Until then a resumed cluster lists it as lost.
const FOUNDER_ATTACH_TIMEOUT: Duration = Duration::from_secs(15);
const SUBMIT_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The job annotation that identifies the launch which last submitted or resumed the job.
const LAUNCH_ANNOTATION: &str = "launch";

/// Runs this node until the job ends or the node leaves.
pub(super) async fn run(
    arguments: &RunArguments,
    launch: LaunchConfig,
    earlier_checks: anyhow::Result<()>,
    started: Instant,
) -> anyhow::Result<ExitCode> {
    let summary = arguments.summary.as_deref();
    let is_secondary = launch.is_secondary_task();
    let (mut prepared, rendezvous, mut interrupts) =
        match join_rendezvous(arguments, &launch, earlier_checks).await {
            Ok(Ok(rendezvous)) => rendezvous,
            Ok(Err(code)) => return Ok(code),
            Err(error) => {
                report::write_startup_failure(
                    &error,
                    summary.filter(|_| !is_secondary),
                    started.elapsed(),
                );
                return Err(error);
            }
        };
    let (shares_output, setup) = (launch.slurm.is_some(), &prepared.setup);
    let allocation_node = tokio::select! {
        allocation_node = AllocationNode::start(launch, rendezvous, node_paths(&prepared)) => allocation_node,
        interrupt = interrupts.next() => return Ok(interrupt.exit_code().into()),
    };
    let mut allocation_node = match allocation_node {
        Ok(allocation_node) => allocation_node,
        Err(error) => return report::finish(&prepared, Err(error), summary, started.elapsed()),
    };
    let plain = arguments.plain || !allocation_node.is_founder();
    let mut screen = Screen::new(plain, setup.folder.clone(), started);
    screen.set_silent(!allocation_node.is_founder());
    let result = follow(
        &prepared,
        &mut allocation_node,
        &mut interrupts,
        &mut screen,
    )
    .await;
    // The job may have failed because the printing node was lost, before another took over.
    if result
        .as_ref()
        .is_ok_and(|result| result.outcome == Outcome::Failed)
        && allocation_node.is_first_surviving_coordinator().await
    {
        screen.set_silent(false);
    }
    screen.close();
    // Fails only if no thread can be spawned; the timeouts below apply anyway.
    let _ = force_exit_after(SHUTDOWN_TIMEOUT);
    let writes_records = allocation_node.has_coordinator() || !shares_output;
    let is_final = match &result {
        Ok(result) if result.outcome == Outcome::Finished => {
            writes_records && record_finished(&prepared, result, started)
        }
        Ok(result) => result.is_final(),
        Err(_) => false,
    };
    let ends_for_all = result.as_ref().is_ok_and(|result| !result.is_node_only);
    if !ends_for_all {
        prepared.claim.keep();
    } else if allocation_node.has_coordinator() {
        archive_job(&allocation_node.jobs(), &prepared).await;
    }
    stop_agent(&mut allocation_node.agent, &mut interrupts).await;
    allocation_node.stop(ends_for_all, is_final).await;
    let summary = summary.filter(|_| writes_records);
    match result {
        Ok(result) if shares_output && screen.is_silent() && !result.is_node_only => {
            report::finish_silently(&prepared, &result, summary, started.elapsed())
        }
        result => report::finish(&prepared, result, summary, started.elapsed()),
    }
}

fn node_paths(prepared: &PreparedRun) -> NodePaths<'_> {
    let setup = &prepared.setup;
    NodePaths {
        work_dir: &setup.work_dir,
        specs_from: &setup.spec_dir,
        input_dir: spec_file::download_store(&setup.spec),
        logs: setup
            .work_dir
            .join(prepared.job().as_str())
            .join(LOGS_FOLDER),
        replicas: ReplicaFolders::new(coordinator_data_dir(&setup.work_dir, prepared.job())),
    }
}

/// Runs the preflight checks and the rendezvous. The inner `Err` is the exit code of a node that
/// should exit without a message.
async fn join_rendezvous(
    arguments: &RunArguments,
    launch: &LaunchConfig,
    earlier_checks: anyhow::Result<()>,
) -> anyhow::Result<Result<(PreparedRun, Box<Admission>, Interrupts), ExitCode>> {
    let inspection = earlier_checks.and_then(|()| {
        // With an endpoint the node has its own folder and may get no coordinator, so it only
        // warns.
        if !launch.has_endpoint() {
            super::require_locks(arguments)?;
        }
        let setup = preflight::inspect(arguments, None)?;
        let previous_runs = origin::previous_runs(arguments, launch, &setup)?;
        let data_hash = data_digest::digest(&setup, launch.has_endpoint())?;
        Ok((setup, previous_runs, data_hash))
    });
    let (setup, proposal) = match inspection {
        Ok((setup, previous_runs, data_hash)) => {
            let proposal = JoinProposal {
                work_hash: blake3::hash(setup.spec_json.as_bytes()).to_string(),
                data_hash,
                history: previous_runs,
                problem: None,
                min_slots: setup.spec.worker_bounds().min_workers,
                slots_per_worker: setup.spec.training.gpus_per_worker(),
                env: setup.spec.env.clone(),
                findings: crate::checks::node(&setup.work_dir, launch.gpus),
            };
            (Some(setup), proposal)
        }
        Err(error) => (None, JoinProposal::for_error(launch, error)?),
    };
    let mut claimed = None;
    let claim = |newest| {
        let setup = setup.as_ref().context("this node can't take part")?;
        if let Some(requested_job) = &arguments.resume {
            return Err(preflight::nothing_to_resume(requested_job.as_ref(), setup));
        }
        Ok(claimed.insert(setup.claim_after(newest)?).number())
    };
    // From here on a signal causes a graceful shutdown.
    let mut interrupts = Interrupts::listen()?;
    let rendezvous =
        match allocation::join_rendezvous(launch, proposal, &mut interrupts, claim).await? {
            allocation::RendezvousOutcome::Admitted(rendezvous) => rendezvous,
            allocation::RendezvousOutcome::Exit(code) => return Ok(Err(code)),
        };
    let setup = setup.context("this node can't take part")?;
    let claim = claimed.map_or_else(
        || JobClaim::existing(&setup.spec.name, rendezvous.roster.job_number),
        Ok,
    )?;
    let workers = TargetWorkers {
        count: worker_range(setup.spec.worker_bounds(), rendezvous.roster.slots, 1, 1).max,
        on_gpus: launch.gpus,
    };
    let prepared = PreparedRun::new(setup, claim, workers, rendezvous.roster.is_resume());
    Ok(Ok((prepared, rendezvous, interrupts)))
}

/// Requests one worker per slot, within the spec's limits. The maximum includes the slots of nodes
/// that may join later.
fn worker_range(bounds: WorkerBounds, slots: u32, nodes: u32, max_nodes: u32) -> WorkerRange {
    let limit = bounds.data_shards.min(bounds.max_workers);
    let late_slots = slots
        .div_ceil(nodes.max(1))
        .saturating_mul(max_nodes.saturating_sub(nodes));
    let (current, max) = (
        slots.min(limit),
        slots.saturating_add(late_slots).min(limit),
    );
    WorkerRange {
        min: (current < max).then_some(current.max(bounds.min_workers).min(max)),
        max,
    }
}

async fn follow(
    prepared: &PreparedRun,
    allocation_node: &mut AllocationNode,
    interrupts: &mut Interrupts,
    screen: &mut Screen,
) -> anyhow::Result<RunResult> {
    let (jobs, job) = (allocation_node.jobs(), prepared.job());
    if allocation_node.has_coordinator() {
        RunOrigin::new(&prepared.setup, &allocation_node.launch)
            .write(&prepared.setup.work_dir, job)?;
    }
    let submitted = async {
        match allocation_node.is_founder() {
            true => submit(prepared, allocation_node, screen).await,
            false => wait_for_submission(prepared, allocation_node).await,
        }
    };
    tokio::select! {
        submitted = submitted => submitted?,
        interrupt = interrupts.next() => return Ok(RunResult::before_start(interrupt)),
    }
    let watch = jobs.watch(job).await?;
    let workers = WorkerHost::Allocation(allocation_node);
    let follower = JobFollower::new(jobs, job.clone(), watch, workers, interrupts, screen);
    Ok(follower.follow().await)
}

async fn submit(
    prepared: &PreparedRun,
    allocation_node: &mut AllocationNode,
    screen: &Screen,
) -> anyhow::Result<()> {
    let (setup, jobs, job) = (&prepared.setup, allocation_node.jobs(), prepared.job());
    let (roster, bounds) = (allocation_node.roster(), setup.spec.worker_bounds());
    let workers = worker_range(
        bounds,
        roster.slots,
        roster.nodes,
        allocation_node.launch.nodes.max,
    );
    for line in preflight::summary(prepared)
        .into_iter()
        .chain(describe_allocation(prepared, allocation_node))
    {
        screen.print_line(&line);
    }
    if let Some(first) = allocation_node
        .caller
        .endpoints()
        .addresses()
        .first()
        .filter(|_| setup.opens_dashboard)
    {
        crate::commands::open_in_browser(&format!("{first}/"));
    }
    allocation_node.assemble().await?;
    if let Some(PinnedNetwork { path, sha256 }) = &setup.network {
        upload_network(&allocation_node.caller, path, sha256).await?;
    }
    if allocation_node.is_resumed {
        check_same_spec(&jobs, prepared).await?;
        jobs.change(job, Some(workers), None).await?;
        jobs.resume(job, false).await?;
        screen.print_line("resumed from its newest checkpoint, or from the start if there is none");
    } else {
        if prepared.resumes {
            job_number::remove_lone_owner_file(&setup.spec.checkpoints.folder.join(job.as_str()));
            screen.print_line("the earlier run ended before it began to train: starts over");
        }
        let request = JobRequest {
            min_workers: workers.min,
            ..JobRequest::default()
        };
        jobs.submit_with(setup.spec_json.clone(), workers.max, &request)
            .await?;
    }
    jobs.annotate(job, LAUNCH_ANNOTATION, Some(&allocation_node.launch_id()))
        .await?;
    Ok(())
}

/// Waits for this launch's annotation. Until then a resumed job still shows the previous launch's
/// outcome.
async fn wait_for_submission(
    prepared: &PreparedRun,
    allocation_node: &AllocationNode,
) -> anyhow::Result<()> {
    let (jobs, job, started) = (allocation_node.jobs(), prepared.job(), Instant::now());
    if allocation_node.launch.slurm.is_none() {
        eprint_line(format_args!(
            "node {} takes part in job {job}; another node shows its progress",
            allocation_node.node()
        ));
    }
    let failure_message = || format!("job {job} did not start; the first node may say why");
    loop {
        match jobs.describe(job).await {
            Ok(view)
                if view.annotations.get(LAUNCH_ANNOTATION)
                    == Some(&allocation_node.launch_id()) =>
            {
                return Ok(());
            }
            Ok(_) | Err(convoy_client::ClientError::Rejected { .. }) => {}
            Err(error) => return Err(error).with_context(failure_message),
        }
        let waited = started.elapsed();
        let is_abandoned = waited >= FOUNDER_ATTACH_TIMEOUT
            && allocation_node
                .has_founder_left()
                .await
                .with_context(failure_message)?;
        ensure!(!is_abandoned && waited < SUBMIT_TIMEOUT, failure_message());
        sleep(SUBMIT_POLL_INTERVAL).await;
    }
}

fn describe_allocation(prepared: &PreparedRun, allocation_node: &AllocationNode) -> Vec<String> {
    let (setup, roster) = (&prepared.setup, allocation_node.roster());
    let coordinators = allocation_node.caller.endpoints().addresses();
    let unit = if allocation_node.launch.slurm.is_some() {
        "task"
    } else {
        "node"
    };
    let slot = if allocation_node.launch.gpus {
        "GPU"
    } else {
        "slot"
    };
    let mut lines = vec![format!(
        "on {} with {} and {}; logs in {}",
        count(roster.nodes.into(), unit),
        count(roster.slots.into(), slot),
        count(coordinators.len() as u64, "coordinator"),
        relative_to(
            &setup.folder,
            &allocation_node.agent.log().with_file_name("")
        ),
    )];
    if prepared.workers < roster.slots {
        let bounds = setup.spec.worker_bounds();
        let key = match bounds.max_workers < bounds.data_shards {
            true => "elastic.max_workers",
            false => "training.data_shards",
        };
        lines.push(format!(
            "warning: only {} of {} are used, as {key} = {}; `convoy new --workers {}` writes a spec for all",
            prepared.workers, count(roster.slots.into(), slot), prepared.workers, roster.slots
        ));
    }
    let key = allocation_node.launch.key_file.as_deref();
    let key = key.map(|file| format!(" --cluster-key {}", relative_to(&setup.folder, file)));
    lines.extend(coordinators.first().map(|first| {
        format!(
            "dashboard: {first}/; `convoy top --coordinator {first}{}` shows the same here",
            key.unwrap_or_default()
        )
    }));
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn worker_range_covers_allowed_slots_and_late_nodes() {
        let range = |data_shards, slots, nodes, max_nodes| {
            let bounds = WorkerBounds {
                data_shards,
                min_workers: 1,
                max_workers: data_shards,
            };
            worker_range(bounds, slots, nodes, max_nodes).to_string()
        };
        assert_eq!(range(8, 6, 3, 3), "6");
        assert_eq!(range(2, 6, 3, 3), "2");
        assert_eq!(range(8, 4, 2, 3), "4:6");
        assert_eq!(range(8, 4, 2, 9), "4:8");
    }
}
