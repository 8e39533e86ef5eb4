//! The main loop of `convoy chaos`: follows a job, injects faults when they are due, and restarts
//! killed processes of a local cluster.

mod defence_checks;
mod injection;

use std::time::Duration;

use anyhow::Context;
use convoy_cli::display::Screen;
use convoy_cli::failure;
use convoy_cli::summary::completed_epochs;
use convoy_client::{Caller, ChaosClient, CoordinatorsClient, JobsClient};
use convoy_common::ids::{JobId, NodeId};
use convoy_output::eprint_line;
use convoy_proto::v1;
use convoy_proto::v1::coordinator_fault::Fault as CoordinatorFault;
use convoy_proto::v1::node_fault::Fault as NodeFault;
use convoy_status::JobState;
use convoy_toml_files::scenario::{Action, Scenario};
use futures::future::{join, join_all};
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::defences::Expectation;
use super::disk_replacement::DiskReplacement;
use super::drains::Drains;
use super::fault_queue::{FaultQueue, PendingFault};
use super::local_cluster::{LocalCluster, while_supervising};
use super::record::{ChaosRecord, MAX_FAULT_DELAY_S};
use super::scenario::check_reachable;
use super::schedule::Progress;
use super::step_times::StepTimes;
use super::urgent::UrgentJobs;
use super::watcher::watch_cluster;
use crate::polling::eventually;
use crate::timeline::{StepCompletion, UnixMicros, step_count};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The delay before retrying a fault that could not be injected.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// How long agents may take to start and register.
const NODE_START_TIMEOUT: Duration = Duration::from_secs(30);

/// Clients for the cluster under test, and the changes that must be undone in it.
pub(super) struct ChaosDriver {
    pub(super) jobs: JobsClient,
    chaos: ChaosClient,
    coordinators: CoordinatorsClient,
    pub(super) caller: Caller,
    pub(super) local: Option<LocalCluster>,
    drains: Drains,
    urgent: UrgentJobs,
    replacement: Option<DiskReplacement>,
    /// What the scheduled faults call for, in the order of their injection.
    expectations: Vec<Expectation>,
}

impl ChaosDriver {
    pub(super) fn new(caller: Caller, local: Option<LocalCluster>) -> Self {
        Self {
            jobs: JobsClient::new(caller.with_new_client_id()),
            chaos: ChaosClient::new(caller.with_new_client_id()),
            coordinators: CoordinatorsClient::new(caller.with_new_client_id()),
            caller,
            local,
            drains: Drains::default(),
            urgent: UrgentJobs::default(),
            replacement: None,
            expectations: Vec::new(),
        }
    }

    /// Waits until the nodes of a newly started local cluster are ready.
    pub(super) async fn wait_for_nodes(&self, scenario: &Scenario) -> anyhow::Result<()> {
        let (Some(_), Some(size)) = (&self.local, scenario.cluster) else {
            return Ok(());
        };
        eventually("the cluster's nodes", NODE_START_TIMEOUT, async || {
            let nodes = self.jobs.list_nodes().await?;
            let ready = nodes.iter().filter(|node| node.takes_uploads);
            Ok((ready.count() >= size.nodes as usize).then_some(()))
        })
        .await
    }

    /// Clears the faults on all coordinators and live nodes, which also verifies that they allow
    /// chaos.
    ///
    /// # Errors
    /// If one of them rejects the request or is unreachable.
    pub(super) async fn clear_faults(&self) -> anyhow::Result<()> {
        let (status, nodes) = (
            self.coordinators.status().await?,
            self.jobs.list_nodes().await?,
        );
        let coordinators = status.members.into_iter().map(async |member| {
            let id = member.id;
            let address = member.address.parse();
            let address =
                address.with_context(|| format!("the address of coordinator {id} is invalid"))?;
            let clear = CoordinatorFault::Mend(v1::Mend {});
            let result = self.chaos.inject_coordinator_fault(&address, clear).await;
            result.with_context(|| format!("cannot inject faults on coordinator {id}"))
        });
        let alive = nodes.into_iter().filter(|node| node.lost.is_none());
        let nodes = alive.map(async |node| {
            let id = NodeId::try_from(node.node_id)?;
            let result = self
                .chaos
                .inject_node_fault(&id, NodeFault::Mend(v1::Mend {}))
                .await;
            result.with_context(|| format!("cannot inject faults on node {id}"))
        });
        let (coordinators, nodes) = join(join_all(coordinators), join_all(nodes)).await;
        let mut results = coordinators.into_iter().chain(nodes);
        results.try_for_each(|result| result.map(drop))
    }

    /// Undoes drains, urgent jobs and faults. Faults on unreachable processes expire by themselves.
    pub(super) async fn clean_up(&mut self) {
        self.drains.end_all(&self.jobs).await;
        self.urgent.cancel(&self.jobs).await;
        let healed = self.local.as_mut().map_or(Ok(()), |local| local.heal(None));
        if let Err(error) = healed.and(self.clear_faults().await) {
            let reason = failure::error_line(&error);
            eprint_line(format_args!(
                "some faults could not be cleared, and will expire on their own: {reason}"
            ));
        }
    }

    /// Injects the `at_start` faults that need no job.
    pub(super) async fn inject_before_job(
        &mut self,
        fault_queue: &mut FaultQueue,
        screen: &Screen,
    ) -> anyhow::Result<()> {
        let FaultQueue {
            pending, record, ..
        } = fault_queue;
        self.inject_due(pending, Progress::default(), None, record, screen)
            .await
    }

    /// Follows a job until it ends, injecting the queued faults.
    pub(super) async fn follow(
        &mut self,
        job: &JobId,
        fault_queue: FaultQueue,
        screen: &mut Screen,
    ) -> anyhow::Result<(v1::JobView, ChaosRecord)> {
        let mut steps = StepTimes::new(self.local.as_ref(), job);
        let FaultQueue {
            mut pending,
            mut record,
            mut stall_detector,
            is_short,
        } = fault_queue;
        record.max_lag_s = steps.max_lag_s();
        let mut watch = self.jobs.watch(job).await?;
        let mut samples = watch_cluster(&self.caller);
        let mut ticks = interval(POLL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut view = v1::JobView::default();
        while !JobState::from(view.state()).has_ended() {
            tokio::select! {
                update = watch.next() => {
                    view = update?.context("lost the connection to the coordinators")?;
                    screen.show(&view);
                    record.spans.observe_job(UnixMicros::now(), &view);
                    steps.observe(&view);
                    // Fail early if a fault is scheduled after the job's end. `--short` drops such
                    // faults instead.
                    if !is_short && let Some(progress) = &view.progress {
                        for PendingFault { scheduled, .. } in &pending {
                            check_reachable(&scheduled.fault, progress.epochs, Some(progress.steps))?;
                        }
                    }
                }
                Some(update) = samples.recv() => {
                    record.spans.observe_cluster(update.at, &update.nodes, &update.coordinators);
                }
                _ = ticks.tick() => {
                    if let Some(local) = &mut self.local {
                        local.supervise()?;
                        steps.add_new_nodes(local, job);
                    }
                    while_supervising(&mut self.local, self.drains.end_due(&self.jobs)).await?;
                    while_supervising(&mut self.local, self.urgent.poll(&self.jobs)).await?;
                    let completions = steps.poll()?;
                    stall_detector.check(completions.len(), Instant::now(), &view)?;
                    let progress = progress(completions, &view);
                    self.inject_due(&mut pending, progress, Some(job), &mut record, screen).await?;
                    self.advance_replacement(&mut record).await?;
                }
            }
        }
        while self.replacement.is_some() {
            ticks.tick().await;
            self.advance_replacement(&mut record).await?;
        }
        record.completions = steps.poll()?.to_vec();
        record.urgent_starts_s = std::mem::take(&mut self.urgent.starts_s);
        record.spans.close_all(UnixMicros::now());
        record
            .missed
            .extend(pending.into_iter().map(PendingFault::into_missed));
        Ok((view, record))
    }

    async fn advance_replacement(&mut self, record: &mut ChaosRecord) -> anyhow::Result<()> {
        if let Some(replacement) = self.replacement.take() {
            self.replacement = replacement.advance(&self.jobs, &mut self.local).await?;
            // Keep moving the confirmation time forward, so that a stall at any point of the
            // replacement counts as its recovery time.
            let mut faults = record.injected.iter_mut();
            if let Some(fault) = faults.rfind(|fault| fault.action == Action::ReplaceDisk) {
                fault.confirmed_at = UnixMicros::now();
            }
        }
        Ok(())
    }

    /// Injects the pending faults that are due, and records them. If one can't be injected now, a
    /// scripted fault is retried later and a random one is recorded as missed.
    async fn inject_due(
        &mut self,
        pending: &mut Vec<PendingFault>,
        progress: Progress,
        job: Option<&JobId>,
        record: &mut ChaosRecord,
        screen: &Screen,
    ) -> anyhow::Result<()> {
        // Faults with `at_start` are injected in their order, so each waits for those before it.
        let mut index = 0;
        // `next` is the fault at `index`, and `before` are the pending ones ahead of it. `index`
        // advances only if `next` stays in the list.
        while let Some((before, [next, ..])) = pending.split_at_mut_checked(index) {
            let awaits_earlier = next.is_at_start() && before.iter().any(PendingFault::is_at_start);
            if awaits_earlier || !next.scheduled.is_due(progress) || Instant::now() < next.next_try
            {
                index += 1;
                continue;
            }
            match self.inject(&next.scheduled, job).await? {
                Ok(injection) => {
                    let scheduled_fault = pending.remove(index).scheduled;
                    if scheduled_fault.fault.at_start
                        && scheduled_fault.fault.action == Action::Kill
                    {
                        // An agent confirms a kill before it dies, so delay the next `at_start`
                        // fault until it is dead.
                        let dead_by = Instant::now() + Duration::from_secs_f64(MAX_FAULT_DELAY_S);
                        let queued = pending.iter_mut().filter(|other| other.is_at_start());
                        queued.for_each(|other| other.next_try = dead_by);
                    }
                    if let Some(injected) = injection.injected {
                        let seconds = progress.seconds.unwrap_or(0.0);
                        screen.print_line(&format!("{seconds:.1} s: {}", injected.done.join("; ")));
                        record.injected.push(injected);
                    }
                    // A fault with several targets can be both injected and missed.
                    let failed = injection.error.into_iter();
                    record
                        .missed
                        .extend(failed.map(|reason| scheduled_fault.to_missed(reason)));
                }
                // Random faults are not retried, or they would pile up.
                Err(reason) if next.scheduled.is_random => {
                    record
                        .missed
                        .push(pending.remove(index).scheduled.to_missed(reason));
                }
                Err(reason) => {
                    next.reason = reason;
                    next.next_try = Instant::now() + RETRY_DELAY;
                    index += 1;
                }
            }
        }
        Ok(())
    }
}

fn progress(completions: &[StepCompletion], view: &v1::JobView) -> Progress {
    let first = completions.iter().map(|step| step.at).min();
    let steps = step_count(completions);
    let reported = view.progress.as_ref();
    Progress {
        seconds: first.map(|first| UnixMicros::now().seconds_after(first)),
        steps,
        epochs: reported.map_or(0, |progress| completed_epochs(steps, progress)),
    }
}
