//! Watches the ranks (the processes of a job's command) that one supervisor started. When one
//! fails, stops them all and determines which failed first, since that is usually the cause.

use std::os::unix::process::{CommandExt, ExitStatusExt, parent_id};
use std::process::{Command, ExitStatus};
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant, SystemTime};
use std::{io, thread};

use convoy_common::command::{RankFailure, STOP_GRACE};
use convoy_output::eprint_line;
use convoy_process::{ExitDescription, Signal, signal_process};
use rustix::io::Errno;
use rustix::process::{Pid, WaitOptions, getpid, set_child_subreaper, wait};

use super::FailureReport;
use super::output::{self, Tail};
use crate::memory::children_of;

/// How often the ranks are checked. The same as the default of torchrun's `--monitor-interval`.
const POLL_PERIOD: Duration = Duration::from_millis(100);
/// How long the ranks get to exit by themselves before they are signalled. The rank that raised the
/// original exception may exit later than the peers that failed because of it.
const SETTLE_TIME: Duration = Duration::from_secs(1);
/// How long the children of ranks that have all exited get to follow them. One such as `tee` may
/// still have output to write.
const CHILDREN_TIME: Duration = Duration::from_secs(5);
/// If a rank kept running this long after printing a traceback, that exception is assumed to have
/// been handled and is not reported as the cause.
const MAX_TRACEBACK_AGE: Duration = Duration::from_secs(15);
/// How long to wait for the end of a rank's output. A process outside the job may have received the
/// rank's pipe and keep it open.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(5);
/// Shells add this to the number of the signal that killed a process.
const SIGNAL_EXIT_BASE: i32 = 128;

pub(super) enum Outcome {
    Succeeded,
    Failed(FailureReport),
    /// A shutdown signal came before any rank had failed.
    Stopped,
}

/// Dropping this kills every descendant of the supervisor.
pub(super) struct Ranks {
    ranks: Vec<Rank>,
    /// The supervisor's parent.
    parent: u32,
}

struct Rank {
    name: String,
    pid: Pid,
    output: Receiver<Tail>,
    exit: Option<Exit>,
}

#[derive(Clone, Copy)]
struct Exit {
    status: ExitStatus,
    at: SystemTime,
}

impl Ranks {
    pub(super) fn new(parent: u32) -> io::Result<Self> {
        // Orphans then become children of this process, so that it can end them too.
        set_child_subreaper(Some(getpid()))?;
        Ok(Self {
            ranks: Vec::new(),
            parent,
        })
    }

    pub(super) fn start(&mut self, name: String, mut command: Command) -> io::Result<()> {
        let (reader, writer) = io::pipe()?;
        command
            .stdout(writer.try_clone()?)
            .stderr(writer)
            .process_group(0);
        let pid = Pid::from_child(&command.spawn()?);
        let (sender, output) = mpsc::channel();
        thread::Builder::new().spawn(move || sender.send(output::forward(reader)))?;
        self.ranks.push(Rank {
            name,
            pid,
            output,
            exit: None,
        });
        Ok(())
    }

    /// Waits until all ranks have exited, one has failed, or a stop is requested. Then stops all
    /// remaining descendants, and returns once none is left. Calls `on_success` before that wait.
    pub(super) fn supervise(
        mut self,
        stop_requests: &Receiver<()>,
        on_success: impl FnOnce(),
    ) -> Outcome {
        let mut is_stopped = false;
        while !is_stopped && !self.have_all_ended() && !self.has_any_failed() {
            is_stopped = stop_requests.recv_timeout(POLL_PERIOD).is_ok() || self.is_orphaned();
            self.reap();
        }
        // A signal sent to all processes may kill the ranks before it reaches this process. Wait
        // once more for it, so that a stop is not reported as a failure.
        is_stopped = is_stopped || stop_requests.recv_timeout(POLL_PERIOD).is_ok();
        let has_succeeded = !is_stopped && !self.has_any_failed();
        if has_succeeded {
            on_success();
        }
        if !is_stopped && self.have_all_ended() {
            self.wait_for_leftovers();
        } else {
            self.wait_for_children(SETTLE_TIME);
        }
        let signalled_at = SystemTime::now();
        signal_descendants(Signal::TERM);
        self.wait_for_children(STOP_GRACE);
        self.kill_all();
        // Report the earliest failure. A rank that died of SIGTERM during a stop has not failed.
        let failures = self
            .ranks
            .iter()
            .filter_map(|rank| rank.failure(signalled_at))
            .filter(|report| !(is_stopped && is_termination(report)));
        match failures.min_by_key(|report| report.rank_failure.map(|failure| failure.unix_ms)) {
            Some(report) => Outcome::Failed(report),
            None if has_succeeded => Outcome::Succeeded,
            None => Outcome::Stopped,
        }
    }

    fn have_all_ended(&self) -> bool {
        self.ranks.iter().all(|rank| rank.exit.is_some())
    }

    fn has_any_failed(&self) -> bool {
        let mut exits = self.ranks.iter().filter_map(|rank| rank.exit);
        exits.any(|exit| !exit.status.success())
    }

    /// Whether the agent has died. A restarted agent assumes that all earlier workers have exited,
    /// so the ranks must then be killed without delay.
    fn is_orphaned(&self) -> bool {
        parent_id() != self.parent
    }

    /// Waits for the processes that the ranks have left behind, and says so if some remain.
    fn wait_for_leftovers(&mut self) {
        self.wait_for_children(CHILDREN_TIME);
        if self.reap() {
            eprint_line("convoy: stopping the processes that the command left running");
        }
    }

    fn wait_for_children(&mut self, timeout: Duration) {
        let start = Instant::now();
        while self.reap() && start.elapsed() < timeout && !self.is_orphaned() {
            thread::sleep(POLL_PERIOD);
        }
    }

    fn kill_all(&mut self) {
        while self.reap() {
            signal_descendants(Signal::KILL);
            thread::sleep(POLL_PERIOD);
        }
    }

    /// Collects the children that have ended. Returns whether any is left.
    fn reap(&mut self) -> bool {
        loop {
            // `Ok(None)` means that children exist but none has ended. An error other than an
            // interruption means that there are no children.
            let (pid, status) = match wait(WaitOptions::NOHANG) {
                Ok(Some(ended)) => ended,
                Ok(None) | Err(Errno::INTR) => return true,
                Err(_) => return false,
            };
            if let Some(rank) = self.ranks.iter_mut().find(|rank| rank.pid == pid) {
                rank.exit.get_or_insert(Exit {
                    status: ExitStatus::from_raw(status.as_raw()),
                    at: SystemTime::now(),
                });
            }
        }
    }
}

impl Drop for Ranks {
    fn drop(&mut self) {
        self.kill_all();
    }
}

impl Rank {
    /// Waits for the rest of the rank's output and describes its failure. Returns `None` if the
    /// rank succeeded, or failed only after the supervisor signalled it at `signalled_at`.
    fn failure(&self, signalled_at: SystemTime) -> Option<FailureReport> {
        let tail = self.output.recv_timeout(OUTPUT_TIMEOUT).unwrap_or_default();
        let exit = self.exit.filter(|exit| !exit.status.success())?;
        // When the exception that caused the failure was raised, if there was one.
        let raised_at = tail
            .traceback_at
            .filter(|at| *at + MAX_TRACEBACK_AGE > exit.at);
        let has_failed_by_itself =
            exit.at < signalled_at || raised_at.is_some_and(|at| at < signalled_at);
        if !has_failed_by_itself {
            return None;
        }
        // Without a traceback, backdate the failure by one poll period. Peers notice an exit at
        // once, but this process notices it only at its next poll.
        let failed_at = raised_at.unwrap_or(exit.at - POLL_PERIOD);
        let mut description = format!(
            "{} failed ({})",
            self.name,
            ExitDescription::from(exit.status)
        );
        if let Some(exception) = raised_at.and_then(|_| tail.exception()) {
            description = format!("{description}: {exception}");
        }
        let since_epoch = failed_at
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap_or_default();
        let code = exit
            .status
            .code()
            .or(exit.status.signal().map(|signal| SIGNAL_EXIT_BASE + signal));
        let failure = RankFailure {
            unix_ms: u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX),
            exit_code: code.and_then(|code| code.try_into().ok()).unwrap_or(1),
        };
        Some(FailureReport {
            description,
            rank_failure: Some(failure),
            last_lines: tail.last_lines(),
        })
    }
}

/// Whether the rank was terminated by SIGTERM.
fn is_termination(report: &FailureReport) -> bool {
    report.rank_failure.is_some_and(|failure| {
        i32::from(failure.exit_code) == SIGNAL_EXIT_BASE + Signal::TERM.as_raw()
    })
}

fn signal_descendants(signal: Signal) {
    for pid in children_of(std::process::id()) {
        // Errors are ignored, because the process may have exited in the meantime.
        let _ = signal_process(pid, signal);
    }
}
