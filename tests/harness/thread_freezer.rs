//! Freezes one thread of another process while its other threads keep running. This simulates a
//! hung device or file server.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use super::report_forbidden;

/// Reads a thread id from stdin, stops that thread with ptrace (no signal stops a single thread),
/// and waits until it exits. Uses only Python's standard library.
const FREEZE_SCRIPT: &str = "
import ctypes, os, sys
SEIZE, INTERRUPT, WALL = 0x4206, 0x4207, 0x40000000
ptrace = ctypes.CDLL(None, use_errno=True).ptrace
ptrace.argtypes, ptrace.restype = [ctypes.c_long] * 4, ctypes.c_long
print('ready', flush=True)
thread = int(sys.stdin.readline())
for request in (SEIZE, INTERRUPT):
    if ptrace(request, thread, 0, 0) != 0:
        sys.exit(os.strerror(ctypes.get_errno()))
os.waitpid(thread, WALL)
print('held', flush=True)
os.waitpid(thread, WALL)
";

/// Freezes one thread, and releases it on drop.
pub struct ThreadFreezer {
    process: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl ThreadFreezer {
    /// Starts the script and waits until it is ready, so that [`Self::freeze`] acts immediately.
    ///
    /// # Panics
    /// If Python can't be started.
    #[must_use]
    pub fn start() -> Self {
        let mut process = Command::new("python3")
            .args(["-c", FREEZE_SCRIPT])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let (input, output) = (process.stdin.take(), process.stdout.take());
        let mut freezer = Self {
            process,
            input: input.unwrap(),
            output: BufReader::new(output.unwrap()),
        };
        assert_eq!(freezer.read_line(), "ready");
        freezer
    }

    /// Freezes the thread called `name`. Returns false and reports a skip if ptrace is not
    /// permitted.
    ///
    /// # Panics
    /// If the process has no such thread.
    #[must_use]
    pub fn freeze(&mut self, pid: u32, name: &str) -> bool {
        let threads = fs::read_dir(format!("/proc/{pid}/task")).unwrap();
        let mut threads = threads.map(|thread| thread.unwrap().path());
        let has_name = |thread: &Path| {
            let comm = fs::read_to_string(thread.join("comm"));
            comm.is_ok_and(|comm| comm.trim_end() == name)
        };
        let thread = threads.find(|thread| has_name(thread));
        let thread = thread.unwrap_or_else(|| panic!("process {pid} has no thread {name}"));
        let id = thread.file_name().unwrap().to_str().unwrap();
        writeln!(self.input, "{id}").unwrap();
        let is_frozen = self.read_line() == "held";
        if !is_frozen {
            report_forbidden(
                "this machine does not permit to trace another process, so that no thread can be held",
            );
        }
        is_frozen
    }

    fn read_line(&mut self) -> String {
        let mut line = String::new();
        self.output.read_line(&mut line).unwrap();
        line.trim_end().to_owned()
    }
}

impl Drop for ThreadFreezer {
    fn drop(&mut self) {
        // Usually the script has already exited along with the thread.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
