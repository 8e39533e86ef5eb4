//! Detects a hang in a worker that runs without a coordinator, as for `convoy validate` and `convoy
//! replay`, and reports where it is. In a job, the leading coordinator does that.

use std::io::Write;
use std::thread;
use std::time::Duration;

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::WorkerId;
use convoy_common::stacks::{ProcessStack, group, limited};

/// Such a worker is the only one.
const WORKER: WorkerId = WorkerId(0);

const POLL_PERIOD: Duration = Duration::from_millis(200);
/// After this long without progress, a note shows the line of code that is running.
const NOTE_DELAY: Duration = Duration::from_secs(30);

/// What the watched work is doing.
pub enum WorkState<P> {
    /// The work hangs if `progress` stays the same for `timeout`.
    Timed {
        progress: P,
        timeout: Duration,
    },
    /// The work may take any time.
    Untimed,
    Ended,
}

/// Work that has made no progress for some time, and where it is.
pub struct Hang {
    waited: Duration,
    stacks: Vec<ProcessStack>,
}

impl Hang {
    /// An error about `subject`, with the stacks as its trace.
    #[must_use]
    pub fn diagnose(&self, subject: &str) -> Diagnostic {
        let groups = group(self.stacks.iter().map(|stack| (WORKER, stack)));
        let groups = Vec::from_iter(groups.iter().map(ToString::to_string));
        let mut error = Diagnostic::error(Code::WORKER_HUNG, self.summary(subject));
        error.place_mut().trace = Some(groups.join("\n"));
        error
    }

    fn summary(&self, subject: &str) -> String {
        let seconds = self.waited.as_secs();
        let location = self.location();
        format!("{subject} made no progress for {seconds} s: {location}")
    }

    /// The work may only be slow, as an import or a download is.
    fn note(&self, subject: &str) -> Diagnostic {
        let location = self.location();
        Diagnostic::note(format!("still waiting for {subject}: {location}"))
    }

    fn location(&self) -> String {
        String::from_iter(self.stacks.first().map(|stack| stack.summary(WORKER)))
    }
}

/// Polls `state` until the work hangs, or returns `None` once it has ended. `subject` names the
/// work in the note that a long pause gets.
pub fn wait_for_hang<P: PartialEq>(
    subject: &str,
    mut state: impl FnMut() -> WorkState<P>,
    stacks: impl Fn() -> Vec<ProcessStack>,
) -> Option<Hang> {
    let locate = |waited| Hang {
        waited,
        stacks: limited(stacks()),
    };
    let mut latest = None;
    // Counted in polls, so that the time for which Ctrl-Z stops the process is left out.
    let mut waited = Duration::ZERO;
    loop {
        match state() {
            WorkState::Ended => return None,
            WorkState::Untimed => latest = None,
            WorkState::Timed { progress, timeout } if latest.as_ref() == Some(&progress) => {
                waited += POLL_PERIOD;
                if waited >= timeout {
                    return Some(locate(waited));
                }
                if waited == NOTE_DELAY {
                    let note = locate(waited).note(subject);
                    // The work goes on even if nobody reads this.
                    let _ = writeln!(std::io::stderr(), "{}", note.render());
                }
            }
            WorkState::Timed { progress, .. } => {
                latest = Some(progress);
                waited = Duration::ZERO;
            }
        }
        thread::sleep(POLL_PERIOD);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each entry is the progress at one poll, or `None` for untimed work.
    fn watch(polls: &[Option<u32>]) -> Option<Diagnostic> {
        let mut polls = polls.iter().copied();
        let timeout = 2 * POLL_PERIOD;
        let state = || match polls.next() {
            Some(Some(progress)) => WorkState::Timed { progress, timeout },
            Some(None) => WorkState::Untimed,
            None => WorkState::Ended,
        };
        let stacks = || vec![ProcessStack::without_frames("waiting for a batch")];
        Some(wait_for_hang("it", state, stacks)?.diagnose("it"))
    }

    #[test]
    fn only_timed_work_without_progress_is_a_hang() {
        let polls = [Some(1), Some(1), Some(2), Some(2), None, Some(2), Some(2)];
        assert_eq!(watch(&polls), None);
        let hang = watch(&[Some(1); 3]).unwrap();
        assert_eq!(hang.code, Code::WORKER_HUNG);
        assert!(
            hang.headline.contains("worker 0 is waiting for a batch"),
            "{hang}"
        );
    }
}
