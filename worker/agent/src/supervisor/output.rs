//! Forwards the output of a rank (one process of a job's command) to the worker's log, and keeps
//! the end of that output to explain a failure.

use std::io::{self, PipeReader, Read, Write};
use std::time::SystemTime;

use convoy_common::limits::{MAX_LAST_LINE_BYTES, MAX_LAST_LINES};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

const TRACEBACK: &str = "Traceback (most recent call last):";
/// How much output is kept at least. It fits a long traceback and the warnings that follow it.
const MAX_TAIL_BYTES: usize = 64 << 10;
/// How long to wait for the rest of an incomplete line. Unbuffered Python writes a line in pieces,
/// and forwarding them at once would mix the lines of different ranks.
const LINE_TIMEOUT: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: 100_000_000,
};

/// The most recent output of a rank.
#[derive(Debug, Default)]
pub(super) struct Tail {
    bytes: Vec<u8>,
    /// When the last traceback began.
    pub(super) traceback_at: Option<SystemTime>,
}

/// Copies `pipe` to stderr line by line, until all writers have closed the pipe.
pub(super) fn forward(mut pipe: PipeReader) -> Tail {
    let mut tail = Tail::default();
    // The start of a line whose end has not arrived yet.
    let mut pending = Vec::new();
    let mut buffer = [0; 8192];
    loop {
        let is_silent = || {
            poll(
                &mut [PollFd::new(&pipe, PollFlags::IN)],
                Some(&LINE_TIMEOUT),
            ) == Ok(0)
        };
        // Forward an incomplete line if it is very long, or if nothing follows it in time.
        if !pending.is_empty() && (pending.len() >= buffer.len() || is_silent()) {
            tail.write(&std::mem::take(&mut pending));
        }
        match pipe.read(&mut buffer) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Ok(0) | Err(_) => break,
            Ok(count) => pending.extend_from_slice(&buffer[..count]),
        }
        // Forward all complete lines.
        if let Some(end) = pending.iter().rposition(|byte| b"\r\n".contains(byte)) {
            tail.write(pending.drain(..=end).as_slice());
        }
    }
    tail.write(&pending);
    tail
}

impl Tail {
    fn write(&mut self, bytes: &[u8]) {
        // Ignore write errors and keep reading, so that a full disk does not block the rank.
        let _ = io::stderr().write_all(bytes);
        self.record(bytes);
    }

    fn record(&mut self, bytes: &[u8]) {
        if String::from_utf8_lossy(bytes).contains(TRACEBACK) {
            self.traceback_at = Some(SystemTime::now());
        }
        self.bytes.extend_from_slice(bytes);
        if self.bytes.len() > 2 * MAX_TAIL_BYTES {
            self.bytes.drain(..MAX_TAIL_BYTES);
        }
    }

    /// The last lines of output. If there is a traceback, lines before the latest one are omitted.
    pub(super) fn last_lines(&self) -> Vec<String> {
        let lines = self.lines_since_traceback();
        let first = lines.len().saturating_sub(MAX_LAST_LINES);
        lines[first..].to_vec()
    }

    /// The line with which the last traceback ends, such as `ValueError: bad label`.
    pub(super) fn exception(&self) -> Option<String> {
        let lines = self.lines_since_traceback();
        let (header, rest) = lines.split_first()?;
        // PyTorch may prefix each line, for example with `[rank3]: `. After that prefix, the
        // exception is the first line that is not indented.
        let prefix = header.strip_suffix(TRACEBACK)?;
        let mut rest = rest
            .iter()
            .map(|line| line.strip_prefix(prefix).unwrap_or(line));
        rest.find(|line| !line.starts_with(' ')).map(str::to_owned)
    }

    fn lines_since_traceback(&self) -> Vec<String> {
        let text = String::from_utf8_lossy(&self.bytes);
        // A progress bar redraws its line with `\r`, so keep only the last version of each line.
        let lines = text.lines().filter_map(|line| line.rsplit('\r').next());
        let lines = Vec::from_iter(lines.filter(|line| !line.trim().is_empty()));
        let first = lines.iter().rposition(|line| line.ends_with(TRACEBACK));
        let shorten =
            |line: &&str| line[..line.floor_char_boundary(MAX_LAST_LINE_BYTES)].to_owned();
        lines[first.unwrap_or(0)..].iter().map(shorten).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exception_is_found_behind_a_rank_prefix_and_before_later_warnings() {
        let mut tail = Tail::default();
        tail.record(b"epoch 1\n");
        assert_eq!(tail.exception(), None);
        tail.record(b"[rank3]: Traceback (most recent call last):\n[rank3]:   File \"a.py\"\n");
        tail.record(b"[rank3]: ValueError: bad label\nwarning: group was not destroyed\n");
        assert_eq!(tail.exception().unwrap(), "ValueError: bad label");
        assert_eq!(tail.last_lines().len(), 4);
    }

    #[test]
    fn endless_output_keeps_a_bounded_tail() {
        let mut tail = Tail::default();
        for _ in 0..100 {
            tail.record("é".repeat(4_001).as_bytes());
        }
        assert!(tail.bytes.len() <= 2 * MAX_TAIL_BYTES);
        assert!(tail.last_lines()[0].len() <= MAX_LAST_LINE_BYTES);
    }
}
