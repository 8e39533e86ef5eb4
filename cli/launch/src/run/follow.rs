//! Follows a job until it ends: displays its progress, and handles signals and the exit of the
//! local agent, if there is one. The job belongs to a local run, a multi-node run or a standing
//! cluster (see [`WorkerHost`]). A first interrupt stops the job gracefully; a second kills it.

use std::time::Duration;

use convoy_cli::audit::audit_job;
use convoy_cli::display::Screen;
use convoy_cli::failure::diagnose;
use convoy_cli::summary::Outcome;
use convoy_cli::{Interrupt, Interrupts};
use convoy_client::{JobWatch, JobsClient};
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::JobId;
use convoy_process::ExitDescription;
use convoy_proto::v1;
use convoy_status::job_diagnostic;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep_until, timeout};

use super::planned_pause::PlannedPause;
use super::run_result::{RunResult, interrupted, outcome, resume_hint};
use super::stopping::{PendingStop, STOP_TIMEOUT, all_workers_exited, is_signal, next_interrupt};
use super::worker_host::{StopScope, WorkerHost};

/// Timeout for fetching the job's state after the agent has exited.
const FINAL_STATUS_TIMEOUT: Duration = Duration::from_millis(500);

/// How often a node of a multi-node run checks the other nodes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

const NO_RESPONSE: &str = "the coordinator stopped responding";
const STOPPED_BY_OTHERS: &str = "stopped by another node, or by `convoy pause`";

/// Everything that can happen while a job runs.
enum Event {
    View(Box<v1::JobView>),
    WatchEnded(Diagnostic),
    Interrupted(Interrupt),
    StopTimedOut,
    Poll,
    AgentExited(ExitDescription),
}

pub(crate) struct JobFollower<'a> {
    jobs: JobsClient,
    job: JobId,
    watch: JobWatch,
    host: WorkerHost<'a>,
    interrupts: &'a mut Interrupts,
    screen: &'a mut Screen,
    /// Set by the first interrupt.
    stop: Option<PendingStop>,
    pause: Option<PlannedPause>,
    view: v1::JobView,
    /// Since when the job has been waiting for nodes.
    waiting_since: Option<Instant>,
    polls: Interval,
}

impl<'a> JobFollower<'a> {
    /// Starts to watch the job.
    pub(crate) async fn watch(
        jobs: JobsClient,
        job: JobId,
        host: WorkerHost<'a>,
        interrupts: &'a mut Interrupts,
        screen: &'a mut Screen,
    ) -> anyhow::Result<Self> {
        let watch = jobs.watch(&job).await?;
        // Fetch the state now: with an empty view, an early interrupt would mistake a resumed job
        // for one that never trained, and cancel it.
        let view = match host.is_local() {
            true => jobs.describe(&job).await?,
            false => v1::JobView::default(),
        };
        let mut polls = interval(POLL_INTERVAL);
        polls.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Ok(Self {
            waiting_since: None,
            polls,
            jobs,
            job,
            watch,
            host,
            interrupts,
            screen,
            stop: None,
            pause: None,
            view,
        })
    }

    /// Makes the run stop, as if interrupted, once its workers wait for `pause`.
    pub(super) fn with_pause(self, pause: Option<PlannedPause>) -> Self {
        Self { pause, ..self }
    }

    /// Displays progress until the job ends, is stopped or can't continue.
    pub(crate) async fn follow(mut self) -> RunResult {
        loop {
            // A multi-node stop ends in `poll_nodes` or `check_paused_or_stuck` instead.
            if let Some(stop) = self.stop
                && self.host.rendezvous_node().is_none()
                && stop.is_done(&self.view)
            {
                return self.finish_stop(stop);
            }
            match self.next_event().await {
                Event::View(view) => {
                    self.screen.show(&view);
                    self.view = *view;
                    if let Some(outcome) = outcome(&self.view) {
                        let reason = job_diagnostic(&self.view);
                        let audit = match outcome {
                            Outcome::Finished => audit_job(&self.jobs, &self.job).await.ok(),
                            Outcome::Failed | Outcome::Cancelled | Outcome::Interrupted => None,
                        };
                        let result = self.into_result(outcome, reason);
                        let audit = audit.map(|(_, verdict)| verdict);
                        return RunResult { audit, ..result };
                    }
                    self.pause_if_due().await;
                }
                Event::Poll => {
                    self.screen.repeat_wait(&self.view);
                    let has_left = self.poll_nodes().await;
                    if has_left && let Some(stop) = self.stop {
                        return self.finish_stop(stop);
                    }
                }
                Event::WatchEnded(reason) => return self.on_watch_ended(reason),
                Event::AgentExited(exit) => return self.on_agent_exit(&exit).await,
                Event::Interrupted(interrupt) if self.leaves_job_running(interrupt) => {
                    return self.detach(interrupt);
                }
                Event::Interrupted(interrupt) if self.stop.is_none() => {
                    self.request_stop(interrupt).await;
                }
                Event::Interrupted(interrupt) if self.hurry_stop(interrupt) => {}
                // A second interrupt, or a graceful stop that took too long.
                Event::Interrupted(_) | Event::StopTimedOut => {
                    if let Some(stop) = self.stop {
                        return self.kill(stop).await;
                    }
                }
            }
            if let Some((outcome, reason)) = self.check_paused_or_stuck() {
                return self.into_result(outcome, reason);
            }
        }
    }

    fn leaves_job_running(&self, interrupt: Interrupt) -> bool {
        let is_on_cluster = matches!(self.host, WorkerHost::Cluster);
        is_on_cluster && self.stop.is_none() && !interrupt.cancels_cluster_job()
    }

    fn detach(self, interrupt: Interrupt) -> RunResult {
        let reason = interrupted(format!("{}; the job continues", interrupt.reason()));
        RunResult {
            interrupt: Some(interrupt),
            is_node_only: true,
            ..self.into_result(Outcome::Interrupted, reason)
        }
    }

    fn hurry_stop(&mut self, interrupt: Interrupt) -> bool {
        self.stop.as_mut().is_some_and(|stop| stop.hurry(interrupt))
    }

    async fn pause_if_due(&mut self) {
        let is_due = self.pause.is_some_and(|pause| pause.is_due(&self.view));
        if self.stop.is_none() && is_due {
            self.request_stop(Interrupt::Planned).await;
        }
    }

    /// Returns the outcome and reason if a multi-node job has paused, or if the job waits for nodes
    /// that won't come.
    fn check_paused_or_stuck(&mut self) -> Option<(Outcome, Diagnostic)> {
        let is_paused = self.view.state() == v1::JobState::Paused && all_workers_exited(&self.view);
        // Another node of the allocation may have paused the job.
        if self.host.rendezvous_node().is_some() && is_paused {
            let own_reason = self.stop.map(|stop| stop.interrupt.reason().to_owned());
            let reason = own_reason.or_else(|| self.host.spot_notice(&self.view));
            let reason = reason.as_deref().unwrap_or(STOPPED_BY_OTHERS);
            let reason = interrupted(reason).hint(resume_hint(&self.view));
            return Some((Outcome::Interrupted, reason));
        }
        if !self.host.waits_for_nodes(&self.view) {
            self.waiting_since = None;
            return None;
        }
        let waited = self
            .waiting_since
            .get_or_insert_with(Instant::now)
            .elapsed();
        let reason = self.host.stuck_reason(&self.view, waited)?;
        // A job that is being stopped has not failed.
        self.stop.is_none().then_some((Outcome::Failed, reason))
    }

    /// Records the step for a later resume, and takes over the display if the printing node is
    /// lost. Returns whether this node has finished leaving the job.
    async fn poll_nodes(&mut self) -> bool {
        let Some(node) = self.host.rendezvous_node() else {
            return false;
        };
        let position = self
            .view
            .progress
            .as_ref()
            .and_then(|progress| progress.position);
        node.record_step(position.map_or(0, |position| position.step));
        if self.stop.is_some_and(|stop| stop.scope == StopScope::Node) {
            return node.is_drained().await;
        }
        if self.stop.is_none()
            && self.screen.is_silent()
            && node.is_first_surviving_coordinator().await
        {
            // Stay silent if the job has ended: the previous node has printed the result.
            let view = self.jobs.describe(&self.job).await;
            let is_running =
                |view| outcome(&view).is_none() && view.state() != v1::JobState::Paused;
            self.screen.set_silent(!view.is_ok_and(is_running));
            self.screen.print_line(&format!(
                "node {} is now showing the job's progress",
                node.name()
            ));
        }
        false
    }

    async fn next_event(&mut self) -> Event {
        let deadline = self.stop.map(|stop| stop.deadline);
        // A stop that can take long must see every interrupt, so that it can hurry.
        let is_hurried = self.stop.is_some_and(|stop| !stop.can_take_long);
        let is_saving = is_hurried && self.host.agent().is_some();
        tokio::select! {
            // Prefer job updates: if the job has ended, that explains the agent's exit.
            biased;
            view = self.watch.next() => match view {
                Ok(Some(view)) => Event::View(Box::new(view)),
                Ok(None) => Event::WatchEnded(Diagnostic::error(Code::NO_CLUSTER, NO_RESPONSE)),
                Err(error) => Event::WatchEnded(diagnose(&error.into())),
            },
            interrupt = next_interrupt(self.interrupts, is_saving) => Event::Interrupted(interrupt),
            exit = self.host.exited() => Event::AgentExited(exit),
            () = sleep_until_deadline(deadline) => Event::StopTimedOut,
            _ = self.polls.tick() => Event::Poll,
        }
    }

    /// Starts a graceful stop. A job of `convoy run` saves its state for `--resume`. Two kinds of
    /// job are cancelled instead: a local one that has not trained yet, and one on a standing
    /// cluster.
    async fn request_stop(&mut self, interrupt: Interrupt) {
        self.screen.set_stopping();
        let reason = interrupt.reason();
        let owns_agent = self.host.agent().is_some();
        let (outcome, action) = if self.host.is_resumable(&self.view) {
            (Outcome::Interrupted, "saving the job's state")
        } else {
            (Outcome::Cancelled, "cancelling the job")
        };
        let again_suffix = if is_signal(interrupt) { " again" } else { "" };
        let effect = if owns_agent {
            "to stop immediately"
        } else {
            "to stop waiting"
        };
        self.screen.print_line(&format!(
            "{reason}: {action}; press Ctrl-C{again_suffix} {effect}"
        ));
        let stop_result = if outcome == Outcome::Interrupted {
            self.host
                .save_and_stop(&self.jobs, &self.job, interrupt)
                .await
        } else {
            let cancelled = self.jobs.start_cancel(&self.job, reason).await;
            if cancelled.as_ref().is_ok_and(|reply| reply.is_saving) {
                // A new leader would not know of the request, so repeat it until the job has ended.
                let (jobs, job) = (self.jobs.clone(), self.job.clone());
                let reason = reason.to_owned();
                tokio::spawn(async move { jobs.cancel(&job, &reason).await });
            }
            cancelled
                .map(|_| StopScope::Job)
                .map_err(anyhow::Error::from)
        };
        let mut stop = PendingStop::new(interrupt, outcome);
        match stop_result {
            Ok(scope) => stop.scope = scope,
            Err(error) => {
                self.screen.print_line(&format!("{error}"));
                stop.deadline = match owns_agent {
                    // Kill at once: the workers would keep training without saving.
                    true => Instant::now(),
                    false => Instant::now() + STOP_TIMEOUT,
                };
            }
        }
        self.stop = Some(stop);
    }

    async fn kill(mut self, stop: PendingStop) -> RunResult {
        let reason = stop.interrupt.reason();
        let reason = match self.host.agent() {
            Some(agent) => {
                self.screen.print_line("killing the agent and its workers");
                if let Err(error) = agent.kill().await {
                    self.screen.print_line(&format!("{error}"));
                }
                if stop.outcome == Outcome::Interrupted {
                    return self.finish_stop(stop);
                }
                interrupted(format!(
                    "{reason}; the workers were killed before the shutdown completed"
                ))
            }
            None => interrupted(format!("{reason}, without waiting for the job to end"))
                .hint(format!("`convoy describe {}` shows its state", self.job)),
        };
        self.into_result(stop.outcome, reason)
    }

    /// Builds the result once the workers have stopped.
    fn finish_stop(self, stop: PendingStop) -> RunResult {
        let mut reason = interrupted(stop.interrupt.reason());
        if stop.scope == StopScope::Node {
            reason.headline += "; this node has left, and the others continue";
        } else if stop.outcome == Outcome::Interrupted {
            reason = reason.hint(resume_hint(&self.view));
        }
        RunResult {
            is_node_only: stop.scope == StopScope::Node,
            ..self.into_result(stop.outcome, reason)
        }
    }

    async fn on_agent_exit(mut self, exit: &ExitDescription) -> RunResult {
        // If the job ended first, its reason is more informative.
        let view = timeout(FINAL_STATUS_TIMEOUT, self.jobs.describe(&self.job)).await;
        if let Ok(Ok(view)) = view {
            self.view = view;
        }
        if let Some(outcome) = outcome(&self.view) {
            let reason = job_diagnostic(&self.view);
            return self.into_result(outcome, reason);
        }
        let reason = match self.host.agent() {
            Some(agent) => agent.exit_reason(exit),
            None => Diagnostic::error(Code::NODE_LOST, exit),
        };
        self.give_up(reason)
    }

    fn on_watch_ended(self, reason: Diagnostic) -> RunResult {
        let hint = self.host.lost_coordinator_hint(&self.job);
        self.give_up(reason.hints(hint))
    }

    /// Ends the run after losing the agent or the coordinator, without a final job state.
    fn give_up(self, reason: Diagnostic) -> RunResult {
        match self.stop {
            Some(stop) => self.finish_stop(stop),
            None => RunResult {
                is_node_only: true,
                ..self.into_result(Outcome::Failed, reason)
            },
        }
    }

    fn into_result(self, outcome: Outcome, diagnostic: Diagnostic) -> RunResult {
        let interrupt = self.stop.map(|stop| stop.interrupt);
        let has_notice =
            interrupt == Some(Interrupt::SpotNotice) || self.host.spot_notice(&self.view).is_some();
        RunResult {
            is_spot_notice: has_notice && outcome != Outcome::Finished,
            view: self.view,
            outcome,
            diagnostic,
            script_hints: Vec::new(),
            audit: None,
            interrupt,
            is_node_only: false,
        }
    }
}

async fn sleep_until_deadline(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}
