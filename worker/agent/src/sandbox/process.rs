//! The agent's handle on one worker's sandbox. The agent spawns a *launcher* process and sends it
//! the sandbox's policy over a socket. The launcher then builds the sandbox and starts the worker
//! in it.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use convoy_inputs::Store;
use convoy_sandbox::Policy;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::retry_on_intr;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

use super::LAUNCHER;
use super::scratch::Scratch;
use crate::memory::children_of;

pub(crate) struct SandboxProcess {
    socket: UnixStream,
    /// The serialized policy, which `start` sends to the launcher.
    message: Vec<u8>,
    scratch: Arc<Scratch>,
    /// A pidfd of the sandbox's first process, which ends last.
    init: Option<OwnedFd>,
    /// Set once the sandbox has started.
    worker_pid: Option<u32>,
}

impl SandboxProcess {
    /// Returns the handle and the command that starts the launcher. The command's stdin is already
    /// connected to the handle's socket.
    pub(super) fn new(policy: &Policy, scratch: Arc<Scratch>) -> io::Result<(Self, Command)> {
        let (command, socket) = convoy_sandbox::launcher(Path::new(LAUNCHER))?;
        socket.set_nonblocking(true)?;
        let process = Self {
            socket: UnixStream::from_std(socket)?,
            message: policy.message()?,
            scratch,
            init: None,
            worker_pid: None,
        };
        Ok((process, command))
    }

    pub(crate) fn temporary_folders(&self) -> [PathBuf; 2] {
        [self.scratch.on_disk.clone(), self.scratch.in_memory.clone()]
    }

    /// Sends the policy to the launcher, waits for the sandbox to start, and returns the worker's
    /// pid. Returns `None` if the launcher or the worker has already exited; the launcher's exit
    /// status then gives the reason. A second call only returns the pid.
    pub(crate) async fn start(&mut self, launcher: u32) -> Option<u32> {
        if self.worker_pid.is_some() {
            return self.worker_pid;
        }
        self.socket.write_all(&self.message).await.ok()?;
        // A byte arrives once the sandbox has started; its value is irrelevant.
        self.socket.read_u8().await.ok()?;
        // The list has all descendants. The first is the sandbox's init process, and the second is
        // the worker.
        let [init, worker, ..] = children_of(launcher)[..] else {
            return None;
        };
        let init = Pid::from_raw(init.try_into().ok()?)?;
        self.init = pidfd_open(init, PidfdFlags::empty()).ok();
        self.worker_pid = Some(worker);
        self.worker_pid
    }

    /// The socket to a worker that has one. Use it only after [`Self::start`].
    pub(crate) fn worker_socket(&self) -> io::Result<UnixStream> {
        UnixStream::from_std(self.socket.as_fd().try_clone_to_owned()?.into())
    }

    /// Call after the launcher has exited. Waits until all processes in the sandbox have exited, so
    /// that their GPUs and memory are free. Then deletes the objects in `store` that the worker
    /// reported as damaged, since the worker itself has only read access.
    pub(crate) async fn finish(self, store: Store) {
        let finish = move || {
            if let Some(init) = &self.init {
                // Errors are ignored, because the process has usually exited already.
                let _ = pidfd_send_signal(init, Signal::KILL);
                // A pidfd becomes readable when its process has exited.
                let _ = retry_on_intr(|| poll(&mut [PollFd::new(init, PollFlags::IN)], None));
            }
            store.discard_reported(&self.scratch.unpacked());
        };
        let _ = tokio::task::spawn_blocking(finish).await;
    }
}
