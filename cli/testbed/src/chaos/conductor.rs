//! Follows a job, causes faults when they are due, and looks after what was killed.

use std::time::Duration;

use anyhow::Context;
use convoy_cli::display::Screen;
use convoy_cli::failure;
use convoy_cli::summary::completed_epochs;
use convoy_client::{Caller, ChaosClient, ClientError, CoordinatorsClient, JobsClient};
use convoy_common::ids::{JobId, NodeId};
use convoy_common::scenario::{Action, Scenario};
use convoy_output::notice;
use convoy_proto::v1;
use convoy_proto::v1::coordinator_fault::Fault as CoordinatorFault;
use convoy_proto::v1::node_fault::Fault as NodeFault;
use convoy_status::JobState;
use futures::future::{join, join_all};
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use super::answers::{Answer, ask};
use super::course::{Course, Waiting};
use super::drains::Drains;
use super::job::check_reachable;
use super::orders::{Hit, Known, Order, Subject, orders};
use super::own_cluster::{OwnCluster, tending};
use super::record::{BEGINS_WITHIN_S, Caused, Record};
use super::schedule::{Planned, Progress};
use super::step_times::StepTimes;
use super::watcher::Watcher;
use crate::timeline::Completion;
use crate::workplace::{eventually, now};

/// Between two looks at what is due.
const LOOK: Duration = Duration::from_millis(50);
/// Before a fault that could not be caused is tried again.
const TRY_AGAIN_AFTER: Duration = Duration::from_millis(250);
/// For an agent to start and to be known.
const NODES_LIMIT: Duration = Duration::from_secs(30);
/// For the coordinators to tell how the cluster is. Without a leader the fault waits, and the job is followed meanwhile.
const KNOWN_LIMIT: Duration = Duration::from_secs(2);

/// A cluster, and what is to be undone in it.
pub(super) struct Conductor {
    pub(super) jobs: JobsClient,
    chaos: ChaosClient,
    coordinators: CoordinatorsClient,
    pub(super) caller: Caller,
    pub(super) own: Option<OwnCluster>,
    drains: Drains,
}

/// What came of a fault that does not wait any more.
struct Tried {
    caused: Option<Caused>,
    /// Why it did not happen to everyone who was meant, as far as is known.
    failed: Option<String>,
}

impl Conductor {
    pub(super) fn new(caller: Caller, own: Option<OwnCluster>) -> Self {
        Self {
            jobs: JobsClient::of(caller.another()),
            chaos: ChaosClient::of(caller.another()),
            coordinators: CoordinatorsClient::of(caller.another()),
            caller,
            own,
            drains: Drains::default(),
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
            let mended = self.chaos.disturb_coordinator(&address, mend).await;
            mended.with_context(|| format!("coordinator {id} takes no part in chaos"))
        });
        let alive = nodes.into_iter().filter(|node| node.lost.is_none());
        let nodes = alive.map(async |node| {
            let id = NodeId::try_from(node.node_id)?;
            let mended = self
                .chaos
                .disturb_node(&id, NodeFault::Mend(v1::Mend {}))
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
        let healed = self.own.as_mut().map_or(Ok(()), |own| own.heal(None));
        if let Err(error) = healed.and(self.mend().await) {
            let reason = failure::sentence(&error);
            notice(format_args!(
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
        while !JobState::from(view.state()).is_over() {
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
                    let completions = steps.look()?;
                    standstill.check(completions.len(), Instant::now(), &view)?;
                    let progress = progress(completions, &view);
                    self.cause_due(&mut waiting, progress, Some(job), &mut record, screen).await?;
                }
            }
        }
        record.completions = steps.look()?.to_vec();
        record.spans.end(now());
        record
            .missed
            .extend(waiting.into_iter().map(Waiting::missed));
        Ok((view, record))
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
                        screen.say(&format!("{seconds:.1} s: {}", caused.done.join("; ")));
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

    /// Causes a fault now, or says what it has to wait for.
    async fn cause(
        &mut self,
        planned: &Planned,
        job: Option<&JobId>,
    ) -> anyhow::Result<Result<Tried, String>> {
        let known = self.known(job).await?;
        let hits = known.and_then(|known| orders(&planned.fault, planned.draw, &known));
        let hits = match hits {
            Ok(hits) => hits,
            Err(reason) => return Ok(Err(reason)),
        };
        let at = now();
        let (mut subjects, mut done) = (Vec::new(), Vec::new());
        for hit in &hits {
            if let Some((subject, what)) = self.prepare(hit, planned.fault.lasts_ms())? {
                subjects.push(subject);
                done.push(what);
            }
        }
        let asked = hits
            .iter()
            .map(|hit| ask(&self.jobs, &self.chaos, &hit.order));
        let answers = tending(&mut self.own, join_all(asked)).await?;
        let (mut refused, mut lost) = (Vec::new(), Vec::new());
        for (hit, answer) in hits.into_iter().zip(answers) {
            match answer {
                Some(Answer::Done(what)) => {
                    if let Order::EndDrain(node) = &hit.order {
                        self.drains.forget(node);
                    }
                    subjects.extend(hit.subject);
                    done.push(what);
                }
                Some(Answer::Refused(reason)) => {
                    self.take_back(&hit);
                    refused.push(reason);
                }
                Some(Answer::Lost(reason)) => lost.push(reason),
                None => {}
            }
        }
        if done.is_empty() && lost.is_empty() {
            return Ok(Err(refused.join("; ")));
        }
        let failed = [refused, lost].concat();
        Ok(Ok(Tried {
            caused: (!done.is_empty()).then(|| Caused {
                at,
                there: now(),
                action: planned.fault.action,
                subjects,
                done,
            }),
            failed: (!failed.is_empty()).then(|| failed.join("; ")),
        }))
    }

    /// The cluster as it is now, or why nobody tells.
    async fn known(&mut self, job: Option<&JobId>) -> anyhow::Result<Result<Known, String>> {
        let is_own = self.own.is_some();
        let linked = self
            .own
            .as_ref()
            .map(OwnCluster::linked)
            .unwrap_or_default();
        let asked = async {
            Ok::<_, ClientError>(Known {
                job: match job {
                    Some(job) => self.jobs.describe(job).await?,
                    None => v1::JobView::default(),
                },
                nodes: self.jobs.list_nodes().await?,
                coordinators: self.coordinators.status().await?,
                drained: self.drains.nodes(),
                is_own,
                linked,
            })
        };
        let known = tending(&mut self.own, timeout(KNOWN_LIMIT, asked)).await?;
        Ok(match known {
            Ok(known) => known.map_err(|error| error.to_string()),
            Err(_) => Err(format!(
                "no coordinator described the cluster within {KNOWN_LIMIT:?}"
            )),
        })
    }

    /// Notes what is to be undone later and whose end is no crash, before anybody is asked; starts what only this process can start.
    fn prepare(&mut self, hit: &Hit, lasts_ms: u64) -> anyhow::Result<Option<(Subject, String)>> {
        match &hit.order {
            Order::StartNode => {
                let own = self.own.as_mut();
                let own = own.context("there is no cluster to add a node to")?;
                let name = own.add_node()?;
                let what = format!("{name} was started");
                return Ok(Some((Subject::Node(name), what)));
            }
            Order::CutLink(node) => {
                let time = Duration::from_millis(lasts_ms);
                let own = self.own.as_mut();
                own.context("there is no link to cut")?.cut(node, time)?;
                let what = format!("cut {node} off from everyone for {time:?}");
                return Ok(Some((Subject::Node(node.to_string()), what)));
            }
            Order::Node(node, NodeFault::Mend(_)) => {
                if let Some(own) = &mut self.own {
                    own.heal(Some(node))?;
                }
            }
            Order::Drain(node) => self.drains.begin(node, lasts_ms),
            Order::Node(..) | Order::Coordinator(..) | Order::EndDrain(_) => {}
        }
        if let (Some(own), Some(subject)) = (&mut self.own, hit.killed()) {
            own.expect_end(subject);
        }
        Ok(None)
    }

    /// What was prepared will not happen.
    fn take_back(&mut self, hit: &Hit) {
        if let Order::Drain(node) = &hit.order {
            self.drains.forget(node);
        }
        if let (Some(own), Some(subject)) = (&mut self.own, hit.killed()) {
            own.expect_no_end(subject);
        }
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
