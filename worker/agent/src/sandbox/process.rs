//! The agent's handle on one worker's sandbox, whose launcher is the agent's child.

use std::io;
use std::os::fd::OwnedFd;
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
    message: Vec<u8>,
    scratch: Arc<Scratch>,
    /// A pidfd of the sandbox's first process, which ends last.
    init: Option<OwnedFd>,
}

impl SandboxProcess {
    /// Also returns the launcher's command, with its stdin set.
    pub(super) fn new(policy: &Policy, scratch: Arc<Scratch>) -> io::Result<(Self, Command)> {
        let (command, socket) = convoy_sandbox::launcher(Path::new(LAUNCHER))?;
        socket.set_nonblocking(true)?;
        let process = Self {
            socket: UnixStream::from_std(socket)?,
            message: policy.message()?,
            scratch,
            init: None,
        };
        Ok((process, command))
    }

    pub(crate) fn temporary_folders(&self) -> [PathBuf; 2] {
        [self.scratch.on_disk.clone(), self.scratch.in_memory.clone()]
    }

    /// Lets the launcher build the sandbox, and returns the worker's pid. `None` if the launcher or
    /// the worker has ended, which the launcher's exit then explains.
    pub(crate) async fn start(&mut self, launcher: u32) -> Option<u32> {
        self.socket.write_all(&self.message).await.ok()?;
        self.socket.read_u8().await.ok()?;
        let [init, worker, ..] = children_of(launcher)[..] else {
            return None;
        };
        let init = Pid::from_raw(init.try_into().ok()?)?;
        self.init = pidfd_open(init, PidfdFlags::empty()).ok();
        Some(worker)
    }

    /// Call when the launcher has ended. Waits until all other processes have, so that their GPUs
    /// and memory are free, and deletes the objects that the worker could not.
    pub(crate) async fn finish(self, store: Store) {
        let finish = move || {
            if let Some(init) = &self.init {
                // It has usually ended.
                let _ = pidfd_send_signal(init, Signal::KILL);
                let _ = retry_on_intr(|| poll(&mut [PollFd::new(init, PollFlags::IN)], None));
            }
            store.discard_reported(&self.scratch.unpacked());
        };
        let _ = tokio::task::spawn_blocking(finish).await;
    }
}
