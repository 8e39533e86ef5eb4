//! Aborts the script check of `convoy new` and `convoy validate` if it hangs, and reports where. It
//! watches the *activity*, a short description of the current work. A running job does not need
//! this, because the leading coordinator detects its hangs.
#![expect(
    unsafe_code,
    reason = "std can't exit without running the handlers of libraries"
)]

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};

use convoy_common::diagnostic::Diagnostic;
use convoy_common::stacks::ProcessStack;
use convoy_process::STARTUP_TIMEOUT;
use convoy_runtime::watchdog::{WorkState, wait_for_hang};
use convoy_step::activity;

use crate::stacks;

/// The activity while Convoy's readers list a dataset. It is exempt from the timeout.
pub(crate) const OPENING_DATA: &str = "opening the data";

const SUBJECT: &str = "the script";

/// A thread that ends this process once one activity has lasted for [`STARTUP_TIMEOUT`]. Dropping
/// this leaves it running.
pub(crate) struct Watchdog {
    thread: JoinHandle<()>,
    is_stopped: Arc<AtomicBool>,
}

impl Watchdog {
    /// `report_failure` returns the exit code.
    pub(crate) fn start(
        report_failure: impl FnOnce(Diagnostic) -> u8 + Send + 'static,
    ) -> std::io::Result<Self> {
        let timeout = STARTUP_TIMEOUT.get();
        let is_stopped = Arc::new(AtomicBool::new(false));
        let has_ended = Arc::clone(&is_stopped);
        let state = move || match activity::current() {
            _ if has_ended.load(Ordering::Relaxed) => WorkState::Ended,
            activity if activity == OPENING_DATA => WorkState::Untimed,
            progress => WorkState::Timed { progress, timeout },
        };
        let watch = move || {
            let Some(hang) = wait_for_hang(SUBJECT, state, current_stacks) else {
                return;
            };
            let advice = format!("if the script is just slow, raise {}", STARTUP_TIMEOUT.name);
            let code = report_failure(hang.diagnose(SUBJECT).hint(advice));
            // SAFETY: `_exit` has no preconditions. It skips exit handlers, which could wait for
            // the code that hangs.
            unsafe { libc::_exit(code.into()) }
        };
        let builder = thread::Builder::new().name("watchdog".to_owned());
        let thread = builder.spawn(watch)?;
        Ok(Self { thread, is_stopped })
    }

    /// Waits until the thread has ended, so that it holds no lock in a later fork.
    pub(crate) fn stop(self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        // A panic has already been reported.
        let _ = self.thread.join();
    }
}

fn current_stacks() -> Vec<ProcessStack> {
    let mut activity = activity::current();
    if activity.is_empty() {
        "being checked".clone_into(&mut activity);
    }
    stacks::collect(activity)
}
