//! Prints the Python stacks of this process, whatever its threads are doing.
//!
//! Python's `faulthandler` can do this without the GIL, but only from a signal handler. A helper
//! thread sends the signal to itself, so that none of the script's system calls is interrupted.
#![expect(unsafe_code, reason = "std can't signal the calling thread")]

use std::io::{self, BufRead, BufReader, PipeReader, PipeWriter, Write};
use std::os::fd::AsRawFd;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use pyo3::prelude::*;

/// How long to wait for the GIL. Python code yields it within milliseconds, so a longer wait means
/// that C code is holding it.
const GIL_TIMEOUT: Duration = Duration::from_millis(700);

/// The byte that ends a dump. It can't occur inside one, because `faulthandler` escapes it.
pub(super) const END: u8 = 0;

/// The signal that triggers a dump. It skips the first real-time signals, which libraries use.
fn signal() -> i32 {
    libc::SIGRTMIN() + 11
}

pub(super) struct Dumper {
    reader: PipeReader,
    writer: PipeWriter,
    /// A thread that is still waiting for the GIL holds a clone, so that no second one is started.
    gil_waiter: Arc<()>,
}

impl Dumper {
    /// Registers the signal handler, replacing any earlier one, such as that of a parent process.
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

    /// Returns the output of `faulthandler`, which limits the number of threads and frames and the
    /// length of names. Call without holding the GIL.
    pub(super) fn dump(&mut self) -> io::Result<String> {
        let _pause = self.pause_python()?;
        let mut writer = &self.writer;
        let mut reader = BufReader::new(&self.reader);
        let mut text = Vec::new();
        // The text may exceed the pipe's capacity, so read it while another thread writes it.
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

    /// Holds the GIL until the result is dropped, so that Python's frames can't change. If the GIL
    /// can't be acquired, C code is holding it, which also keeps the frames still.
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
                // Dropping `confirm` tells the caller that the GIL is held. Now hold it until the
                // caller drops `resume`. Nothing is ever sent on either channel.
                let _ = resumed.recv();
            });
        })?;
        let _: Result<(), _> = confirmed.recv_timeout(GIL_TIMEOUT);
        Ok(resume)
    }
}
