//! Reads the last lines of a log file, for error messages.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;

use convoy_common::limits::{MAX_LAST_LINE_BYTES, MAX_LAST_LINES};

/// Enough for the maximum number of lines at their maximum length.
const TAIL_BYTES: u64 = (MAX_LAST_LINES * MAX_LAST_LINE_BYTES) as u64;

/// Returns the last lines of `log`, oldest first. Best effort: empty if the file can't be read.
pub(crate) fn last_lines(log: &Path) -> Vec<String> {
    let text = read_tail(log).unwrap_or_default();
    let lines: Vec<&str> = text
        .lines()
        .filter(|line| !line.trim().is_empty())
        .collect();
    lines
        .iter()
        .skip(lines.len().saturating_sub(MAX_LAST_LINES))
        .map(|line| sanitize(line))
        .collect()
}

fn read_tail(log: &Path) -> io::Result<String> {
    let mut file = File::open(log)?;
    let start = file.metadata()?.len().saturating_sub(TAIL_BYTES);
    file.seek(SeekFrom::Start(start))?;
    let mut bytes = Vec::new();
    file.take(TAIL_BYTES).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Removes control characters and truncates the line.
fn sanitize(line: &str) -> String {
    let line: String = line.chars().filter(|c| !c.is_control()).collect();
    line[..line.floor_char_boundary(MAX_LAST_LINE_BYTES)].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn returns_last_lines_without_control_characters() {
        let folder = tempfile::tempdir().unwrap();
        let log = folder.path().join("log");
        let text: String = (0..5_000)
            .map(|line| format!("line {line}\x1b[31m\n"))
            .collect();
        std::fs::write(&log, text + "\n\u{e9}nd").unwrap();
        let lines = last_lines(&log);
        assert_eq!(lines.len(), MAX_LAST_LINES);
        assert_eq!(lines[MAX_LAST_LINES - 2..], ["line 4999[31m", "\u{e9}nd"]);
        assert!(last_lines(&folder.path().join("missing")).is_empty());
    }
}
