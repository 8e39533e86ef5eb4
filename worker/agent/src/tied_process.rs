//! Starts an arbitrary program so that it is killed when its parent dies. On Linux, a process can
//! only request this for itself. So the agent's own executable runs first as a wrapper, makes the
//! request, and then replaces itself with the program through `exec`.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode, Stdio};

use convoy_output::eprint_line;
use convoy_process::{Signal, die_with_parent};

/// The first argument of the wrapper. The program and its arguments follow, and then `--parent-pid
/// PID`.
pub(crate) const ARGUMENT: &str = "exec";
/// The exit codes that shells use for a missing program and for one that can't be executed.
const EXIT_NOT_FOUND: u8 = 127;
const EXIT_NOT_EXECUTABLE: u8 = 126;

/// Wraps `inner`. The caller appends the parent's pid, as the agent's spawner does.
pub(crate) fn command(inner: &Command) -> Command {
    let mut command = Command::new("/proc/self/exe");
    command
        .arg(ARGUMENT)
        .arg(inner.get_program())
        .args(inner.get_args())
        .stdin(Stdio::null());
    command.envs(
        inner
            .get_envs()
            .filter_map(|(name, value)| Some((name, value?))),
    );
    if let Some(folder) = inner.get_current_dir() {
        command.current_dir(folder);
    }
    command
}

/// Returns only if `program` can't be run.
pub(crate) fn exec(parent: u32, program: &str, arguments: &[String]) -> anyhow::Result<ExitCode> {
    die_with_parent(parent, Signal::KILL)?;
    // `exec` replaces this process, and returns only on failure.
    let error = Command::new(program).args(arguments).exec();
    eprint_line(format_args!("cannot run {program:?} on this node: {error}"));
    let is_missing = error.kind() == io::ErrorKind::NotFound;
    Ok(ExitCode::from(if is_missing {
        EXIT_NOT_FOUND
    } else {
        EXIT_NOT_EXECUTABLE
    }))
}
