//! Prints worker logs. The logs of several workers are interleaved line by line, and each line is
//! prefixed with its worker id. A single log that is written to a pipe is passed through unchanged.

use std::io::{self, Stdout, Write, stdout};

use convoy_output::TerminalWriter;

/// Lines are buffered so that logs don't mix within a line. Longer lines are split.
const MAX_LINE_BYTES: usize = 64 << 10;

#[derive(Debug)]
pub(super) struct Printer<W = TerminalWriter<Stdout>> {
    out: W,
    prefix_lines: bool,
}

/// The incomplete last line of a log.
#[derive(Debug, Default)]
pub(super) struct LineBuffer(Vec<u8>);

impl Printer {
    /// With `prefix_lines`, each line starts with its worker id.
    pub(super) fn for_stdout(prefix_lines: bool) -> Self {
        Self::new(TerminalWriter::new(stdout()), prefix_lines)
    }
}

impl<W: Write> Printer<W> {
    fn new(out: W, prefix_lines: bool) -> Self {
        Self { out, prefix_lines }
    }

    /// Prints a chunk of a worker's log. Fails if the output is closed.
    pub(super) fn print(
        &mut self,
        worker: u32,
        line: &mut LineBuffer,
        bytes: &[u8],
    ) -> io::Result<()> {
        if !self.prefix_lines {
            self.out.write_all(bytes)?;
            return self.out.flush();
        }
        for piece in bytes.split_inclusive(|byte| matches!(byte, b'\n' | b'\r')) {
            // A progress bar redraws its line with `\r`, and writes `\n` only when it is full.
            // Print each redraw without waiting for the newline.
            if line.0.ends_with(b"\r") && piece != b"\n" {
                write!(self.out, "worker {worker}: ")?;
                self.out.write_all(&line.0)?;
                line.0.clear();
            }
            line.0.extend_from_slice(piece);
            if piece.ends_with(b"\n") || line.0.len() >= MAX_LINE_BYTES {
                self.end_line(worker, line)?;
            }
        }
        self.out.flush()
    }

    /// Flushes an unterminated last line at the end of a log.
    pub(super) fn finish(&mut self, worker: u32, line: &mut LineBuffer) -> io::Result<()> {
        if line.0.is_empty() {
            return Ok(());
        }
        self.end_line(worker, line)?;
        self.out.flush()
    }

    fn end_line(&mut self, worker: u32, line: &mut LineBuffer) -> io::Result<()> {
        write!(self.out, "worker {worker}: ")?;
        self.out.write_all(&line.0)?;
        if !line.0.ends_with(b"\n") {
            self.out.write_all(b"\n")?;
        }
        line.0.clear();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_bar_is_shown_before_its_line_ends() {
        let mut printer = Printer::new(Vec::new(), true);
        let mut line = LineBuffer::default();
        for chunk in ["start\r", "\n10%", "\r20%"] {
            printer.print(1, &mut line, chunk.as_bytes()).unwrap();
        }
        assert_eq!(printer.out, b"worker 1: start\r\nworker 1: 10%\r");
    }

    #[test]
    fn lines_of_several_logs_are_prefixed_and_not_mixed() {
        let mut out = Vec::new();
        let mut printer = Printer::new(&mut out, true);
        let (mut first, mut second) = (LineBuffer::default(), LineBuffer::default());
        printer.print(0, &mut first, b"one\ntw").unwrap();
        printer.print(1, &mut second, b"\nother").unwrap();
        printer.print(0, &mut first, b"o\n").unwrap();
        printer.finish(0, &mut first).unwrap();
        printer.finish(1, &mut second).unwrap();
        assert_eq!(
            String::from_utf8(out).unwrap(),
            "worker 0: one\nworker 1: \nworker 0: two\nworker 1: other\n"
        );
    }

    #[test]
    fn single_log_is_unchanged_and_overlong_line_is_split() {
        let mut out = Vec::new();
        let mut line = LineBuffer::default();
        Printer::new(&mut out, false)
            .print(0, &mut line, b"\xff\n x")
            .unwrap();
        assert_eq!(out, b"\xff\n x");
        let mut out = Vec::new();
        let mut printer = Printer::new(&mut out, true);
        printer
            .print(3, &mut line, &[b'x'; MAX_LINE_BYTES])
            .unwrap();
        assert!(line.0.is_empty(), "nothing is held");
        assert!(out.starts_with(b"worker 3: x") && out.ends_with(b"x\n"));
    }
}
