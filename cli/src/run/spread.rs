//! `convoy run` as one node of an allocation ([`crate::allocation`]). The founder submits or resumes
//! the job, and every member follows it.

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

use super::conduct::{SHUTDOWN_LIMIT, archive, check_same_spec, leaves_word, stop};
use super::ending::Ending;
use super::follow::Run;
use super::job_number::{self, Claim, coordinator_data};
use super::origin::{self, Origin};
use super::preflight::{self, Checked};
use super::{WorkersAt, closing, same_data};
use crate::allocation::{self, Launch, Member, Met, Proposal, Replicas, Workplace};
use crate::arguments::RunArguments;
use crate::shards::Workers;

/// For the founder to assemble the cluster and hand the network to its coordinators.
const SUBMIT_TIMEOUT: Duration = Duration::from_secs(600);
/// For the founder's agent to attach; until then a resumed cluster has it as lost.
const ATTACH_TIME: Duration = Duration::from_secs(15);
const SUBMIT_POLL_PERIOD: Duration = Duration::from_millis(100);
/// The note on the job that says which cluster has last submitted or resumed it.
const LAUNCH_NOTE: &str = "launch";

/// Runs this node's part to its end. `so_far` is the result of the checks before.
pub(super) async fn run(
    arguments: &RunArguments,
    launch: Launch,
    so_far: anyhow::Result<()>,
    started: Instant,
) -> anyhow::Result<ExitCode> {
    let summary = arguments.summary.as_deref();
    let is_secondary = launch.is_secondary_task();
    let (mut checked, met, mut interrupts) = match meet(arguments, &launch, so_far).await {
        Ok(Ok(met)) => met,
        Ok(Err(code)) => return Ok(code),
        Err(error) => {
            closing::refuse(&error, summary.filter(|_| !is_secondary), started.elapsed());
            return Err(error);
        }
    };
    let (shares_output, setup) = (launch.slurm.is_some(), &checked.setup);
    let member = tokio::select! {
        member = Member::start(launch, met, workplace(&checked)) => member,
        interrupt = interrupts.next() => return Ok(interrupt.exit_code().into()),
    };
    let mut member = match member {
        Ok(member) => member,
        Err(error) => return closing::close(&checked, Err(error), summary, started.elapsed()),
    };
    let plain = arguments.plain || !member.is_founder();
    let mut screen = Screen::new(plain, setup.folder.clone(), started);
    screen.set_silent(!member.is_founder());
    let ending = follow(&checked, &mut member, &mut interrupts, &mut screen).await;
    // A job can fail by the loss of the node that prints, before another has taken over.
    if ending
        .as_ref()
        .is_ok_and(|ending| ending.outcome == Outcome::Failed)
        && member.is_first_left().await
    {
        screen.set_silent(false);
    }
    screen.close();
    // Fails only where no thread can be started, and the limits below hold anyway.
    let _ = force_exit_after(SHUTDOWN_LIMIT);
    let keeps_records = member.has_coordinator() || !shares_output;
    let is_final = match &ending {
        Ok(ending) if ending.outcome == Outcome::Finished => {
            keeps_records && leaves_word(&checked, ending, started)
        }
        Ok(ending) => ending.is_final(),
        Err(_) => false,
    };
    let ends_for_all = ending.as_ref().is_ok_and(|ending| !ending.is_local);
    if !ends_for_all {
        checked.claim.keep();
    } else if member.has_coordinator() {
        archive(&member.jobs(), &checked).await;
    }
    stop(&mut member.agent, &mut interrupts).await;
    member.stop(ends_for_all, is_final).await;
    let summary = summary.filter(|_| keeps_records);
    match ending {
        Ok(ending) if shares_output && screen.is_silent() && !ending.is_local => {
            closing::close_silently(&checked, &ending, summary, started.elapsed())
        }
        ending => closing::close(&checked, ending, summary, started.elapsed()),
    }
}

fn workplace(checked: &Checked) -> Workplace<'_> {
    let setup = &checked.setup;
    Workplace {
        work_dir: &setup.work_dir,
        specs_from: &setup.specs_from,
        input_dir: spec_file::download_store(&setup.spec),
        logs: setup
            .work_dir
            .join(checked.job().as_str())
            .join(LOGS_FOLDER),
        replicas: Replicas::new(coordinator_data(&setup.work_dir, checked.job())),
    }
}

/// The inner error is the exit code of a node that has nothing to do or say.
async fn meet(
    arguments: &RunArguments,
    launch: &Launch,
    so_far: anyhow::Result<()>,
) -> anyhow::Result<Result<(Checked, Box<Met>, Interrupts), ExitCode>> {
    let inspected = so_far.and_then(|()| {
        // A node with a folder of its own may get no coordinator, and only warns.
        if !launch.has_endpoint() {
            super::require_locks(arguments)?;
        }
        let setup = preflight::inspect(arguments, None)?;
        let past = origin::past(arguments, launch, &setup)?;
        let data = same_data::digest(&setup, launch.has_endpoint())?;
        Ok((setup, past, data))
    });
    let (setup, proposal) = match inspected {
        Ok((setup, past, data)) => {
            let proposal = Proposal {
                purpose: blake3::hash(setup.spec_json.as_bytes()).to_string(),
                data,
                past,
                problem: None,
                min_slots: setup.spec.worker_bounds().min_workers,
                slots_per_worker: setup.spec.training.gpus_per_worker(),
                env: setup.spec.env.clone(),
                findings: crate::checks::node(&setup.work_dir, launch.gpus),
            };
            (Some(setup), proposal)
        }
        Err(error) => (None, Proposal::for_error(launch, error)?),
    };
    let mut claimed = None;
    let claim = |newest| {
        let setup = setup.as_ref().context("this node can't take part")?;
        if let Some(named) = &arguments.resume {
            return Err(preflight::nothing_to_resume(named.as_ref(), setup));
        }
        Ok(claimed.insert(setup.claim_after(newest)?).number())
    };
    // From here on a signal finds the orderly end.
    let mut interrupts = Interrupts::listen()?;
    let met = match allocation::meet(launch, proposal, &mut interrupts, claim).await? {
        allocation::Outcome::Met(met) => met,
        allocation::Outcome::Left(code) => return Ok(Err(code)),
    };
    let setup = setup.context("this node can't take part")?;
    let claim = claimed.map_or_else(
        || Claim::existing(&setup.spec.name, met.roster.job_number),
        Ok,
    )?;
    let workers = Workers {
        count: worker_range(setup.spec.worker_bounds(), met.roster.slots, 1, 1).max,
        on_gpus: launch.gpus,
    };
    let checked = Checked::new(setup, claim, workers, met.roster.resumes());
    Ok(Ok((checked, met, interrupts)))
}

/// A worker for each slot that the spec has use for, and room for those of nodes that come later.
fn worker_range(bounds: WorkerBounds, slots: u32, nodes: u32, max_nodes: u32) -> WorkerRange {
    let limit = bounds.data_shards.min(bounds.max_workers);
    let expected = slots
        .div_ceil(nodes.max(1))
        .saturating_mul(max_nodes.saturating_sub(nodes));
    let (now, max) = (slots.min(limit), slots.saturating_add(expected).min(limit));
    WorkerRange {
        min: (now < max).then_some(now.max(bounds.min_workers).min(max)),
        max,
    }
}

async fn follow(
    checked: &Checked,
    member: &mut Member,
    interrupts: &mut Interrupts,
    screen: &mut Screen,
) -> anyhow::Result<Ending> {
    let (jobs, job) = (member.jobs(), checked.job());
    if member.has_coordinator() {
        Origin::new(&checked.setup, &member.launch).write(&checked.setup.work_dir, job)?;
    }
    let submitted = async {
        match member.is_founder() {
            true => submit(checked, member, screen).await,
            false => wait_for_submission(checked, member).await,
        }
    };
    tokio::select! {
        submitted = submitted => submitted?,
        interrupt = interrupts.next() => return Ok(Ending::before_start(interrupt)),
    }
    let watch = jobs.watch(job).await?;
    let workers = WorkersAt::Allocation(member);
    let run = Run::new(jobs, job.clone(), watch, workers, interrupts, screen);
    Ok(run.follow().await)
}

async fn submit(checked: &Checked, member: &mut Member, screen: &Screen) -> anyhow::Result<()> {
    let (setup, jobs, job) = (&checked.setup, member.jobs(), checked.job());
    let (roster, bounds) = (member.roster(), setup.spec.worker_bounds());
    let workers = worker_range(bounds, roster.slots, roster.nodes, member.launch.nodes.max);
    for line in preflight::summary(checked)
        .into_iter()
        .chain(describe(checked, member))
    {
        screen.print_line(&line);
    }
    if let Some(first) = member
        .caller
        .endpoints()
        .addresses()
        .first()
        .filter(|_| setup.opens_dashboard)
    {
        crate::commands::open_in_browser(&format!("{first}/"));
    }
    member.assemble().await?;
    if let Some(PinnedNetwork { path, sha256 }) = &setup.network {
        upload_network(&member.caller, path, sha256).await?;
    }
    if member.is_continued {
        check_same_spec(&jobs, checked).await?;
        jobs.change(job, Some(workers), None).await?;
        jobs.resume(job, false).await?;
        screen.print_line("resumed from its newest checkpoint, or from the start if there is none");
    } else {
        if checked.resumes {
            job_number::disown(&setup.spec.checkpoints.folder.join(job.as_str()));
            screen.print_line("the earlier run ended before it began to train: starts over");
        }
        let request = JobRequest {
            min_workers: workers.min,
            ..JobRequest::default()
        };
        jobs.submit_with(setup.spec_json.clone(), workers.max, &request)
            .await?;
    }
    jobs.annotate(job, LAUNCH_NOTE, Some(&member.launch_id()))
        .await?;
    Ok(())
}

/// Until then a resumed job still shows how the launch before this one ended.
async fn wait_for_submission(checked: &Checked, member: &Member) -> anyhow::Result<()> {
    let (jobs, job, began) = (member.jobs(), checked.job(), Instant::now());
    if member.launch.slurm.is_none() {
        eprint_line(format_args!(
            "node {} takes part in job {job}; another node shows its progress",
            member.node()
        ));
    }
    let failed = || format!("job {job} did not start; the first node may say why");
    loop {
        match jobs.describe(job).await {
            Ok(view) if view.annotations.get(LAUNCH_NOTE) == Some(&member.launch_id()) => {
                return Ok(());
            }
            Ok(_) | Err(convoy_client::ClientError::Rejected { .. }) => {}
            Err(error) => return Err(error).with_context(failed),
        }
        let waited = began.elapsed();
        let is_abandoned =
            waited >= ATTACH_TIME && member.has_founder_left().await.with_context(failed)?;
        ensure!(!is_abandoned && waited < SUBMIT_TIMEOUT, failed());
        sleep(SUBMIT_POLL_PERIOD).await;
    }
}

fn describe(checked: &Checked, member: &Member) -> Vec<String> {
    let (setup, roster) = (&checked.setup, member.roster());
    let coordinators = member.caller.endpoints().addresses();
    let unit = if member.launch.slurm.is_some() {
        "task"
    } else {
        "node"
    };
    let slot = if member.launch.gpus { "GPU" } else { "slot" };
    let mut lines = vec![format!(
        "on {} with {} and {}; logs in {}",
        count(roster.nodes.into(), unit),
        count(roster.slots.into(), slot),
        count(coordinators.len() as u64, "coordinator"),
        relative_to(&setup.folder, &member.agent.log().with_file_name("")),
    )];
    if checked.workers < roster.slots {
        let bounds = setup.spec.worker_bounds();
        let key = match bounds.max_workers < bounds.data_shards {
            true => "elastic.max_workers",
            false => "training.data_shards",
        };
        lines.push(format!(
            "warning: only {} of {} are used, as {key} = {}; `convoy new --workers {}` writes a spec for all",
            checked.workers, count(roster.slots.into(), slot), checked.workers, roster.slots
        ));
    }
    let key = member.launch.key_file.as_deref();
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
    fn job_takes_every_slot_that_its_spec_allows_and_grows_into_late_nodes() {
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
