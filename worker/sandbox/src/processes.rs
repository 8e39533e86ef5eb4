//! The two helper processes of a sandbox. The *launcher* creates the namespaces; the *init* is pid
//! 1 inside them and starts the program. Together they forward the parent's `SIGTERM` to the
//! program, and the program's exit status to the parent. Both are single-threaded, as `unshare`
//! requires.

use std::ffi::c_int;
use std::io::stdin;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitCode, Stdio};
use std::{env, fs};

use anyhow::{Context, Result, ensure};
use convoy_output::eprint_line;
use convoy_process::{Signal, die_with_parent, signal_process};
use nix::sched::{CloneFlags, unshare};
use rustix::process::{
    DumpableBehavior, Resource, Rlimit, WaitOptions, getgid, getrlimit, getuid,
    set_dumpable_behavior, set_parent_process_death_signal, setrlimit, wait,
};
use signal_hook::consts::{SIGCHLD, SIGHUP, SIGINT, SIGTERM, SIGUSR1};
use signal_hook::iterator::exfiltrator::WithOrigin;
use signal_hook::iterator::{Signals, SignalsInfo};

use crate::policy::{Policy, Program};
use crate::{mounts, restrictions};

pub(crate) const LAUNCHER_ARGUMENT: &str = "sandbox";
const INIT_ARGUMENT: &str = "sandbox-init";

pub(crate) const ERROR_PREFIX: &str = "error: the sandbox failed: ";

/// If a signal kills the program, the init exits with this plus the signal's number, as shells do.
/// Pid 1 can't kill itself with the signal.
const SIGNAL_EXIT_BASE: c_int = 128;
/// The highest standard (not real-time) signal.
const MAX_SIGNAL: c_int = 31;

/// The user and group id of a program that root starts. With id 0, it would keep its capabilities.
const NOBODY: u32 = 65_534;

/// Runs the launcher or the init if this process was started as one, and returns its exit code.
#[must_use]
pub fn run_if_requested() -> Option<ExitCode> {
    let words = env::args_os().skip(1);
    let words = Vec::from_iter(words.map(|word| word.to_string_lossy().into_owned()));
    let result = match words.as_slice() {
        // The ignored word is `PARENT_PID_FLAG`.
        [role, _, parent] if role == LAUNCHER_ARGUMENT => launch(parent.parse().ok()?),
        [role, user, group] if role == INIT_ARGUMENT => {
            init(user.parse().ok()?, group.parse().ok()?)
        }
        _ => return None,
    };
    let code = result.unwrap_or_else(|error| {
        eprint_line(format_args!("{ERROR_PREFIX}{error:#}"));
        1
    });
    Some(u8::try_from(code).unwrap_or(1).into())
}

fn launch(parent: u32) -> Result<c_int> {
    die_with_parent(parent, Signal::KILL)?;
    close_inherited_files()?;
    // Wait for the first byte of `Policy::message`, which the parent sends after it has put this
    // process into its cgroup. The init reads the rest.
    let count = rustix::io::read(stdin(), &mut [0])?;
    ensure!(count == 1, "no sandbox policy was received");
    // A core dump would be handled outside the sandbox.
    lower_limit(Resource::Core, 0)?;
    // The ids that the program will have. The launcher and the init first become root (0, 0) in an
    // outer user namespace, which lets the init mount file systems.
    let ids = [getuid().as_raw(), getgid().as_raw()];
    let ids = ids.map(|id| if id == 0 { NOBODY } else { id }.to_string());
    enter_user_namespace(0, 0)?;
    unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWPID | CloneFlags::CLONE_NEWIPC)
        .context("cannot create mount, PID and IPC namespaces")?;
    let mut signals = SignalsInfo::<WithOrigin>::new([SIGCHLD, SIGHUP, SIGINT, SIGTERM])?;
    let mut init = Command::new("/proc/self/exe")
        .arg(INIT_ARGUMENT)
        .args(ids)
        .spawn()
        .context("cannot start the sandbox's init process")?;
    let status = loop {
        if let Some(status) = init.try_wait()? {
            break status;
        }
        for origin in signals.wait() {
            // Inside the PID namespace, all outside senders look alike. So forward only the
            // parent's SIGTERM, as SIGUSR1. A signal sent to the whole process group is left to the
            // parent.
            let sender = origin.process.map(|process| process.pid.unsigned_abs());
            if origin.signal == SIGTERM && sender == Some(parent) {
                signal_process(init.id(), Signal::USR1)?;
            }
        }
    };
    // If a signal killed the program, die of the same signal so that the parent sees it.
    let code = status.code().unwrap_or(1);
    let signal = status.signal().unwrap_or(code - SIGNAL_EXIT_BASE);
    if (1..=MAX_SIGNAL).contains(&signal) {
        die_of(signal);
    }
    Ok(code)
}

/// Raises `signal` with its default action. Returns only if that does not terminate the process.
fn die_of(signal: c_int) {
    let stops = [libc::SIGSTOP, libc::SIGTSTP, libc::SIGTTIN, libc::SIGTTOU];
    if !stops.contains(&signal) {
        let _ = signal_hook::low_level::emulate_default_handler(signal);
    }
}

fn init(user: u32, group: u32) -> Result<c_int> {
    let mut signals = Signals::new([SIGCHLD, SIGUSR1])?;
    set_parent_process_death_signal(Some(Signal::KILL))?;
    let mut line = String::new();
    stdin().read_line(&mut line)?;
    let policy: Policy =
        serde_json::from_str(&line).context("internal error: cannot parse the sandbox policy")?;
    let paths = mounts::enter(&policy)?;
    // The mounts belong to the outer user namespace, so nothing in this one can change them.
    enter_user_namespace(user, group)?;
    // Keeps the program out of this process's memory and open files.
    set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    lower_limit(Resource::Nproc, policy.max_processes)?;
    restrictions::apply(&paths, &policy.closed_ports)?;
    let program = policy.program.as_ref().map(start).transpose()?;
    // Report readiness. This fails if the launcher's parent died before this process had set its
    // parent-death signal, so no orphan is left running.
    rustix::io::write(stdin(), b"\n").context("the parent process has exited")?;
    let Some(program) = program else {
        return Ok(0);
    };
    loop {
        if let Some(code) = reap_children(program)? {
            return Ok(code);
        }
        if signals.wait().any(|signal| signal == SIGUSR1) {
            signal_process(program, Signal::TERM)?;
        }
    }
}

fn start(program: &Program) -> Result<u32> {
    let input = if program.has_socket {
        Stdio::inherit()
    } else {
        Stdio::null()
    };
    let child = Command::new(&program.path)
        .args(&program.arguments)
        .env_clear()
        .envs(&program.environment)
        .current_dir(&program.working_dir)
        .stdin(input)
        .spawn()
        .with_context(|| format!("cannot start {}", program.path.display()))?;
    Ok(child.id())
}

/// Reaps all ended children, including orphans. Returns the exit code of `program` if it has ended.
fn reap_children(program: u32) -> Result<Option<c_int>> {
    while let Some((pid, status)) = wait(WaitOptions::NOHANG)? {
        if pid.as_raw_nonzero().get().unsigned_abs() == program {
            let signal = status.terminating_signal();
            let signal_code = signal.map(|signal| SIGNAL_EXIT_BASE + signal);
            return Ok(signal_code.or(status.exit_status()).or(Some(1)));
        }
    }
    Ok(None)
}

/// Moves into a new user namespace, in which this process has these ids.
fn enter_user_namespace(user: u32, group: u32) -> Result<()> {
    let files = [
        ("setgroups", "deny".to_owned()),
        ("uid_map", format!("{user} {} 1", getuid().as_raw())),
        ("gid_map", format!("{group} {} 1", getgid().as_raw())),
    ];
    unshare(CloneFlags::CLONE_NEWUSER).context("cannot create a user namespace")?;
    for (name, content) in files {
        fs::write(format!("/proc/self/{name}"), content)
            .with_context(|| format!("cannot write the {name} of a user namespace"))?;
    }
    Ok(())
}

/// Closes inherited file descriptors. The parent may itself have inherited some that are not marked
/// close-on-exec.
fn close_inherited_files() -> Result<()> {
    let entries = fs::read_dir("/proc/self/fd").context("cannot list open file descriptors")?;
    let numbers = entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    let numbers: Vec<c_int> = numbers.collect();
    for number in numbers.into_iter().filter(|number| *number > 2) {
        // One descriptor belonged to the listing itself, and is already closed.
        let _ = nix::unistd::close(number);
    }
    Ok(())
}

fn lower_limit(resource: Resource, limit: u64) -> Result<()> {
    let current = Some(getrlimit(resource).maximum.unwrap_or(limit).min(limit));
    let maximum = current;
    Ok(setrlimit(resource, Rlimit { current, maximum })?)
}
