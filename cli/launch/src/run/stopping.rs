//! Defines how each kind of interrupt (a signal, a cloud's spot notice or a planned pause) stops a
//! run.

use std::time::Duration;

use convoy_cli::summary::Outcome;
use convoy_cli::{Interrupt, Interrupts};
use convoy_common::config::SpotCloud;
use convoy_common::worker_stage::WorkerStage;
use convoy_proto::v1;
use tokio::time::Instant;

use super::worker_host::StopScope;

/// Shorter than the 30 s after which Slurm and Kubernetes kill a process that they have signalled.
pub(super) const STOP_TIMEOUT: Duration = Duration::from_secs(25);

/// For a run that nothing is about to kill, whose slow step or large checkpoint may take its time.
const UNHURRIED_STOP_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// A graceful stop in progress.
#[derive(Clone, Copy)]
pub(super) struct PendingStop {
    pub(super) interrupt: Interrupt,
    /// When to stop waiting and kill.
    pub(super) deadline: Instant,
    /// `Cancelled` or `Interrupted`.
    pub(super) outcome: Outcome,
    pub(super) scope: StopScope,
    /// Whether no kill from outside is expected, and no other interrupt has shortened the stop.
    pub(super) can_take_long: bool,
}

impl PendingStop {
    /// A stop of the whole job that begins now.
    pub(super) fn new(interrupt: Interrupt, outcome: Outcome) -> Self {
        let can_take_long = match interrupt {
            Interrupt::Planned | Interrupt::Keyboard | Interrupt::HangUp => true,
            Interrupt::Terminate | Interrupt::SpotNotice => false,
        };
        Self {
            interrupt,
            deadline: Instant::now() + stop_timeout(interrupt),
            outcome,
            scope: StopScope::Job,
            can_take_long,
        }
    }

    /// Shortens an unhurried stop, if `interrupt` only asks for the save that is under way. Returns
    /// false if it asks for more.
    pub(super) fn hurry(&mut self, interrupt: Interrupt) -> bool {
        // A terminal that closes during a long save asks for nothing more.
        if self.can_take_long && interrupt == Interrupt::HangUp {
            return true;
        }
        let asks_to_save = matches!(interrupt, Interrupt::Terminate | Interrupt::SpotNotice);
        if !(self.can_take_long && asks_to_save) {
            return false;
        }
        self.can_take_long = false;
        self.deadline = self.deadline.min(Instant::now() + stop_timeout(interrupt));
        true
    }

    /// Whether all workers of an interrupted job have exited. A cancellation shows in the job's
    /// state instead.
    pub(super) fn is_done(&self, view: &v1::JobView) -> bool {
        self.outcome == Outcome::Interrupted && all_workers_exited(view)
    }
}

pub(super) fn all_workers_exited(view: &v1::JobView) -> bool {
    let mut workers = view.workers.iter();
    workers.all(|worker| WorkerStage::parse(&worker.state) == Some(WorkerStage::Exited))
}

/// How long a graceful stop may take before the workers are killed, as on a second Ctrl-C.
fn stop_timeout(interrupt: Interrupt) -> Duration {
    match interrupt {
        Interrupt::SpotNotice => SpotCloud::MAX_NOTICE,
        Interrupt::Terminate => STOP_TIMEOUT,
        Interrupt::Planned | Interrupt::Keyboard | Interrupt::HangUp => UNHURRIED_STOP_TIMEOUT,
    }
}

pub(super) fn is_signal(interrupt: Interrupt) -> bool {
    match interrupt {
        Interrupt::Keyboard | Interrupt::Terminate | Interrupt::HangUp => true,
        Interrupt::Planned | Interrupt::SpotNotice => false,
    }
}

/// Waits for the next interrupt. With `is_saving`, this process must stay alive to save or upload
/// the job, so interrupts that only ask for a save are skipped.
pub(super) async fn next_interrupt(interrupts: &mut Interrupts, is_saving: bool) -> Interrupt {
    if is_saving {
        return interrupts.next_while_saving().await;
    }
    interrupts.next().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sigterm_and_a_spot_notice_cut_a_slow_save_short() {
        let is_unhurried =
            |interrupt| PendingStop::new(interrupt, Outcome::Interrupted).can_take_long;
        assert!(is_unhurried(Interrupt::Keyboard));
        assert!(is_unhurried(Interrupt::HangUp));
        assert!(!is_unhurried(Interrupt::Terminate));
        assert!(!is_unhurried(Interrupt::SpotNotice));
    }

    #[test]
    fn first_sigterm_shortens_a_planned_stop_and_the_second_ends_it() {
        let mut stop = PendingStop::new(Interrupt::Planned, Outcome::Interrupted);
        let planned_deadline = stop.deadline;
        assert!(!stop.hurry(Interrupt::Keyboard));
        assert!(stop.hurry(Interrupt::HangUp));
        assert_eq!(stop.deadline, planned_deadline);
        assert!(stop.hurry(Interrupt::Terminate));
        assert!(stop.deadline < planned_deadline);
        assert!(!stop.hurry(Interrupt::Terminate));
    }
}
