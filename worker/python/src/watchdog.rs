//! Aborts the script check of `convoy new` and `convoy validate` if it hangs, and reports where. It
//! watches the *activity*, a short description of the current work. A running job does not need
//! this, because the leading coordinator detects its hangs.
#![expect(
    unsafe_code,
    reason = "std can't exit without running the handlers of libraries"
)]

use std::thread;

use convoy_common::diagnostic::Diagnostic;
use convoy_common::stacks::ProcessStack;
use convoy_process::STARTUP_TIMEOUT;
use convoy_runtime::watchdog::{WorkState, wait_for_hang};
use convoy_step::activity;

use crate::stacks;

/// The activity while Convoy's readers list a dataset. It is exempt from the timeout.
pub(crate) const OPENING_DATA: &str = "opening the data";

const SUBJECT: &str = "the script";

/// Starts a thread that ends this process once one activity has lasted for [`STARTUP_TIMEOUT`].
/// `report_failure` returns the exit code.
pub(crate) fn start(
    report_failure: impl FnOnce(Diagnostic) -> u8 + Send + 'static,
) -> std::io::Result<()> {
    let timeout = STARTUP_TIMEOUT.get();
    let state = move || match activity::current() {
        activity if activity == OPENING_DATA => WorkState::Untimed,
        progress => WorkState::Timed { progress, timeout },
    };
    let watch = move || {
        let Some(hang) = wait_for_hang(SUBJECT, state, current_stacks) else {
            return;
        };
        let advice = format!("if the script is just slow, raise {}", STARTUP_TIMEOUT.name);
        let code = report_failure(hang.diagnose(SUBJECT).hint(advice));
        // SAFETY: `_exit` has no preconditions. It skips exit handlers, which could wait for the
        // code that hangs.
        unsafe { libc::_exit(code.into()) }
    };
    let builder = thread::Builder::new().name("watchdog".to_owned());
    builder.spawn::<_, ()>(watch).map(drop)
}

fn current_stacks() -> Vec<ProcessStack> {
    let mut activity = activity::current();
    if activity.is_empty() {
        "being checked".clone_into(&mut activity);
    }
    stacks::collect(activity)
}
