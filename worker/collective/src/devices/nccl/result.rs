//! Converts NCCL status codes to errors that name the failed operation.
#![expect(unsafe_code, reason = "FFI: texts of the library")]

use std::ffi::{CStr, c_char};

use super::sys::{self, Comm, Status, Symbols};
use crate::error::CollectiveError;

/// The state of a non-blocking NCCL call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::devices) enum Progress {
    Done,
    /// No other call may be made on the communicator until this one is done.
    Pending,
}

impl Symbols {
    /// Converts the `status` returned by `operation`. `comm` is the communicator involved, or null.
    pub(super) fn check(
        &self,
        operation: &str,
        comm: Comm,
        status: Status,
    ) -> Result<Progress, CollectiveError> {
        match status {
            sys::SUCCESS => return Ok(Progress::Done),
            sys::IN_PROGRESS => return Ok(Progress::Pending),
            _failure => {}
        }
        // SAFETY: accepts any status and returns a static string.
        let description = to_string(unsafe { (self.get_error_string)(status) });
        // SAFETY: `comm` is null or alive. NCCL owns the string, which is copied immediately.
        let details = self
            .get_last_error
            .map(|last_error| to_string(unsafe { last_error(comm) }));
        let mut message = format!("{description} (NCCL error {status})");
        if let Some(details) = details.filter(|details| !details.is_empty()) {
            message = format!("{message}: {details}");
        }
        Err(CollectiveError::device(operation, message))
    }
}

fn to_string(pointer: *const c_char) -> String {
    if pointer.is_null() {
        return String::new();
    }
    // SAFETY: NCCL returns NUL-terminated strings.
    let text = unsafe { CStr::from_ptr(pointer) };
    text.to_string_lossy().trim().to_owned()
}
