//! A running job, followed to its end: its views, signals, and the life of the agent if it is ours.

use std::path::Path;
use std::time::Duration;

use convoy_cli::display::Screen;
use convoy_cli::{Interrupt, Interrupts};
use convoy_client::{JobWatch, JobsClient};
use convoy_common::ids::JobId;
use convoy_common::summary::Outcome;
use convoy_process::ExitDescription;
use convoy_proto::v1;
use tokio::time::{Instant, sleep_until, timeout};

use super::agent::LocalAgent;
use super::log_tail::last_lines;
use crate::commands::closing_verdict;

/// After this the job is killed as if Ctrl-C had been pressed again. Slurm and Kubernetes kill after 30 s.
const END_LIMIT: Duration = Duration::from_secs(25);

/// Asked only to explain why an agent ended.
const LAST_WORDS_LIMIT: Duration = Duration::from_millis(500);

/// How a run ended.
pub(crate) struct Ending {
    /// The job as it was seen last.
    pub(crate) view: v1::JobView,
    /// How.
    pub(crate) outcome: Outcome,
    /// The first line is a sentence, the others are the last lines of a log.
    pub(crate) reason: String,
    /// What the audit of a finished job came to, in one sentence.
    pub(crate) audit: Option<String>,
    /// Who asked for it, if someone did.
    pub(crate) interrupt: Option<Interrupt>,
}

impl Ending {
    /// Whether nothing more can come of the job. One that failed after it began to train has a state to go on from.
    pub(crate) fn is_final(&self) -> bool {
        match self.outcome {
            Outcome::Finished | Outcome::Cancelled => true,
            Outcome::Failed => outcome(&self.view).is_some() && self.view.generation == 0,
            Outcome::Interrupted => false,
        }
    }
}

/// Everything that can happen while a job runs.
enum Event {
    View(Box<v1::JobView>),
    WatchEnded(String),
    Interrupted(Interrupt),
    EndOverdue,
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
}

impl Stop {
    /// Whether all workers have left a job that others may go on with. One that is cancelled says so itself.
    fn is_done(&self, view: &v1::JobView) -> bool {
        let mut workers = view.workers.iter();
        self.outcome == Outcome::Interrupted && workers.all(|worker| worker.state == "exited")
    }
}

/// Who runs the workers.
pub(crate) enum WorkersAt<'a> {
    /// An agent of our own, which ends with the run.
    Agent(&'a mut LocalAgent),
    /// Nodes of a cluster, which go on without us.
    Nodes,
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
    view: v1::JobView,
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
        Self {
            jobs,
            job,
            watch,
            workers,
            interrupts,
            screen,
            stop: None,
            view: v1::JobView::default(),
        }
    }

    /// The same of a job that was there before, and was in this state.
    pub(crate) fn from(self, view: v1::JobView) -> Self {
        Self { view, ..self }
    }

    /// Shows what happens until the job is over, or until nothing more can come of it.
    pub(crate) async fn follow(mut self) -> Ending {
        loop {
            if let Some(stop) = self.stop.filter(|stop| stop.is_done(&self.view)) {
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
                    if let Some(reason) = self.dead_end() {
                        return self.give_up(reason);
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

    /// Why a job can't go on that waits for another node than this machine: none will come.
    fn dead_end(&self) -> Option<String> {
        let is_ours = matches!(self.workers, WorkersAt::Agent(_));
        let is_stuck = is_ours && self.view.state() == v1::JobState::Waiting;
        (is_stuck && !self.view.barred_nodes.is_empty()).then(|| {
            format!(
                "job {} can't continue on this machine: {}; --resume continues it on a machine like the one that it ran on",
                self.job, self.view.reason
            )
        })
    }

    async fn next_event(&mut self) -> Event {
        let overdue = self.stop.map(|stop| stop.overdue);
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
        }
    }

    /// What trains here saves its state, for `--resume`. What has not begun is cancelled, and so is a job of a cluster, which
    /// would go on without us.
    async fn begin_stop(&mut self, interrupt: Interrupt) {
        let reason = interrupt.reason();
        let is_ours = matches!(self.workers, WorkersAt::Agent(_));
        let (outcome, what) = if is_ours && self.view.generation > 0 {
            (Outcome::Interrupted, "saving the job's state")
        } else {
            (Outcome::Cancelled, "cancelling the job")
        };
        let again = if is_ours {
            "to kill it at once"
        } else {
            "to wait no longer"
        };
        self.screen
            .say(&format!("{reason}: {what}; press Ctrl-C again {again}"));
        let begun = if outcome == Outcome::Interrupted {
            self.drain(reason).await
        } else {
            let cancelled = self.jobs.cancel(&self.job, reason).await;
            cancelled.map_err(anyhow::Error::from)
        };
        let mut overdue = Instant::now() + END_LIMIT;
        if let Err(error) = begun {
            self.screen.say(&format!("{error}"));
            if is_ours {
                // They would train on, and nothing of that would be saved.
                overdue = Instant::now();
            }
        }
        self.stop = Some(Stop {
            interrupt,
            overdue,
            outcome,
        });
    }

    /// Has all workers save their state and leave.
    async fn drain(&self, reason: &str) -> anyhow::Result<()> {
        let node = LocalAgent::node()?;
        Ok(self.jobs.drain_node(&node, Some(reason)).await?)
    }

    async fn kill(mut self, stop: Stop) -> Ending {
        let reason = stop.interrupt.reason();
        let reason = match &mut self.workers {
            WorkersAt::Agent(agent) => {
                self.screen.say("killing the agent and its workers");
                if let Err(error) = agent.kill().await {
                    self.screen.say(&format!("{error}"));
                }
                if stop.outcome == Outcome::Interrupted {
                    return self.stopped(stop);
                }
                format!("{reason}, and killed before it had ended in order")
            }
            WorkersAt::Nodes => format!(
                "{reason}, and not waited for until it ended: `convoy describe {}` tells whether it did",
                self.job
            ),
        };
        self.end(stop.outcome, reason)
    }

    /// Nobody trains any more.
    fn stopped(self, stop: Stop) -> Ending {
        let mut reason = stop.interrupt.reason().to_owned();
        if stop.outcome == Outcome::Interrupted {
            reason += &format!("; {}", how_it_goes_on(&self.view));
        }
        self.end(stop.outcome, reason)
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
        let reason = match &self.workers {
            WorkersAt::Agent(agent) => {
                let (pid, log) = (agent.pid(), agent.log());
                agent_reason(pid, how, log, &last_lines(log))
            }
            WorkersAt::Nodes => how.to_string(),
        };
        self.give_up(reason)
    }

    fn unwatched(self, mut reason: String) -> Ending {
        match self.workers {
            WorkersAt::Agent(_) => {}
            WorkersAt::Nodes => reason += "; the job may continue all the same",
        }
        self.give_up(reason)
    }

    /// The job can't go on, and nobody is left who could say so.
    fn give_up(self, reason: String) -> Ending {
        match self.stop {
            Some(stop) => self.stopped(stop),
            None => self.end(Outcome::Failed, reason),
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
        }
    }
}

impl WorkersAt<'_> {
    /// How our agent ended, once it has.
    async fn exited(&mut self) -> ExitDescription {
        match self {
            Self::Agent(agent) => agent.exited().await,
            Self::Nodes => std::future::pending().await,
        }
    }
}

async fn wait_for(moment: Option<Instant>) {
    match moment {
        Some(moment) => sleep_until(moment).await,
        None => std::future::pending().await,
    }
}

/// What `--resume` does for a job that its run left.
fn how_it_goes_on(view: &v1::JobView) -> String {
    match view.checkpoints.last() {
        Some(newest) => format!(
            "the same command with --resume continues after step {}",
            newest.step
        ),
        None => "the same command with --resume begins again, as there is no checkpoint".to_owned(),
    }
}

/// How the job ended, if it has.
fn outcome(view: &v1::JobView) -> Option<Outcome> {
    match view.state() {
        v1::JobState::Finished => Some(Outcome::Finished),
        v1::JobState::Failed => Some(Outcome::Failed),
        v1::JobState::Cancelled => Some(Outcome::Cancelled),
        v1::JobState::Unspecified
        | v1::JobState::Waiting
        | v1::JobState::Forming
        | v1::JobState::Training
        | v1::JobState::Paused => None,
    }
}

fn agent_reason(pid: u32, how: &ExitDescription, log: &Path, last_lines: &[String]) -> String {
    let mut reason = format!(
        "the agent (pid {pid}) ended before the job: {how}; its log is {}",
        log.display()
    );
    for line in last_lines {
        reason.push_str("\n  ");
        reason.push_str(line);
    }
    reason
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dead_agent_is_told_with_log_and_last_lines() {
        let how = ExitDescription {
            clean: false,
            how: "killed by signal 9 (SIGKILL)".to_owned(),
            status: None,
        };
        let reason = agent_reason(
            42,
            &how,
            Path::new("/logs/agent.log"),
            &["line 1".to_owned()],
        );
        assert_eq!(
            reason,
            "the agent (pid 42) ended before the job: killed by signal 9 (SIGKILL); its log is /logs/agent.log\n  line 1"
        );
    }
}
