//! A worker that can't allocate memory reports that to its agent by its exit code.

use std::process::ExitCode;
use std::sync::OnceLock;

use convoy_common::exit::MemoryLimit;

/// The first limit that any thread ran into.
static REACHED: OnceLock<MemoryLimit> = OnceLock::new();

/// Installs a hook that records allocation failures that surface as panics, as in tch's infallible
/// calls.
pub(crate) fn watch_panics() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        is_cause_of(panic.payload_as_str().unwrap_or_default());
        print(panic);
    }));
}

/// Whether this error, or an earlier one, reports running out of memory. Records the first that
/// does.
pub(crate) fn is_cause_of(error: &str) -> bool {
    if let Some(limit) = MemoryLimit::from_error(error) {
        REACHED.get_or_init(|| limit);
    }
    REACHED.get().is_some()
}

/// The exit code of a worker that ends with this error.
pub(crate) fn exit_code(error: &str) -> ExitCode {
    is_cause_of(error);
    let code = REACHED.get().and_then(|limit| limit.exit_code());
    code.map_or(ExitCode::FAILURE, ExitCode::from)
}
