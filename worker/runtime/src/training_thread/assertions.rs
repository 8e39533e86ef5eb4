//! Reports a kernel's failed assertion in place of its symptoms; see [`kernel_assertions`].

use convoy_common::diagnostic::Diagnostic;

use super::Event;
use super::events::WeakEventQueue;
use super::interruption::Interruption;
use crate::kernel_assertions;
use crate::session::failures::wait_until_closed;

pub(super) fn watch(events: WeakEventQueue) {
    kernel_assertions::watch();
    kernel_assertions::set_reporter(move |error| {
        convoy_output::eprint_line(Diagnostic::from_error(&error).render());
        if let Some(events) = events.upgrade() {
            events.send(error.into());
        }
        wait_until_closed();
    });
}

/// The outcome of a command or of loading, unless a kernel has failed an assertion meanwhile.
pub(super) fn review(outcome: Event) -> Event {
    let assertion = if let Event::Failed(symptom) | Event::ScriptFailed(symptom) = &outcome {
        kernel_assertions::find(Some(symptom))
    } else {
        kernel_assertions::find(None)
    };
    assertion.map_or(outcome, Event::from)
}

/// Like [`review`], for the error that has ended training.
pub(super) fn review_interruption(error: Interruption) -> Interruption {
    let symptom = Diagnostic::from_error(&error);
    kernel_assertions::find(Some(&symptom)).map_or(error, Interruption::Training)
}
