//! Prints the Python stacks of this process, whatever its threads are doing.
//!
//! `faulthandler` needs no GIL, but can be called only through a signal. A thread of ours sends
//! that to itself, so that no system call of the script is interrupted.
#![expect(unsafe_code, reason = "std can't signal the calling thread")]

use std::io::{self, BufRead, BufReader, PipeReader, PipeWriter, Write};
use std::os::fd::AsRawFd;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use pyo3::prelude::*;

/// Python code yields the GIL within milliseconds. After this, C code is holding it.
const GIL_TIMEOUT: Duration = Duration::from_millis(700);

/// Ends a dump. `faulthandler` escapes it.
pub(super) const END: u8 = 0;

/// The signal that triggers a dump. It skips the first real-time signals, which libraries use.
fn signal() -> i32 {
    libc::SIGRTMIN() + 11
}

pub(super) struct Dumper {
    reader: PipeReader,
    writer: PipeWriter,
    /// A thread that waits for the GIL holds a clone.
    gil_waiter: Arc<()>,
}

impl Dumper {
    /// Replaces any earlier one, such as that of a parent process.
    pub(super) fn install(py: Python<'_>) -> PyResult<Self> {
        let (reader, writer) = io::pipe()?;
        py.import("faulthandler")?
            .call_method1("register", (signal(), writer.as_raw_fd()))?;
        Ok(Self {
            reader,
            writer,
            gil_waiter: Arc::default(),
        })
    }

    /// The text of `faulthandler`, which limits its threads, calls and names. Call it without the
    /// GIL.
    pub(super) fn dump(&mut self) -> io::Result<String> {
        let _pause = self.pause_python()?;
        let mut writer = &self.writer;
        let mut reader = BufReader::new(&self.reader);
        let mut text = Vec::new();
        // The text may be longer than the pipe, so it is read meanwhile.
        thread::scope(|scope| {
            thread::Builder::new().spawn_scoped(scope, move || {
                // SAFETY: `install` has set a handler, which only reads Python's frames.
                unsafe { libc::raise(signal()) };
                writer.write_all(&[END])
            })?;
            reader.read_until(END, &mut text)
        })?;
        text.pop();
        Ok(String::from_utf8_lossy(&text).into_owned())
    }

    /// Keeps frames from changing until the result is dropped, by holding the GIL. If that can't
    /// be had, the C code that holds it has the same effect.
    fn pause_python(&self) -> io::Result<mpsc::Sender<()>> {
        let (resume, resumed) = mpsc::channel();
        if Arc::strong_count(&self.gil_waiter) > 1 {
            return Ok(resume);
        }
        let (confirm, confirmed) = mpsc::channel();
        let waiter = Arc::clone(&self.gil_waiter);
        thread::Builder::new().spawn(move || {
            Python::attach(|_| {
                drop(waiter);
                drop(confirm);
                // Nothing is ever sent on either channel: dropping an end is the message.
                let _ = resumed.recv();
            });
        })?;
        let _: Result<(), _> = confirmed.recv_timeout(GIL_TIMEOUT);
        Ok(resume)
    }
}
