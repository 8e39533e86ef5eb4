//! From the start of the coordinator to the end of the last process.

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
use super::closing::summary_of;
use super::ending::Ending;
use super::finished;
use super::follow::Run;
use super::job_number::coordinator_data;
use super::leftover::wait_until_gone;
use super::preflight::{Checked, other_spec};
use super::workers_at::WorkersAt;

/// The coordinator is in this process; only a machine that is out of everything needs longer.
const CONNECT_LIMIT: Duration = Duration::from_secs(10);

/// Longer than all limits of an orderly end together: whatever hangs, the command ends.
pub(super) const SHUTDOWN_LIMIT: Duration = Duration::from_secs(40);

/// A run has nothing that another one could go on with.
#[derive(Debug)]
pub(crate) struct NeverBegan(JobId);

impl fmt::Display for NeverBegan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let job = &self.0;
        write!(
            f,
            "job {job} can't be resumed: its run ended before it began to train; leave out --resume to start over"
        )
    }
}

impl Error for NeverBegan {}

/// Runs the job, of a command that began at `started`. Everything that was started has ended when this returns, also with an error.
pub(crate) async fn conduct(
    checked: &Checked,
    screen: &mut Screen,
    started: Instant,
) -> anyhow::Result<Ending> {
    // First, so that Ctrl-C finds the orderly end from here on.
    let interrupts = Interrupts::listen()?;
    let mut data = CoordinatorData::of(checked);
    let folder = data.folder.clone();
    let mut settings = if checked.resumes {
        CoordinatorSettings::embedded_reopened(folder)
    } else {
        CoordinatorSettings::embedded(folder)
    };
    settings.listen = checked.setup.listen;
    settings.access = checked.setup.access.clone();
    settings.first_job = Some(checked.claim.number());
    let coordinator = Coordinator::start(settings).await?;
    let ending = with_coordinator(checked, screen, interrupts, coordinator.address()).await;
    coordinator.shutdown().await;
    data.is_needed = match &ending {
        Ok(ending) if ending.outcome == Outcome::Finished => !leaves_word(checked, ending, started),
        Ok(ending) => !ending.is_final(),
        // A new run has no job yet, one that can't be resumed now may be later.
        Err(error) => checked.resumes && !error.is::<NeverBegan>(),
    };
    ending
}

/// Whether a later run can know that this one finished, without the coordinator's log.
pub(super) fn leaves_word(checked: &Checked, ending: &Ending, started: Instant) -> bool {
    let summary = summary_of(checked.job().clone(), ending, started.elapsed());
    let left = finished::leave(checked, summary);
    if let Err(error) = &left {
        tracing::warn!(%error, "keeps the coordinator's log, to tell that the job finished");
    }
    left.is_ok()
}

/// The coordinator's log, which nobody needs once the job is over. Where that is not so, it is left for `--resume`.
struct CoordinatorData {
    folder: PathBuf,
    /// Whether the folder stays when this is dropped.
    is_needed: bool,
}

impl CoordinatorData {
    fn of(checked: &Checked) -> Self {
        Self {
            folder: coordinator_data(&checked.setup.work_dir, checked.job()),
            is_needed: checked.resumes,
        }
    }
}

impl Drop for CoordinatorData {
    fn drop(&mut self) {
        if self.is_needed {
            return;
        }
        // There is none if the coordinator did not start. Whatever else hinders is no reason to fail a run that is over.
        let _ = std::fs::remove_dir_all(&self.folder);
    }
}

async fn with_coordinator(
    checked: &Checked,
    screen: &mut Screen,
    mut interrupts: Interrupts,
    address: SocketAddr,
) -> anyhow::Result<Ending> {
    let address = CoordinatorAddress::from(from_here(address));
    let coordinator = address.to_string();
    let endpoints = Endpoints::from(address).with_key(checked.setup.access.key().cloned());
    let jobs = JobsClient::connect(&endpoints, CONNECT_LIMIT).await?;
    let (job, view) = if checked.resumes {
        let view = known_job(&jobs, checked).await?;
        crate::archive::forget(&checked.setup.work_dir, checked.job());
        // Who interrupted the run had its workers leave this node; where it failed, it goes on as if it had not.
        jobs.drain_node(&LocalAgent::node()?, None).await?;
        jobs.resume(checked.job(), false).await?;
        screen.print_line("resumed from its newest checkpoint, or from the start if there is none");
        (checked.job().clone(), view)
    } else {
        if let Some(PinnedNetwork { path, sha256 }) = &checked.setup.network {
            upload_network(&Caller::new(endpoints.clone()), path, sha256).await?;
        }
        let spec_json = checked.setup.spec_json.clone();
        let job = jobs.submit(spec_json, checked.workers).await?;
        (job, v1::JobView::default())
    };
    let watch = jobs.watch(&job).await?;
    let logs = checked.setup.work_dir.join(job.as_str()).join(LOGS_FOLDER);
    convoy_files::ensure_folder(&logs)?;
    show_dashboard(&coordinator.to_string(), checked, screen);
    let mut agent = start_agent(checked, coordinator, &logs, screen)?;
    let run = Run::new(
        jobs.clone(),
        job,
        watch,
        WorkersAt::Agent(&mut agent),
        &mut interrupts,
        screen,
    );
    let ending = run
        .from(view)
        .until(checked.setup.pause_step)
        .follow()
        .await;
    // Fails only where no thread can be started, and the limits below hold anyway.
    let _ = force_exit_after(SHUTDOWN_LIMIT);
    // Before the agent leaves, which would be the last word on an interrupted job.
    archive(&jobs, checked).await;
    stop(&mut agent, &mut interrupts).await;
    wait_until_gone(&ending.view).await;
    Ok(ending)
}

fn start_agent(
    checked: &Checked,
    coordinator: String,
    logs: &Path,
    screen: &mut Screen,
) -> anyhow::Result<LocalAgent> {
    let agent = LocalAgent::start(AgentCommand {
        binary: &checked.setup.agent_binary,
        coordinator,
        cluster_key: checked.setup.cluster_key.as_deref(),
        slots: checked.workers * checked.setup.spec.training.gpus_per_worker(),
        gpus: checked.gpus,
        work_dir: &checked.setup.work_dir,
        specs_from: &checked.setup.specs_from,
        input_dir: spec_file::download_store(&checked.setup.spec),
        log: logs.join(AGENT_LOG),
        peers: None,
    })
    .context("cannot start the agent")?;
    screen.print_line(&format!(
        "agent started: pid {}, log {}",
        agent.pid(),
        relative_to(&checked.setup.folder, agent.log())
    ));
    Ok(agent)
}

/// Lets later commands see the job. A run that is over does not fail for the lack of that.
pub(super) async fn archive(jobs: &JobsClient, checked: &Checked) {
    let (job, setup) = (checked.job(), &checked.setup);
    let kept = crate::archive::keep(jobs, job, &setup.work_dir, &setup.specs_from);
    if let Err(error) = kept.await {
        convoy_output::eprint_line(format_args!(
            "warning: `convoy runs` won't show {job}: {error:#}"
        ));
    }
}

/// The job of the run that was interrupted or killed, or failed; it goes on with the spec that it began with.
async fn known_job(jobs: &JobsClient, checked: &Checked) -> anyhow::Result<v1::JobView> {
    let job = checked.job();
    let (workers, view) = (
        check_same_spec(jobs, checked).await?,
        jobs.describe(job).await,
    );
    ensure!(
        checked.workers <= workers,
        "job {job} can't be resumed with {} workers: it began with {}, and can go on with fewer, not with more",
        checked.workers,
        workers
    );
    let view = view?;
    ensure!(view.generation > 0, NeverBegan(job.clone()));
    Ok(view)
}

/// Returns the workers that the job began with.
pub(super) async fn check_same_spec(jobs: &JobsClient, checked: &Checked) -> anyhow::Result<u32> {
    let (job, setup) = (checked.job(), &checked.setup);
    let known = jobs.spec(job).await;
    let known = known.with_context(|| format!("job {job} can't be resumed"))?;
    ensure!(
        spec_file::is_same_spec(&known.spec_json, &setup.spec, &setup.specs_from),
        other_spec(job)
    );
    Ok(known.workers)
}

/// Where this machine reaches what listens on `address`.
fn from_here(mut address: SocketAddr) -> SocketAddr {
    if address.ip().is_unspecified() {
        address.set_ip(match address {
            SocketAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
            SocketAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
        });
    }
    address
}

/// In order, unless someone becomes impatient.
pub(super) async fn stop(agent: &mut LocalAgent, interrupts: &mut Interrupts) {
    tokio::select! {
        _ = agent.stop() => return,
        _ = interrupts.next() => {}
    }
    // Refused only by a kernel that would also refuse the one that follows the grace.
    let _ = agent.kill().await;
}

/// Without a token, which would stay in whatever keeps these lines: the page says how to sign in.
fn show_dashboard(coordinator: &str, checked: &Checked, screen: &mut Screen) {
    screen.print_line(&format!(
        "dashboard: {coordinator}/; `convoy top --coordinator {coordinator}` shows the same here"
    ));
    if checked.setup.opens_dashboard {
        crate::commands::open_in_browser(&format!("{coordinator}/"));
    }
}
