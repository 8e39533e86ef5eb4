//! The lifecycle of `convoy run` on one machine: starts the coordinator, submits or resumes the
//! job, starts the agent, follows the job and shuts everything down.

use std::error::Error;
use std::fmt;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use convoy_cleanup::names::{AGENT_LOG, LOGS_FOLDER};
use convoy_cli::Interrupts;
use convoy_cli::display::Screen;
use convoy_cli::formatting::relative_to;
use convoy_cli::spec_file::{self, PinnedNetwork};
use convoy_client::{Caller, CoordinatorAddress, Endpoints, JobsClient, upload_network};
use convoy_common::ids::JobId;
use convoy_common::summary::Outcome;
use convoy_coordinator::{Coordinator, CoordinatorSettings};
use convoy_process::force_exit_after;
use convoy_proto::v1;

use super::agent::{AgentCommand, LocalAgent};
use super::finished;
use super::follow::JobFollower;
use super::job_number::coordinator_data_dir;
use super::leftover::wait_for_workers_to_exit;
use super::preflight::{PreparedRun, spec_mismatch_message};
use super::report::build_summary;
use super::run_result::RunResult;
use super::worker_host::WorkerHost;

/// The coordinator is in this process, so only an overloaded machine needs longer.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The process is forced to exit after this. Exceeds the sum of all graceful shutdown timeouts.
pub(super) const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(40);

/// A run can't be resumed because it ended before training started.
#[derive(Debug)]
pub(crate) struct NeverStartedError(JobId);

impl fmt::Display for NeverStartedError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let job = &self.0;
        write!(
            f,
            "job {job} can't be resumed: its run ended before it began to train; leave out --resume to start over"
        )
    }
}

impl Error for NeverStartedError {}

/// Runs the job. All started processes have exited when this returns, even on error. `started` is
/// the command's start time.
pub(crate) async fn run_job(
    prepared: &PreparedRun,
    screen: &mut Screen,
    started: Instant,
) -> anyhow::Result<RunResult> {
    // Handle signals first, so that Ctrl-C causes a graceful shutdown from here on.
    let interrupts = Interrupts::listen()?;
    let mut data = CoordinatorData::new(prepared);
    let folder = data.folder.clone();
    let mut settings = if prepared.resumes {
        CoordinatorSettings::embedded_reopened(folder)
    } else {
        CoordinatorSettings::embedded(folder)
    };
    settings.listen = prepared.setup.listen;
    settings.access = prepared.setup.access.clone();
    settings.first_job = Some(prepared.claim.number());
    let coordinator = Coordinator::start(settings).await?;
    let result = submit_and_follow(prepared, screen, interrupts, coordinator.address()).await;
    coordinator.shutdown().await;
    data.keep = match &result {
        Ok(result) if result.outcome == Outcome::Finished => {
            !record_finished(prepared, result, started)
        }
        Ok(result) => !result.is_final(),
        // A new run has no job worth keeping, but a failed resume may succeed later.
        Err(error) => prepared.resumes && !error.is::<NeverStartedError>(),
    };
    result
}

/// Records that the run finished. Returns `true` on success: the coordinator's log can then be
/// deleted.
pub(super) fn record_finished(
    prepared: &PreparedRun,
    result: &RunResult,
    started: Instant,
) -> bool {
    let summary = build_summary(prepared.job().clone(), result, started.elapsed());
    let write_result = finished::write_record(prepared, summary);
    if let Err(error) = &write_result {
        tracing::warn!(%error, "keeps the coordinator's log, to tell that the job finished");
    }
    write_result.is_ok()
}

/// Deletes the coordinator's data folder on drop, unless `--resume` still needs it.
struct CoordinatorData {
    folder: PathBuf,
    keep: bool,
}

impl CoordinatorData {
    fn new(prepared: &PreparedRun) -> Self {
        Self {
            folder: coordinator_data_dir(&prepared.setup.work_dir, prepared.job()),
            keep: prepared.resumes,
        }
    }
}

impl Drop for CoordinatorData {
    fn drop(&mut self) {
        if self.keep {
            return;
        }
        // The folder is missing if the coordinator never started. Cleanup errors don't fail the
        // run.
        let _ = std::fs::remove_dir_all(&self.folder);
    }
}

async fn submit_and_follow(
    prepared: &PreparedRun,
    screen: &mut Screen,
    mut interrupts: Interrupts,
    address: SocketAddr,
) -> anyhow::Result<RunResult> {
    let address = CoordinatorAddress::from(connect_address(address));
    let coordinator = address.to_string();
    let endpoints = Endpoints::from(address).with_key(prepared.setup.access.key().cloned());
    let jobs = JobsClient::connect(&endpoints, CONNECT_TIMEOUT).await?;
    let (job, view) = if prepared.resumes {
        let view = resumable_job(&jobs, prepared).await?;
        crate::archive::remove(&prepared.setup.work_dir, prepared.job());
        // Undo the drain of an interrupted run, then resume the job in case it had failed.
        jobs.drain_node(&LocalAgent::node()?, None).await?;
        jobs.resume(prepared.job(), false).await?;
        screen.print_line("resumed from its newest checkpoint, or from the start if there is none");
        (prepared.job().clone(), view)
    } else {
        if let Some(PinnedNetwork { path, sha256 }) = &prepared.setup.network {
            upload_network(&Caller::new(endpoints.clone()), path, sha256).await?;
        }
        let spec_json = prepared.setup.spec_json.clone();
        let job = jobs.submit(spec_json, prepared.workers).await?;
        (job, v1::JobView::default())
    };
    let watch = jobs.watch(&job).await?;
    let logs = prepared.setup.work_dir.join(job.as_str()).join(LOGS_FOLDER);
    convoy_files::ensure_folder(&logs)?;
    show_dashboard(&coordinator.to_string(), prepared, screen);
    let mut agent = start_agent(prepared, coordinator, &logs, screen)?;
    let follower = JobFollower::new(
        jobs.clone(),
        job,
        watch,
        WorkerHost::Agent(&mut agent),
        &mut interrupts,
        screen,
    );
    let result = follower
        .with_view(view)
        .with_pause_step(prepared.setup.pause_step)
        .follow()
        .await;
    // Fails only if no thread can be spawned; the timeouts below apply anyway.
    let _ = force_exit_after(SHUTDOWN_TIMEOUT);
    // Archive first, or the agent's exit would become an interrupted job's final reason.
    archive_job(&jobs, prepared).await;
    stop_agent(&mut agent, &mut interrupts).await;
    wait_for_workers_to_exit(&result.view).await;
    Ok(result)
}

fn start_agent(
    prepared: &PreparedRun,
    coordinator: String,
    logs: &Path,
    screen: &mut Screen,
) -> anyhow::Result<LocalAgent> {
    let agent = LocalAgent::start(AgentCommand {
        binary: &prepared.setup.agent_binary,
        coordinator,
        cluster_key: prepared.setup.cluster_key.as_deref(),
        slots: prepared.workers * prepared.setup.spec.training.gpus_per_worker(),
        gpus: prepared.gpus,
        work_dir: &prepared.setup.work_dir,
        spec_dir: &prepared.setup.spec_dir,
        input_dir: spec_file::download_store(&prepared.setup.spec),
        log: logs.join(AGENT_LOG),
        peers: None,
    })
    .context("cannot start the agent")?;
    screen.print_line(&format!(
        "agent started: pid {}, log {}",
        agent.pid(),
        relative_to(&prepared.setup.folder, agent.log())
    ));
    Ok(agent)
}

/// Archives the job's state for later commands. A failure is only a warning.
pub(super) async fn archive_job(jobs: &JobsClient, prepared: &PreparedRun) {
    let (job, setup) = (prepared.job(), &prepared.setup);
    let archiving = crate::archive::save(jobs, job, &setup.work_dir, &setup.spec_dir);
    if let Err(error) = archiving.await {
        convoy_output::eprint_line(format_args!(
            "warning: `convoy runs` won't show {job}: {error:#}"
        ));
    }
}

/// Returns the job of an earlier run, after checking that it can be resumed.
async fn resumable_job(jobs: &JobsClient, prepared: &PreparedRun) -> anyhow::Result<v1::JobView> {
    let job = prepared.job();
    let (workers, view) = (
        check_same_spec(jobs, prepared).await?,
        jobs.describe(job).await,
    );
    ensure!(
        prepared.workers <= workers,
        "job {job} can't be resumed with {} workers: it began with {}, and can go on with fewer, not with more",
        prepared.workers,
        workers
    );
    let view = view?;
    ensure!(view.generation > 0, NeverStartedError(job.clone()));
    Ok(view)
}

/// Checks that the spec is unchanged. Returns the job's original number of workers.
pub(super) async fn check_same_spec(
    jobs: &JobsClient,
    prepared: &PreparedRun,
) -> anyhow::Result<u32> {
    let (job, setup) = (prepared.job(), &prepared.setup);
    let submitted = jobs.spec(job).await;
    let submitted = submitted.with_context(|| format!("job {job} can't be resumed"))?;
    ensure!(
        spec_file::is_same_spec(&submitted.spec_json, &setup.spec, &setup.spec_dir),
        spec_mismatch_message(job)
    );
    Ok(submitted.workers)
}

/// Replaces a wildcard listen address with loopback.
fn connect_address(mut address: SocketAddr) -> SocketAddr {
    if address.ip().is_unspecified() {
        address.set_ip(match address {
            SocketAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
            SocketAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
        });
    }
    address
}

/// Stops the agent gracefully, or kills it on another interrupt.
pub(super) async fn stop_agent(agent: &mut LocalAgent, interrupts: &mut Interrupts) {
    tokio::select! {
        _ = agent.stop() => return,
        _ = interrupts.next() => {}
    }
    // If this SIGKILL fails, the one after the grace period would fail too.
    let _ = agent.kill().await;
}

/// Prints the dashboard URL without a token, which would end up in logs. The page explains how to
/// sign in.
fn show_dashboard(coordinator: &str, prepared: &PreparedRun, screen: &mut Screen) {
    screen.print_line(&format!(
        "dashboard: {coordinator}/; `convoy top --coordinator {coordinator}` shows the same here"
    ));
    if prepared.setup.opens_dashboard {
        crate::commands::open_in_browser(&format!("{coordinator}/"));
    }
}
