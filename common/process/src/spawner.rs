//! Spawns child processes from one long-lived thread, and reaps them.

use std::io;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::thread;

use rustix::process::Pid;

use crate::child::Child;
use crate::exit::ExitDescription;

/// The argument that the spawner appends, followed by the pid of the parent; see
/// [`die_with_parent`](crate::die_with_parent).
pub const PARENT_PID_FLAG: &str = "--parent-pid";

/// A child could not be started.
#[derive(Debug, thiserror::Error)]
pub enum SpawnError {
    /// The program could not be run.
    #[error("cannot start {program}: {source}")]
    Program { program: PathBuf, source: io::Error },
    /// The spawner thread or a waiter thread could not be started.
    #[error("cannot start the thread that {purpose}: {source}")]
    Thread {
        purpose: &'static str,
        source: io::Error,
    },
}

type OnExit = Box<dyn FnOnce(&ExitDescription) + Send>;

struct Request {
    command: Command,
    on_exit: OnExit,
    reply: mpsc::SyncSender<Result<Child, SpawnError>>,
}

/// Spawns children. Linux ties the parent-death signal to the *thread* that forked, so all children
/// are forked by one thread that never exits. Start one spawner per process and clone it.
#[derive(Clone, Debug)]
pub struct Spawner {
    requests: mpsc::Sender<Request>,
}

impl Spawner {
    /// Starts the thread.
    ///
    /// # Errors
    /// If the thread can't be started.
    pub fn start() -> Result<Self, SpawnError> {
        let (requests, receiver) = mpsc::channel();
        // The thread holds a sender so that it never exits, which would kill the children.
        let keep_alive = requests.clone();
        thread::Builder::new()
            .name("spawner".to_owned())
            .spawn(move || {
                let _keep_alive = keep_alive;
                serve(&receiver);
            })
            .map_err(|source| SpawnError::Thread {
                purpose: "starts child processes",
                source,
            })?;
        Ok(Self { requests })
    }

    /// Starts `command` with `--parent-pid PID` appended, a null stdin and its own process group.
    /// Ctrl-C therefore reaches only the parent, which can stop its children gracefully. `on_exit`
    /// is called once, on a dedicated thread, after the child has been reaped.
    ///
    /// Blocks for the few milliseconds of fork and exec.
    ///
    /// # Errors
    /// If the program can't be run; `on_exit` is not called then.
    pub fn spawn(
        &self,
        mut command: Command,
        on_exit: impl FnOnce(&ExitDescription) + Send + 'static,
    ) -> Result<Child, SpawnError> {
        command.stdin(Stdio::null());
        self.spawn_with_input(command, on_exit)
    }

    /// Like [`Spawner::spawn`], but keeps the stdin configured on `command`, such as a pipe.
    ///
    /// # Errors
    /// As [`Spawner::spawn`].
    pub fn spawn_with_input(
        &self,
        command: Command,
        on_exit: impl FnOnce(&ExitDescription) + Send + 'static,
    ) -> Result<Child, SpawnError> {
        let program = PathBuf::from(command.get_program());
        let (reply, reply_receiver) = mpsc::sync_channel(1);
        let request = Request {
            command,
            on_exit: Box::new(on_exit),
            reply,
        };
        let spawner_gone = || SpawnError::Program {
            program,
            source: io::Error::other(
                "internal error: the thread that starts child processes has exited",
            ),
        };
        if self.requests.send(request).is_err() {
            return Err(spawner_gone());
        }
        reply_receiver
            .recv()
            .unwrap_or_else(|_| Err(spawner_gone()))
    }
}

fn serve(requests: &mpsc::Receiver<Request>) {
    for request in requests {
        // The child is reaped even if the caller is gone.
        let _ = request.reply.send(start(request.command, request.on_exit));
    }
}

fn start(mut command: Command, on_exit: OnExit) -> Result<Child, SpawnError> {
    command
        .arg(PARENT_PID_FLAG)
        .arg(std::process::id().to_string())
        .process_group(0);

    // Start the waiter first, so that a child never exists without one.
    let (child_sender, child_receiver) = mpsc::sync_channel::<(Child, std::process::Child)>(1);
    thread::Builder::new()
        .name("child-waiter".to_owned())
        .spawn(move || {
            if let Ok((child, process)) = child_receiver.recv() {
                on_exit(&child.reap(process));
            }
        })
        .map_err(|source| SpawnError::Thread {
            purpose: "waits for a child process",
            source,
        })?;
    let process = command.spawn().map_err(|source| SpawnError::Program {
        program: PathBuf::from(command.get_program()),
        source,
    })?;
    let child = Child::new(Pid::from_child(&process));
    // Can't fail: the waiter blocks until it receives this.
    let _ = child_sender.send((child.clone(), process));
    Ok(child)
}
