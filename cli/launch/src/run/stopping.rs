//! Defines how each kind of interrupt (a signal, a cloud's spot notice or a planned pause) stops a
//! run.

use std::time::Duration;

use convoy_cli::{Interrupt, Interrupts};
use convoy_common::config::SpotCloud;

/// Shorter than the 30 s after which Slurm and Kubernetes kill a process that they have signalled.
const STOP_TIMEOUT: Duration = Duration::from_secs(25);

/// How long a graceful stop may take before the workers are killed, as on a second Ctrl-C.
pub(super) fn stop_timeout(interrupt: Interrupt) -> Duration {
    match interrupt {
        Interrupt::SpotNotice => SpotCloud::MAX_NOTICE,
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

/// Waits for the next interrupt. With `is_saving`, this process must stay alive to save or upload
/// the job, so interrupts that only ask for a save are skipped.
pub(super) async fn next_interrupt(interrupts: &mut Interrupts, is_saving: bool) -> Interrupt {
    if is_saving {
        return interrupts.next_while_saving().await;
    }
    interrupts.next().await
}
