//! Aborts the script check of `convoy new` and `convoy validate` if it hangs, and reports where. It
//! watches the *activity*, a short description of the current work. A running job does not need
//! this, because the leading coordinator detects its hangs.
#![expect(
    unsafe_code,
    reason = "std can't exit without running the handlers of libraries"
)]

use std::io::Write;
use std::thread;
use std::time::{Duration, Instant};

use convoy_common::ids::WorkerId;
use convoy_common::stacks::{ProcessStack, group, limited};
use convoy_process::STARTUP_TIMEOUT;
use convoy_step::activity;

use crate::stacks;

/// The activity while Convoy's readers list a dataset. It is exempt from the timeout.
pub(crate) const OPENING_DATA: &str = "opening the data";

/// The check runs a single worker.
const WORKER: WorkerId = WorkerId(0);

const POLL_PERIOD: Duration = Duration::from_millis(200);
/// After this long without progress, a note shows the line of code that is running.
const NOTE_DELAY: Duration = Duration::from_secs(30);

/// Starts a thread that ends this process once one activity has lasted for [`STARTUP_TIMEOUT`].
pub(crate) fn start() -> std::io::Result<()> {
    let watch = || {
        let timeout = STARTUP_TIMEOUT.get();
        wait_for_hang(timeout);
        let stacks = current_stacks();
        let groups = group(stacks.iter().map(|stack| (WORKER, stack)));
        let groups = Vec::from_iter(groups.iter().map(ToString::to_string)).join("\n");
        let error = anyhow::anyhow!(
            "{}; if the script is just slow, raise {}\n{groups}",
            describe(timeout, &stacks),
            STARTUP_TIMEOUT.name
        );
        let code = convoy_runtime::report_exit(Err(error));
        // SAFETY: `_exit` has no preconditions. It skips exit handlers, which could wait for the
        // code that hangs.
        unsafe { libc::_exit(code.into()) }
    };
    let builder = thread::Builder::new().name("watchdog".to_owned());
    builder.spawn::<_, ()>(watch).map(drop)
}

fn wait_for_hang(timeout: Duration) {
    let mut latest = String::new();
    let mut since = Instant::now();
    let mut is_noted = false;
    while since.elapsed() < timeout {
        if since.elapsed() >= NOTE_DELAY && !is_noted {
            is_noted = true;
            let note = describe(NOTE_DELAY, &current_stacks());
            // The check goes on even if nobody reads this.
            let _ = writeln!(std::io::stderr(), "note: {note}");
        }
        thread::sleep(POLL_PERIOD);
        let current = activity::current();
        if current != latest || current == OPENING_DATA {
            latest = current;
            since = Instant::now();
            is_noted = false;
        }
    }
}

fn current_stacks() -> Vec<ProcessStack> {
    let mut activity = activity::current();
    if activity.is_empty() {
        "being checked".clone_into(&mut activity);
    }
    limited(stacks::collect(activity))
}

fn describe(waited: Duration, stacks: &[ProcessStack]) -> String {
    let summary = String::from_iter(stacks.first().map(|stack| stack.summary(WORKER)));
    let seconds = waited.as_secs();
    format!("the script made no progress for {seconds} s: {summary}")
}
