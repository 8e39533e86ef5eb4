//! Runs a health check, or a command of a build that has no sandbox. Both may start further
//! processes, which a signal on the death of the parent would not reach. So the agent's own
//! executable runs in between as the *reaper*, and adopts all their orphans.
//!
//! The reaper's standard input is a pipe from the agent. One byte starts the command, and the end
//! of the input kills it. The kernel closes that pipe however the agent exits.
//!
//! **Invariant:** the reaper exits only after all its descendants have exited.

use std::io::{self, PipeWriter, Read, Write};
use std::os::unix::process::ExitStatusExt;
use std::process::{self, Command, ExitCode, ExitStatus};
use std::time::Duration;
use std::{env, thread};

use convoy_output::eprint_line;
use convoy_process::{PARENT_PID_FLAG, Signal, listen_for_shutdown, signal_process};
use rustix::io::{Errno, retry_on_intr};
use rustix::process::{Pid, WaitOptions, getpid, set_child_subreaper, wait};

use crate::memory::children_of;
use crate::tied_process;

/// The first argument of a reaper. The program and its arguments follow, and then `--parent-pid
/// PID`.
const ARGUMENT: &str = "reap";
/// How often descendants are killed again, since they may still be starting others.
const KILL_PERIOD: Duration = Duration::from_millis(10);
/// Shells add this to the number of the signal that killed a process.
const SIGNAL_EXIT_BASE: i32 = 128;

/// The agent's handle on a reaper. Dropping it kills the command with all its descendants.
pub(crate) struct Reaper(PipeWriter);

impl Reaper {
    /// Returns the handle, and the command for the agent's spawner that runs `inner`.
    pub(crate) fn new(inner: &Command) -> io::Result<(Self, Command)> {
        let (reader, writer) = io::pipe()?;
        let mut command = Command::new("/proc/self/exe");
        command
            .arg(ARGUMENT)
            .arg(inner.get_program())
            .args(inner.get_args())
            .stdin(reader);
        let variables = inner.get_envs();
        command.envs(variables.filter_map(|(name, value)| Some((name, value?))));
        if let Some(folder) = inner.get_current_dir() {
            command.current_dir(folder);
        }
        Ok((Self(writer), command))
    }

    /// Starts the command. Call this once the reaper is in its cgroup, which children inherit.
    pub(crate) fn start(&mut self) {
        // This fails only if the reaper has exited, and its exit status then gives the reason.
        let _ = self.0.write_all(&[0]);
    }
}

/// Runs as a reaper if the command line asks for that. Returns `None` otherwise.
pub(crate) fn run_if_requested() -> Option<ExitCode> {
    let words = Vec::from_iter(env::args_os().skip(1));
    let [role, program, arguments @ .., _, _] = words.as_slice() else {
        return None;
    };
    if role != ARGUMENT {
        return None;
    }
    let result = run(Command::new(program).args(arguments));
    kill_descendants_and_wait();
    let code = match result {
        Ok(status) => status
            .code()
            .or(status.signal().map(|signal| SIGNAL_EXIT_BASE + signal)),
        Err(error) => {
            eprint_line(format_args!("cannot run {}: {error}", program.display()));
            None
        }
    };
    let code = code.and_then(|code| u8::try_from(code).ok());
    Some(code.map_or(ExitCode::FAILURE, ExitCode::from))
}

fn run(inner: &Command) -> io::Result<ExitStatus> {
    set_child_subreaper(Some(getpid()))?;
    io::stdin().read_exact(&mut [0])?;
    let mut command = tied_process::command(inner);
    command.args([PARENT_PID_FLAG, &process::id().to_string()]);
    let child = Pid::from_child(&command.spawn()?);
    listen_for_shutdown(|_| kill_descendants())?;
    thread::Builder::new().spawn(|| {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        kill_descendants();
    })?;
    // This also collects the orphans that end meanwhile.
    loop {
        if let Some((pid, status)) = retry_on_intr(|| wait(WaitOptions::empty()))?
            && pid == child
        {
            return Ok(ExitStatus::from_raw(status.as_raw()));
        }
    }
}

fn kill_descendants() {
    for pid in children_of(process::id()) {
        // Errors are ignored, because the process may have exited in the meantime.
        let _ = signal_process(pid, Signal::KILL);
    }
}

fn kill_descendants_and_wait() {
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some(_)) | Err(Errno::INTR) => {}
            Ok(None) => {
                kill_descendants();
                thread::sleep(KILL_PERIOD);
            }
            // There are no children.
            Err(_) => return,
        }
    }
}
