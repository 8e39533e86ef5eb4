//! Reports a job that makes no progress, in the job's status and with one event per stall. The
//! report comes well before a timeout acts on the stall ([`super::hangs`], [`super::startup`]).

use std::time::Duration;

use convoy_common::ids::WorkerRef;
use convoy_common::units::duration;
use convoy_state_machine::Command;
use convoy_state_machine::time::MonotonicTime;
use convoy_state_machine::view::StallView;

use super::activity::Standstill;
use super::stacks::StackReport;
use super::{JobContext, LiveJob};
use crate::config::{STARTUP_MARGIN, ms};

/// The time without progress after which a job is reported as stalled. The delay is
/// shorter if the job's step timeout is short, and longer if the job has had long pauses before.
const REPORT_DELAY_MS: u64 = 30_000;

#[derive(Debug, Default)]
pub(super) struct StallWatch {
    current: Option<ReportedStall>,
    /// The workers whose start the job waits for, and since when it waits for exactly these.
    starting: Vec<WorkerRef>,
    starting_since: MonotonicTime,
}

#[derive(Debug)]
struct ReportedStall {
    view: StallView,
    stack_report: StackReport,
}

/// A time without progress that is long enough to be reported.
struct LongPause {
    ms: u64,
    /// Such as "after step 8".
    when: String,
    suspects: Vec<WorkerRef>,
}

impl StallWatch {
    pub(super) fn view(&self) -> Option<&StallView> {
        self.current.as_ref().map(|stall| &stall.view)
    }
}

impl LiveJob {
    /// Starts, updates or ends the report of a stall.
    pub(super) fn report_stall(&mut self, cx: &mut JobContext<'_>) {
        let pause = match self.standstill(cx) {
            Some(standstill) => {
                self.stalls.starting.clear();
                self.pause_in_training(cx, standstill)
            }
            None => self.pause_in_start(cx),
        };
        self.update_stall(cx, pause);
    }

    /// Like [`Self::report_stall`], for a command. Only a watched one has pauses.
    pub(super) fn report_command_stall(&mut self, cx: &mut JobContext<'_>) {
        let pause = self.command_pause(cx);
        let pause =
            pause.filter(|pause| pause.ms >= report_delay_ms(pause.timeout_ms, pause.longest_ms));
        let pause = pause.map(|pause| LongPause {
            ms: pause.ms,
            when: format!("after step {}", pause.moment.step),
            suspects: cx.job.live_workers().collect(),
        });
        self.update_stall(cx, pause);
    }

    fn update_stall(&mut self, cx: &mut JobContext<'_>, pause: Option<LongPause>) {
        let Some(pause) = pause else {
            if self.stalls.current.take().is_some() {
                cx.invalidate_view();
            }
            return;
        };
        let seconds = pause.ms / 1_000;
        let previous = self.stalls.current.as_ref();
        let is_new = previous.is_none();
        // Stacks are collected once, when the stall is first reported. After that, only its
        // duration is updated, once per second.
        let stack_report = match previous {
            Some(previous) if previous.view.seconds == seconds => return,
            Some(previous) => Some(previous.stack_report.clone()),
            None => self.locate(cx, &pause.suspects),
        };
        let Some(stack_report) = stack_report else {
            // The stacks have not arrived yet, so a later round makes the report.
            return;
        };
        let reason = format!(
            "stalled: no progress for {} {}{}",
            duration(Duration::from_secs(seconds.max(1))),
            pause.when,
            stack_report.summary
        );
        if is_new {
            record_event(cx, reason.clone());
        }
        let view = StallView {
            reason,
            stacks: stack_report.stacks.clone(),
            seconds,
        };
        self.stalls.current = Some(ReportedStall { view, stack_report });
        cx.invalidate_view();
    }

    /// How long the job's workers have made no progress, or `None` unless some of them are
    /// training.
    pub(super) fn standstill(&self, cx: &JobContext<'_>) -> Option<Standstill> {
        let members = cx.job.live_members().map(|member| &member.worker);
        self.activities
            .standstill(members, ms(cx.timings.heartbeat_timeout), cx.now)
    }

    fn pause_in_training(&self, cx: &JobContext<'_>, standstill: Standstill) -> Option<LongPause> {
        let timeout_ms = self
            .activities
            .timeout_ms(&standstill.busy, &self.timeouts(cx)?);
        if standstill.ms < report_delay_ms(timeout_ms, self.activities.longest_pause_ms()) {
            return None;
        }
        // Don't report waiting for a failing disk write, which has a warning of its own.
        if !self.ending.write_errors(cx.job).is_empty() && standstill.waits_for_disk {
            return None;
        }
        let mut suspects = standstill.busy;
        // All members are waiting for each other, so all are suspects.
        if suspects.is_empty() {
            suspects.extend(cx.job.live_members().map(|member| member.worker.clone()));
        }
        Some(LongPause {
            ms: standstill.ms,
            when: format!("after step {}", standstill.position.step),
            suspects,
        })
    }

    /// Detects a stall while the job waits for its workers to load it or to form a group.
    fn pause_in_start(&mut self, cx: &JobContext<'_>) -> Option<LongPause> {
        if let Some(wait) = self.first_batches.longest(cx)
            && wait.ms >= report_delay_ms(cx.job.spec.step_timeout_ms()?, 0)
        {
            return Some(LongPause {
                ms: wait.ms,
                when: "while starting".to_owned(),
                suspects: vec![wait.worker],
            });
        }
        let mut starting = self.attempts.unresponsive();
        if starting.is_empty() {
            let workers = cx.job.live_workers();
            starting.extend(workers.filter(|worker| !cx.sessions.is_present(worker)));
        }
        starting.retain(|worker| cx.is_connected(worker));
        if starting != self.stalls.starting {
            self.stalls.starting = starting;
            self.stalls.starting_since = cx.now;
        }
        let stalled_ms = |worker: &WorkerRef| {
            let assigned = cx.job.workers.get(&worker.worker)?;
            Some(cx.stalled_ms(&assigned.node, self.stalls.starting_since))
        };
        // The start has stalled only for as long as none of these workers has made progress.
        let paused_ms = self.stalls.starting.iter().filter_map(stalled_ms).min()?;
        let is_long = paused_ms >= ms(start_delay(cx.timings.attach_timeout));
        (is_long && !self.data_waits.delays_forming(cx)).then(|| LongPause {
            ms: paused_ms,
            when: "while starting".to_owned(),
            suspects: self.stalls.starting.clone(),
        })
    }
}

/// The time without progress after which a job with this timeout is reported as stalled.
fn report_delay_ms(timeout_ms: u64, longest_pause_ms: u64) -> u64 {
    // Wait for twice the longest earlier pause, so that a job whose steps or evaluations always
    // take long is reported only the first time.
    let delay_ms = REPORT_DELAY_MS
        .min(timeout_ms / 2)
        .max(2 * longest_pause_ms);
    // In any case, report the stall before the timeout acts on it.
    delay_ms.min(timeout_ms * 3 / 4)
}

/// How long a start may stall before it is reported: half the timeout, or the user's
/// `CONVOY_STARTUP_TIMEOUT_S` if that is less.
fn start_delay(attach_timeout: Duration) -> Duration {
    let half = attach_timeout / 2;
    // By default, the leader's timeout is the user's startup timeout plus `STARTUP_MARGIN`.
    match attach_timeout.saturating_sub(STARTUP_MARGIN) {
        Duration::ZERO => half,
        requested => requested.min(half),
    }
}

fn record_event(cx: &mut JobContext<'_>, reason: String) {
    let job = cx.job.id.clone();
    tracing::warn!(%job, reason, "a job is making no progress");
    cx.propose(Command::RecordStall { job, reason });
}
