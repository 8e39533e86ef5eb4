//! Recognizes out-of-memory errors and panics, so that the worker can report them to its node's
//! agent through a special exit code.

use std::sync::OnceLock;

use convoy_common::exit::MemoryLimit;

/// The first memory limit that any thread ran into.
static REACHED_LIMIT: OnceLock<MemoryLimit> = OnceLock::new();

/// Installs a hook that records allocation failures that surface as panics, as in tch's infallible
/// calls.
pub(crate) fn watch_panics() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        record(panic.payload_as_str().unwrap_or_default());
        print(panic);
    }));
}

/// Remembers the limit if `error` is the first to report running out of memory.
fn record(error: &str) {
    if let Some(limit) = MemoryLimit::from_error(error) {
        REACHED_LIMIT.get_or_init(|| limit);
    }
}

/// Records `error`, and returns whether it or an earlier one reports running out of memory.
pub(crate) fn has_occurred(error: &str) -> bool {
    record(error);
    REACHED_LIMIT.get().is_some()
}

/// The exit code of a worker that ends with this error.
pub(crate) fn exit_code(error: &str) -> u8 {
    record(error);
    let code = REACHED_LIMIT.get().and_then(|limit| limit.exit_code());
    code.unwrap_or(1)
}
