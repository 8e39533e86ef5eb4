//! Opens a page in the user's browser.

use std::env::var_os;
use std::process::{Command, Stdio};

/// The program that opens a URL in the user's browser.
const OPEN_COMMAND: &str = if cfg!(target_os = "macos") {
    "open"
} else {
    "xdg-open"
};

/// Returns whether the opener program was started.
pub fn open_in_browser(url: &str) -> bool {
    // Without a display, a text-mode browser would take over the terminal.
    let has_display = ["DISPLAY", "WAYLAND_DISPLAY"]
        .iter()
        .any(|name| var_os(name).is_some());
    let mut command = Command::new(OPEN_COMMAND);
    command
        .arg(url)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    (has_display || cfg!(target_os = "macos")) && command.spawn().is_ok()
}
