//! A timeout for driver calls that may never return.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};

use super::Limits;
use super::driver::Device;

/// Calls [`Limits::last_resort`] unless it is dropped in time.
///
/// An abort waits for the kernels that the GPU has queued, so [`Limits::abort`] counts from their
/// end. They get [`Limits::operation`].
pub(super) struct Watchdog(Sender<Signal>);

#[derive(PartialEq, Eq)]
enum Signal {
    KernelsEnded,
    Dropped,
}

impl Watchdog {
    pub(super) fn watch(device: &Arc<Device>, limits: &Limits) -> Self {
        let (sender, signals) = channel();
        let (device, limits, ended) = (Arc::clone(device), limits.clone(), sender.clone());
        spawn("gpu-watchdog", move || {
            if times_out(&signals, &limits) {
                tracing::error!(
                    ?limits,
                    "the driver does not release the GPU after a group broke"
                );
                (limits.last_resort)();
            }
        });
        // Not on the watchdog's thread: in a driver that hangs, this blocks too.
        spawn("gpu-drain", move || {
            device.drain(None);
            // The watchdog may have ended already.
            let _ = ended.send(Signal::KernelsEnded);
        });
        Self(sender)
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        let _ = self.0.send(Signal::Dropped);
    }
}

fn times_out(signals: &Receiver<Signal>, limits: &Limits) -> bool {
    if signals.recv_timeout(limits.operation) == Ok(Signal::Dropped) {
        return false;
    }
    loop {
        match signals.recv_timeout(limits.abort) {
            Ok(Signal::KernelsEnded) => {}
            Ok(Signal::Dropped) | Err(RecvTimeoutError::Disconnected) => return false,
            Err(RecvTimeoutError::Timeout) => return true,
        }
    }
}

fn spawn(name: &str, work: impl FnOnce() + Send + 'static) {
    if let Err(error) = std::thread::Builder::new()
        .name(name.to_owned())
        .spawn(work)
    {
        tracing::warn!(%error, name, "cannot start a thread that watches the GPU's driver");
    }
}
