//! Follows a job, causes faults when they are due, and looks after what was killed.

mod causing;

use std::time::Duration;

use anyhow::Context;
use convoy_cli::display::Screen;
use convoy_cli::failure;
use convoy_cli::summary::completed_epochs;
use convoy_client::{Caller, ChaosClient, CoordinatorsClient, JobsClient};
use convoy_common::ids::{JobId, NodeId};
use convoy_common::scenario::{Action, Scenario};
use convoy_output::eprint_line;
use convoy_proto::v1;
use convoy_proto::v1::coordinator_fault::Fault as CoordinatorFault;
use convoy_proto::v1::node_fault::Fault as NodeFault;
use convoy_status::JobState;
use futures::future::{join, join_all};
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::course::{Course, Waiting};
use super::disk_replacement::DiskReplacement;
use super::drains::Drains;
use super::job::check_reachable;
use super::own_cluster::{OwnCluster, tending};
use super::record::{BEGINS_WITHIN_S, Record};
use super::schedule::Progress;
use super::step_times::StepTimes;
use super::urgent::UrgentJobs;
use super::watcher::Watcher;
use crate::timeline::Completion;
use crate::workplace::{eventually, now};

/// Between two looks at what is due.
const LOOK: Duration = Duration::from_millis(50);
/// Before a fault that could not be caused is tried again.
const TRY_AGAIN_AFTER: Duration = Duration::from_millis(250);
/// For an agent to start and to be known.
const NODES_LIMIT: Duration = Duration::from_secs(30);

/// A cluster, and what is to be undone in it.
pub(super) struct Conductor {
    pub(super) jobs: JobsClient,
    chaos: ChaosClient,
    coordinators: CoordinatorsClient,
    pub(super) caller: Caller,
    pub(super) own: Option<OwnCluster>,
    drains: Drains,
    urgent: UrgentJobs,
    replacement: Option<DiskReplacement>,
}

impl Conductor {
    pub(super) fn new(caller: Caller, own: Option<OwnCluster>) -> Self {
        Self {
            jobs: JobsClient::new(caller.with_new_client_id()),
            chaos: ChaosClient::new(caller.with_new_client_id()),
            coordinators: CoordinatorsClient::new(caller.with_new_client_id()),
            caller,
            own,
            drains: Drains::default(),
            urgent: UrgentJobs::default(),
            replacement: None,
        }
    }

    /// Waits for the nodes of a cluster of its own, which have just been started.
    pub(super) async fn wait_for_nodes(&self, scenario: &Scenario) -> anyhow::Result<()> {
        let (Some(_), Some(size)) = (&self.own, scenario.cluster) else {
            return Ok(());
        };
        eventually("the cluster's nodes", NODES_LIMIT, async || {
            let nodes = self.jobs.list_nodes().await?;
            let ready = nodes.iter().filter(|node| node.takes_uploads);
            Ok((ready.count() >= size.nodes as usize).then_some(()))
        })
        .await
    }

    /// Ends whatever lasts anywhere in the cluster, which also shows whether everyone there obeys.
    ///
    /// # Errors
    /// With the first who does not, or can't be reached.
    pub(super) async fn mend(&self) -> anyhow::Result<()> {
        let (status, nodes) = (
            self.coordinators.status().await?,
            self.jobs.list_nodes().await?,
        );
        let coordinators = status.members.into_iter().map(async |member| {
            let id = member.id;
            let address = member.address.parse();
            let address = address.with_context(|| format!("where is coordinator {id}?"))?;
            let mend = CoordinatorFault::Mend(v1::Mend {});
            let mended = self.chaos.inject_coordinator_fault(&address, mend).await;
            mended.with_context(|| format!("coordinator {id} takes no part in chaos"))
        });
        let alive = nodes.into_iter().filter(|node| node.lost.is_none());
        let nodes = alive.map(async |node| {
            let id = NodeId::try_from(node.node_id)?;
            let mended = self
                .chaos
                .inject_node_fault(&id, NodeFault::Mend(v1::Mend {}))
                .await;
            mended.with_context(|| format!("node {id} takes no part in chaos"))
        });
        let (coordinators, nodes) = join(join_all(coordinators), join_all(nodes)).await;
        let mut all = coordinators.into_iter().chain(nodes);
        all.try_for_each(|mended| mended.map(drop))
    }

    /// As after a scenario: who can't be reached any more is left to the ends that its faults have.
    pub(super) async fn calm(&mut self) {
        self.drains.end_all(&self.jobs).await;
        self.urgent.end(&self.jobs).await;
        let healed = self.own.as_mut().map_or(Ok(()), |own| own.heal(None));
        if let Err(error) = healed.and(self.mend().await) {
            let reason = failure::error_line(&error);
            eprint_line(format_args!(
                "what could not be mended ends by itself: {reason}"
            ));
        }
    }

    /// Causes the faults `at_start` that need no job.
    pub(super) async fn before_job(
        &mut self,
        course: &mut Course,
        screen: &Screen,
    ) -> anyhow::Result<()> {
        let Course {
            waiting, record, ..
        } = course;
        self.cause_due(waiting, Progress::default(), None, record, screen)
            .await
    }

    /// Follows a job to its end, and causes these faults meanwhile.
    pub(super) async fn follow(
        &mut self,
        job: &JobId,
        course: Course,
        screen: &mut Screen,
    ) -> anyhow::Result<(v1::JobView, Record)> {
        let mut steps = StepTimes::of(self.own.as_ref(), job);
        let Course {
            mut waiting,
            mut record,
            mut standstill,
            is_short,
        } = course;
        record.late_s = steps.late_s();
        let mut watch = self.jobs.watch(job).await?;
        let mut watcher = Watcher::start(&self.caller);
        let mut ticks = interval(LOOK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut view = v1::JobView::default();
        while !JobState::from(view.state()).has_ended() {
            tokio::select! {
                seen = watch.next() => {
                    view = seen?.context("the coordinators no longer answer")?;
                    screen.show(&view);
                    record.spans.saw_job(now(), &view);
                    steps.saw(&view);
                    if let Some(progress) = view.progress.as_ref().filter(|_| !is_short) {
                        for Waiting { planned, .. } in &waiting {
                            check_reachable(&planned.fault, progress.epochs, Some(progress.steps))?;
                        }
                    }
                }
                Some(seen) = watcher.next() => {
                    record.spans.saw_cluster(seen.at, &seen.nodes, &seen.coordinators);
                }
                _ = ticks.tick() => {
                    if let Some(own) = &mut self.own {
                        own.tend()?;
                        steps.cover(own, job);
                    }
                    tending(&mut self.own, self.drains.end_due(&self.jobs)).await?;
                    tending(&mut self.own, self.urgent.tend(&self.jobs)).await?;
                    let completions = steps.look()?;
                    standstill.check(completions.len(), Instant::now(), &view)?;
                    let progress = progress(completions, &view);
                    self.cause_due(&mut waiting, progress, Some(job), &mut record, screen).await?;
                    self.advance_replacement(&mut record).await?;
                }
            }
        }
        while self.replacement.is_some() {
            ticks.tick().await;
            self.advance_replacement(&mut record).await?;
        }
        record.completions = steps.look()?.to_vec();
        record.urgent_starts_s = std::mem::take(&mut self.urgent.starts_s);
        record.spans.end(now());
        record
            .missed
            .extend(waiting.into_iter().map(Waiting::missed));
        Ok((view, record))
    }

    async fn advance_replacement(&mut self, record: &mut Record) -> anyhow::Result<()> {
        if let Some(replacement) = self.replacement.take() {
            self.replacement = replacement.advance(&self.jobs, &mut self.own).await?;
            // A stall at any point of the replacement counts as its recovery time.
            let mut faults = record.caused.iter_mut();
            if let Some(fault) = faults.rfind(|fault| fault.action == Action::ReplaceDisk) {
                fault.there = now();
            }
        }
        Ok(())
    }

    async fn cause_due(
        &mut self,
        waiting: &mut Vec<Waiting>,
        progress: Progress,
        job: Option<&JobId>,
        record: &mut Record,
        screen: &Screen,
    ) -> anyhow::Result<()> {
        let mut place = 0;
        while let Some((before, [next, ..])) = waiting.split_at_mut_checked(place) {
            let is_queued = next.is_at_start() && before.iter().any(Waiting::is_at_start);
            if is_queued || !next.planned.is_due(progress) || Instant::now() < next.next_try {
                place += 1;
                continue;
            }
            match self.cause(&next.planned, job).await? {
                Ok(tried) => {
                    let planned = waiting.remove(place).planned;
                    if planned.fault.at_start && planned.fault.action == Action::Kill {
                        // An agent answers before it dies.
                        let dead = Instant::now() + Duration::from_secs_f64(BEGINS_WITHIN_S);
                        let queued = waiting.iter_mut().filter(|other| other.is_at_start());
                        queued.for_each(|other| other.next_try = dead);
                    }
                    if let Some(caused) = tried.caused {
                        let seconds = progress.seconds.unwrap_or(0.0);
                        screen.print_line(&format!("{seconds:.1} s: {}", caused.done.join("; ")));
                        record.caused.push(caused);
                    }
                    let failed = tried.failed.into_iter();
                    record
                        .missed
                        .extend(failed.map(|reason| planned.missed(reason)));
                }
                // Chance does not wait: its faults would pile up.
                Err(reason) if next.planned.is_random => {
                    record
                        .missed
                        .push(waiting.remove(place).planned.missed(reason));
                }
                Err(reason) => {
                    next.reason = reason;
                    next.next_try = Instant::now() + TRY_AGAIN_AFTER;
                    place += 1;
                }
            }
        }
        Ok(())
    }
}

fn progress(completions: &[Completion], view: &v1::JobView) -> Progress {
    let first = completions
        .iter()
        .map(|step| step.at)
        .min_by(|a, b| a.cmp(b));
    let steps = completions
        .iter()
        .map(|step| step.step + 1)
        .max()
        .unwrap_or(0);
    let epochs = view.progress.as_ref();
    Progress {
        seconds: first.map(|first| now().seconds_after(first)),
        steps,
        epochs: epochs.map_or(0, |progress| completed_epochs(steps, progress)),
    }
}
