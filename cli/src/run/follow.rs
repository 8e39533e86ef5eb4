//! A running job, followed to its end: its views, signals, and the life of the agent if it is ours.

use std::time::Duration;

use convoy_cli::display::Screen;
use convoy_cli::{Interrupt, Interrupts};
use convoy_client::{JobWatch, JobsClient};
use convoy_common::ids::JobId;
use convoy_common::summary::Outcome;
use convoy_process::ExitDescription;
use convoy_proto::v1;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep_until, timeout};

use super::ending::{Ending, how_it_goes_on, outcome};
use super::workers_at::{Scope, WorkersAt};
use crate::commands::closing_verdict;

/// After this the job is killed as if Ctrl-C had been pressed again. Slurm and Kubernetes kill after 30 s.
const END_LIMIT: Duration = Duration::from_secs(25);

/// Asked only to explain why an agent ended.
const LAST_WORDS_LIMIT: Duration = Duration::from_millis(500);

/// Between two looks of an allocation's member at the other nodes.
const POLL_PERIOD: Duration = Duration::from_secs(1);

/// Everything that can happen while a job runs.
enum Event {
    View(Box<v1::JobView>),
    WatchEnded(String),
    Interrupted(Interrupt),
    EndOverdue,
    Poll,
    AgentExited(ExitDescription),
}

/// The run is about to end before the job does.
#[derive(Clone, Copy)]
struct Stop {
    interrupt: Interrupt,
    /// When it takes too long.
    overdue: Instant,
    /// What that makes of the job: cancelled, or interrupted.
    outcome: Outcome,
    scope: Scope,
}

impl Stop {
    /// Whether all workers have left a job that others may go on with. One that is cancelled says so itself.
    fn is_done(&self, view: &v1::JobView) -> bool {
        let mut workers = view.workers.iter();
        self.outcome == Outcome::Interrupted && workers.all(|worker| worker.state == "exited")
    }
}

/// A submitted job and those who matter to it.
pub(crate) struct Run<'a> {
    jobs: JobsClient,
    job: JobId,
    watch: JobWatch,
    workers: WorkersAt<'a>,
    interrupts: &'a mut Interrupts,
    screen: &'a mut Screen,
    /// Since the first interrupt.
    stop: Option<Stop>,
    /// It stops once this step is evaluated.
    pause_step: Option<u64>,
    view: v1::JobView,
    waiting_since: Option<Instant>,
    polls: Interval,
}

impl<'a> Run<'a> {
    /// A job that `watch` watches.
    pub(crate) fn new(
        jobs: JobsClient,
        job: JobId,
        watch: JobWatch,
        workers: WorkersAt<'a>,
        interrupts: &'a mut Interrupts,
        screen: &'a mut Screen,
    ) -> Self {
        let mut polls = interval(POLL_PERIOD);
        polls.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            waiting_since: None,
            polls,
            jobs,
            job,
            watch,
            workers,
            interrupts,
            screen,
            stop: None,
            pause_step: None,
            view: v1::JobView::default(),
        }
    }

    /// The same of a job that was there before, and was in this state.
    pub(crate) fn from(self, view: v1::JobView) -> Self {
        Self { view, ..self }
    }

    /// The same that stops as if it were interrupted once this step is evaluated.
    pub(crate) fn until(self, pause_step: Option<u64>) -> Self {
        Self { pause_step, ..self }
    }

    /// Shows what happens until the job is over, or until nothing more can come of it.
    pub(crate) async fn follow(mut self) -> Ending {
        loop {
            let is_alone = self.workers.member().is_none();
            if let Some(stop) = self
                .stop
                .filter(|stop| is_alone && stop.is_done(&self.view))
            {
                return self.stopped(stop);
            }
            match self.next_event().await {
                Event::View(view) => {
                    self.screen.show(&view);
                    self.view = *view;
                    if let Some(outcome) = outcome(&self.view) {
                        let reason = self.view.reason.clone();
                        let audit = match outcome {
                            Outcome::Finished => closing_verdict(&self.jobs, &self.job).await,
                            Outcome::Failed | Outcome::Cancelled | Outcome::Interrupted => None,
                        };
                        let ending = self.end(outcome, reason);
                        return Ending { audit, ..ending };
                    }
                    if let Some((outcome, reason)) = self.settled() {
                        return self.end(outcome, reason);
                    }
                    self.pause_if_due().await;
                }
                Event::Poll => {
                    if let (true, Some(stop)) = (self.poll().await, self.stop) {
                        return self.stopped(stop);
                    }
                    if let Some((outcome, reason)) = self.settled() {
                        return self.end(outcome, reason);
                    }
                }
                Event::WatchEnded(reason) => return self.unwatched(reason),
                Event::AgentExited(how) => return self.agent_exited(&how).await,
                Event::Interrupted(interrupt) => {
                    if let Some(stop) = self.stop {
                        return self.kill(stop).await;
                    }
                    self.begin_stop(interrupt).await;
                }
                Event::EndOverdue => {
                    if let Some(stop) = self.stop {
                        return self.kill(stop).await;
                    }
                }
            }
        }
    }

    async fn pause_if_due(&mut self) {
        let evaluated = self.view.evaluations.last().map(|last| last.step);
        if self.stop.is_none() && self.pause_step.is_some() && evaluated >= self.pause_step {
            self.begin_stop(Interrupt::Planned).await;
        }
    }

    /// How it ends without a further event, if it does.
    fn settled(&mut self) -> Option<(Outcome, String)> {
        let state = self.view.state();
        let all_left = self
            .view
            .workers
            .iter()
            .all(|worker| worker.state == "exited");
        // Another member of the allocation has stopped it.
        if self.workers.member().is_some() && state == v1::JobState::Paused && all_left {
            let reason = self
                .stop
                .map_or("stopped by another node, or by `convoy pause`", |stop| {
                    stop.interrupt.reason()
                });
            return Some((
                Outcome::Interrupted,
                format!("{reason}; {}", how_it_goes_on(&self.view)),
            ));
        }
        if !self.workers.waits_for_nodes(&self.view) {
            self.waiting_since = None;
            return None;
        }
        let waited = self
            .waiting_since
            .get_or_insert_with(Instant::now)
            .elapsed();
        let reason = self
            .workers
            .dead_end(&self.view, waited)
            .filter(|_| self.stop.is_none());
        reason.map(|reason| (Outcome::Failed, reason))
    }

    /// What only the list of nodes shows. Returns whether this node has left the job.
    async fn poll(&mut self) -> bool {
        let Some(member) = self.workers.member() else {
            return false;
        };
        let position = self
            .view
            .progress
            .as_ref()
            .and_then(|progress| progress.position);
        member.note_step(position.map_or(0, |position| position.step));
        if self.stop.is_some_and(|stop| stop.scope == Scope::Node) {
            return member.is_drained().await;
        }
        if self.stop.is_none() && self.screen.is_silent() && member.is_first_left().await {
            // A member that has only seen the end sooner has printed it.
            let view = self.jobs.describe(&self.job).await;
            let goes_on = |view| outcome(&view).is_none() && view.state() != v1::JobState::Paused;
            self.screen.set_silent(!view.is_ok_and(goes_on));
            self.screen.print_line(&format!(
                "node {} shows the progress from here on",
                member.node()
            ));
        }
        false
    }

    async fn next_event(&mut self) -> Event {
        let overdue = self.stop.map(|stop| stop.overdue);
        let polls = self.workers.member().is_some();
        tokio::select! {
            // A job that is over explains why its agent ended, so that views come first.
            biased;
            view = self.watch.next() => match view {
                Ok(Some(view)) => Event::View(Box::new(view)),
                Ok(None) => Event::WatchEnded("the coordinator no longer answers".to_owned()),
                Err(error) => Event::WatchEnded(error.to_string()),
            },
            interrupt = self.interrupts.next() => Event::Interrupted(interrupt),
            how = self.workers.exited() => Event::AgentExited(how),
            () = wait_for(overdue) => Event::EndOverdue,
            _ = self.polls.tick(), if polls => Event::Poll,
        }
    }

    /// What trains here saves its state, for `--resume`. What has not begun is cancelled, and so is a job of a cluster, which
    /// would go on without us.
    async fn begin_stop(&mut self, interrupt: Interrupt) {
        let reason = interrupt.reason();
        let is_ours = self.workers.agent().is_some();
        let (outcome, what) = if self.workers.saves(&self.view) {
            (Outcome::Interrupted, "saving the job's state")
        } else {
            (Outcome::Cancelled, "cancelling the job")
        };
        let once_more = if interrupt == Interrupt::Planned {
            ""
        } else {
            " again"
        };
        let again = if is_ours {
            "to kill it at once"
        } else {
            "to wait no longer"
        };
        self.screen.print_line(&format!(
            "{reason}: {what}; press Ctrl-C{once_more} {again}"
        ));
        let begun = if outcome == Outcome::Interrupted {
            self.workers.save(&self.jobs, &self.job, reason).await
        } else {
            let cancelled = self.jobs.cancel(&self.job, reason).await;
            cancelled.map(|()| Scope::Job).map_err(anyhow::Error::from)
        };
        let mut overdue = Instant::now() + END_LIMIT;
        if let Err(error) = &begun {
            self.screen.print_line(&format!("{error}"));
            if is_ours {
                // They would train on, and nothing of that would be saved.
                overdue = Instant::now();
            }
        }
        self.stop = Some(Stop {
            interrupt,
            overdue,
            outcome,
            scope: begun.unwrap_or(Scope::Job),
        });
    }

    async fn kill(mut self, stop: Stop) -> Ending {
        let reason = stop.interrupt.reason();
        let reason = match self.workers.agent() {
            Some(agent) => {
                self.screen.print_line("killing the agent and its workers");
                if let Err(error) = agent.kill().await {
                    self.screen.print_line(&format!("{error}"));
                }
                if stop.outcome == Outcome::Interrupted {
                    return self.stopped(stop);
                }
                format!("{reason}, and killed before it had ended in order")
            }
            None => format!(
                "{reason}, and not waited for until it ended: `convoy describe {}` tells whether it did",
                self.job
            ),
        };
        self.end(stop.outcome, reason)
    }

    /// Nobody trains any more.
    fn stopped(self, stop: Stop) -> Ending {
        let mut reason = stop.interrupt.reason().to_owned();
        if stop.scope == Scope::Node {
            reason += "; this node has left, and the others continue";
        } else if stop.outcome == Outcome::Interrupted {
            reason += &format!("; {}", how_it_goes_on(&self.view));
        }
        Ending {
            is_local: stop.scope == Scope::Node,
            ..self.end(stop.outcome, reason)
        }
    }

    async fn agent_exited(mut self, how: &ExitDescription) -> Ending {
        // The job may have ended first, and then knows better.
        let view = timeout(LAST_WORDS_LIMIT, self.jobs.describe(&self.job)).await;
        if let Ok(Ok(view)) = view {
            self.view = view;
        }
        if let Some(outcome) = outcome(&self.view) {
            let reason = self.view.reason.clone();
            return self.end(outcome, reason);
        }
        let agent = self.workers.agent();
        let reason = agent.map_or_else(|| how.to_string(), |agent| agent.exit_reason(how));
        self.give_up(reason)
    }

    fn unwatched(self, mut reason: String) -> Ending {
        match self.workers {
            WorkersAt::Agent(_) => {}
            WorkersAt::Allocation(_) => {
                reason += "; if a majority of the coordinators is lost, --resume continues the job"
            }
            WorkersAt::Nodes => reason += "; the job may continue all the same",
        }
        self.give_up(reason)
    }

    /// The job can't go on, and nobody is left who could say so.
    fn give_up(self, reason: String) -> Ending {
        match self.stop {
            Some(stop) => self.stopped(stop),
            None => Ending {
                is_local: true,
                ..self.end(Outcome::Failed, reason)
            },
        }
    }

    fn end(self, outcome: Outcome, reason: String) -> Ending {
        let interrupt = self.stop.map(|stop| stop.interrupt);
        Ending {
            view: self.view,
            outcome,
            reason,
            audit: None,
            interrupt,
            is_local: false,
        }
    }
}

async fn wait_for(moment: Option<Instant>) {
    match moment {
        Some(moment) => sleep_until(moment).await,
        None => std::future::pending().await,
    }
}
