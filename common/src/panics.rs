//! Turns a caught panic into text for an error message.

use std::any::Any;

/// The exit code of a Rust program that panics.
pub const EXIT_PANIC: u8 = 101;

/// The message of a panic that `catch_unwind` returned.
#[must_use]
pub fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned())
        .unwrap_or_else(|| "no message".to_owned())
}
