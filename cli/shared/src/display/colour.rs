//! Decides whether to colour the output. Colour is never the only way that information is conveyed.

use std::env::var_os;
use std::ffi::OsStr;
use std::io::{IsTerminal, stdout};

/// True if stdout is a terminal that supports colour and the conventional `NO_COLOR` variable is
/// unset or empty.
pub fn is_enabled() -> bool {
    let (no_color, term) = (var_os("NO_COLOR"), var_os("TERM"));
    stdout().is_terminal() && env_allows_colour(no_color.as_deref(), term.as_deref())
}

fn env_allows_colour(no_color: Option<&OsStr>, term: Option<&OsStr>) -> bool {
    let is_disabled = no_color.is_some_and(|value| !value.is_empty());
    !is_disabled && term.is_none_or(|term| term != "dumb")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn non_empty_no_color_or_dumb_terminal_disables_colour() {
        let allowed = |no_color: Option<&str>, term: &str| {
            env_allows_colour(no_color.map(OsStr::new), Some(OsStr::new(term)))
        };
        assert!(allowed(None, "xterm"));
        assert!(allowed(Some(""), "xterm"));
        assert!(!allowed(Some("0"), "xterm"));
        assert!(!allowed(None, "dumb"));
    }
}
