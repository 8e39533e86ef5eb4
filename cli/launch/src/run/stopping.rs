//! How each kind of interrupt stops a run.

use std::time::Duration;

use convoy_cli::{Interrupt, Interrupts};
use convoy_stores::spot::MAX_NOTICE;

/// Slurm and Kubernetes kill a process 30 s after their signal.
const STOP_TIMEOUT: Duration = Duration::from_secs(25);

/// After this a graceful stop becomes a kill, as on a second Ctrl-C.
pub(super) fn stop_timeout(interrupt: Interrupt) -> Duration {
    match interrupt {
        Interrupt::SpotNotice => MAX_NOTICE,
        Interrupt::Keyboard | Interrupt::Terminate | Interrupt::HangUp | Interrupt::Planned => {
            STOP_TIMEOUT
        }
    }
}

pub(super) fn is_signal(interrupt: Interrupt) -> bool {
    match interrupt {
        Interrupt::Keyboard | Interrupt::Terminate | Interrupt::HangUp => true,
        Interrupt::Planned | Interrupt::SpotNotice => false,
    }
}

/// `is_saving` says that this process must live on for the job to be saved or uploaded.
pub(super) async fn next_interrupt(interrupts: &mut Interrupts, is_saving: bool) -> Interrupt {
    if is_saving {
        return interrupts.next_while_saving().await;
    }
    interrupts.next().await
}
