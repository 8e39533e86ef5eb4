//! The lifecycle of a run on one node: start the processes, submit or resume the job, follow it,
//! archive it and stop. All nodes follow the job, and one shows its progress: at first the
//! *founder*, which also submits it.

use std::process::ExitCode;
use std::time::Duration;

use convoy_cleanup::names::LOGS_FOLDER;
use convoy_cli::browser::open_in_browser;
use convoy_cli::display::{OutputStyle, Screen};
use convoy_cli::failure::{diagnose, emit};
use convoy_cli::summary::Outcome;
use convoy_cli::{Interrupt, Interrupts, spec_file};
use convoy_client::JobsClient;
use convoy_common::diagnostic::Severity;
use convoy_process::force_exit_after;

use super::admission::AdmittedRun;
use super::description::{self, ShardWarning};
use super::ending::{RestOfScript, RunEnd, has_rest_of_script};
use super::follow::JobFollower;
use super::job_number::replica_folders;
use super::preflight::PreparedRun;
use super::report::Reporter;
use super::run_result::RunResult;
use super::script_warnings::{ScriptWarnings, follow_with_warnings};
use super::submission::{self, NeverStartedError};
use super::worker_exit::wait_for_workers_to_exit;
use super::worker_host::WorkerHost;
use super::{finished, origin, uploads};
use crate::allocation::{Admission, AllocationNode, LaunchConfig, NodePaths};
use crate::archive;
use crate::live::PublishedRun;

/// The process is forced to exit after this. Exceeds the sum of all graceful shutdown timeouts.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs this node until the job ends or the node leaves.
pub(super) async fn run(
    admitted: AdmittedRun<'_>,
    reporter: Reporter<'_>,
    shard_warning: ShardWarning,
) -> anyhow::Result<RunEnd> {
    let AdmittedRun {
        mut prepared,
        launch,
        admission,
        mut interrupts,
    } = admitted;
    let (is_local, is_founder) = (admission.is_local(), admission.is_founder());
    // The tasks of a Slurm step share their output and their folders, so only those with a
    // coordinator write the summary and the record of a finished run.
    let is_slurm_task = launch.slurm.is_some();
    let writes_results = admission.coordinator_index().is_some() || !is_slurm_task;
    let style = OutputStyle {
        plain: prepared.options.plain || !is_founder,
        verbose: prepared.options.verbose,
    };
    let mut screen = Screen::new(style, prepared.setup.folder.clone(), reporter.started);
    screen.set_silent(!is_founder);
    for line in description::job(&prepared, launch.gpus, shard_warning) {
        screen.print_line(&line);
    }
    let started = tokio::select! {
        started = start_or_start_over(&mut prepared, launch, admission, &screen) => started,
        // A local run waits for no other node; its follower handles the interrupt.
        interrupt = interrupts.next_signal(), if !is_local => return Ok(ExitCode::from(interrupt.exit_code()).into()),
    };
    let job = prepared.job().clone();
    let mut node = started.map_err(|error| {
        screen.close();
        reporter.failure(Some(job.clone()), error)
    })?;
    let result = follow(&prepared, &mut node, &mut interrupts, &mut screen).await;
    screen.close();
    // Fails only if no thread can be spawned; the timeouts below apply anyway.
    let _ = force_exit_after(SHUTDOWN_TIMEOUT);
    // Archive first. Otherwise the agent's exit would become an interrupted job's final reason, and
    // a kill could leave a finished run that `convoy runs` never shows.
    if !ends_on_all_nodes(&node, result.as_ref().ok()) {
        prepared.reservation.keep();
    } else if node.has_coordinator() {
        archive_job(&prepared, &node).await;
    }
    let reporter = reporter.with_summary_file_if(writes_results);
    // Whether the state for `--resume` can be deleted. For a finished run, that requires its record
    // to be written.
    let is_final = match &result {
        Ok(result) if result.outcome == Outcome::Finished => {
            let summary = reporter.summary(job.clone(), result, Some(&prepared.setup.spec));
            writes_results && finished::record(&prepared, summary)
        }
        Ok(result) => result.is_final(),
        Err(_) => false,
    };
    stop(node, result.as_ref().ok(), is_final, &mut interrupts).await;
    let result = result.map_err(|error| reporter.failure(Some(job), error))?;
    report(&prepared, &result, reporter, &screen, is_slurm_task)
}

fn report(
    prepared: &PreparedRun<'_>,
    result: &RunResult,
    reporter: Reporter<'_>,
    screen: &Screen,
    is_slurm_task: bool,
) -> anyhow::Result<RunEnd> {
    let (job, setup) = (prepared.job(), &prepared.setup);
    // Another task of the Slurm step prints the job's result.
    if is_slurm_task && screen.is_silent() && !result.is_node_only {
        return Ok(reporter
            .silent_result(job.clone(), result, &setup.spec)?
            .into());
    }
    let code = reporter.result(job.clone(), result, Some(&setup.spec), &setup.folder)?;
    let mut end = RunEnd::from(code);
    // The node that has shown the job's progress also runs the rest of its script.
    if result.outcome == Outcome::Finished && !screen.is_silent() && has_rest_of_script(&setup.spec)
    {
        end.rest_of_script = Some(RestOfScript {
            job: job.clone(),
            may_start: result
                .interrupt
                .is_none_or(|cause| cause == Interrupt::Planned),
        });
    }
    Ok(end)
}

/// Calls [`start`]. Under `--resume-or-start`, if the local run to resume never began to train,
/// reserves a new job and starts that instead.
async fn start_or_start_over(
    prepared: &mut PreparedRun<'_>,
    launch: LaunchConfig,
    admission: Box<Admission>,
    screen: &Screen,
) -> anyhow::Result<AllocationNode> {
    match start(prepared, launch.clone(), admission, screen).await {
        Err(error) if error.is::<NeverStartedError>() && prepared.options.resume_or_start => {}
        started => return started,
    }
    screen.print_line(&format!(
        "job {} stopped before training began; starting over",
        prepared.job()
    ));
    (prepared.reservation, prepared.is_resume) = (prepared.setup.reserve_job_after(0)?, false);
    let (listen, number) = (prepared.options.listen, prepared.reservation.number());
    let admission = Admission::local(&launch, listen, number, prepared.workers)?;
    start(prepared, launch, admission, screen).await
}

/// Starts this node's processes. A local run also submits its job.
async fn start(
    prepared: &PreparedRun<'_>,
    launch: LaunchConfig,
    admission: Box<Admission>,
    screen: &Screen,
) -> anyhow::Result<AllocationNode> {
    let (setup, job) = (&prepared.setup, prepared.job());
    let paths = NodePaths {
        work_dir: &setup.work_dir,
        specs_from: &setup.spec_dir,
        network_file: setup.network.as_ref().map(|network| &*network.path),
        input_dir: spec_file::download_store(&setup.spec),
        python: setup.python.as_deref(),
        environment: setup.spec.environment_name(),
        checkpoint_minutes: setup.spec.checkpoints.every_minutes,
        pause_epoch: setup.pause.map(|pause| pause.epoch),
        logs: setup.work_dir.join(job.as_str()).join(LOGS_FOLDER),
        replicas: replica_folders(&setup.work_dir, job),
    };
    if !admission.is_local() {
        return AllocationNode::start(launch, admission, paths).await;
    }
    let submit = async |jobs: &JobsClient| submission::submit_local(prepared, jobs, screen).await;
    let started = AllocationNode::start_with(launch, admission, paths, submit).await;
    // After an error, delete the coordinator's log, unless a later `--resume` could still use it.
    if let Err(error) = &started
        && (!prepared.is_resume || error.is::<NeverStartedError>())
    {
        replica_folders(&setup.work_dir, job).remove();
    }
    started
}

/// Describes the cluster, waits until the job is submitted (or submits it, on the founder of a
/// multi-node run), and follows the job to its result.
async fn follow(
    prepared: &PreparedRun<'_>,
    node: &mut AllocationNode,
    interrupts: &mut Interrupts,
    screen: &mut Screen,
) -> anyhow::Result<RunResult> {
    let job = prepared.job();
    if node.has_coordinator() && !node.is_local() {
        origin::write(&prepared.setup, &node.launch, job)?;
    }
    for line in description::cluster(prepared, node) {
        screen.print_line(&line);
    }
    if node.is_founder() && prepared.options.open {
        open_in_browser(&format!("{}/", node.founder_address()));
    }
    if node.is_local() {
        submission::wait_for_slots(job, node).await;
    } else {
        let submitted = async {
            match node.is_founder() {
                true => submission::submit_as_founder(prepared, node, screen).await,
                false => submission::wait_for_founder(job, node).await,
            }
        };
        tokio::select! {
            submitted = submitted => submitted?,
            interrupt = interrupts.next_signal() => return Ok(RunResult::before_start(interrupt)),
        }
    }
    if node.is_founder() {
        node.published = Some(publish(prepared, node)?);
    }
    let jobs = node.jobs();
    let warnings = ScriptWarnings::for_job(&jobs, job, &prepared.setup.spec, screen);
    screen.set_resumed(prepared.is_resume);
    let host = WorkerHost::Node(node);
    let follower = JobFollower::watch(jobs, job.clone(), host, interrupts, screen).await?;
    let follower = follower.with_pause(prepared.setup.pause);
    let mut result = follow_with_warnings(follower, warnings).await;
    // `true` says that the job belongs to `convoy run`, not to a standing cluster.
    result.add_script_hints(&prepared.setup.spec, true);
    if prepared.setup.spec.checkpoints.bucket.is_some() {
        let jobs = node.jobs();
        let host = WorkerHost::Node(node);
        uploads::wait((&jobs, job), host, interrupts, screen, &mut result).await;
    }
    // The job may have failed because the printing node was lost, before another took over.
    if result.outcome == Outcome::Failed
        && screen.is_silent()
        && node.is_first_surviving_coordinator().await
    {
        screen.set_silent(false);
    }
    Ok(result)
}

/// Lets other commands reach the job, and then writes `--id-file`.
fn publish(prepared: &PreparedRun<'_>, node: &AllocationNode) -> anyhow::Result<PublishedRun> {
    let (job, setup) = (prepared.job(), &prepared.setup);
    archive::save_spec_folder(&setup.work_dir, job, &setup.spec_dir)?;
    let (endpoints, key_file) = (node.caller.endpoints(), node.launch.key_file.clone());
    let published = PublishedRun::new(endpoints, key_file, &setup.work_dir, job)?;
    if let Some(path) = &prepared.options.id_file {
        convoy_files::replace(path, |file| writeln!(file, "{job}"))?;
    }
    Ok(published)
}

/// Whether the run is over everywhere, rather than continuing on other nodes.
fn ends_on_all_nodes(node: &AllocationNode, result: Option<&RunResult>) -> bool {
    result.is_some_and(|result| node.is_local() || !result.is_node_only)
}

/// Saves the job for `convoy runs`, or warns that it can't.
async fn archive_job(prepared: &PreparedRun<'_>, node: &AllocationNode) {
    let (job, setup) = (prepared.job(), &prepared.setup);
    if let Err(error) = archive::save(&node.jobs(), job, &setup.work_dir, &setup.spec_dir).await {
        let warning = diagnose(&error).context(format!("`convoy runs` won't show {job}"));
        emit(&warning.with_severity(Severity::Warning));
    }
}

/// Stops this node's processes. With `is_final`, also removes what `--resume` would need.
async fn stop(
    mut node: AllocationNode,
    result: Option<&RunResult>,
    is_final: bool,
    interrupts: &mut Interrupts,
) {
    if let Some(published) = node.published.take() {
        published.close().await;
    }
    let is_local = node.is_local();
    let others_stop_too = ends_on_all_nodes(&node, result) && !is_local;
    tokio::select! {
        _ = node.agent.stop() => {}
        // If this SIGKILL fails, the one after the grace period would fail too.
        _ = interrupts.next_while_saving() => drop(node.agent.kill().await),
    }
    // Only in a local run are all the job's processes on this machine.
    if is_local && let Some(result) = result {
        wait_for_workers_to_exit(&result.view).await;
    }
    node.stop(others_stop_too, is_final).await;
}
