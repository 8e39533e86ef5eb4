//! A timeout for driver calls that may never return.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};

use super::GpuTimeouts;
use super::driver::Device;

/// Calls [`GpuTimeouts::on_hang`] unless it is dropped in time.
///
/// An abort first waits for the kernels queued on the GPU. They get [`GpuTimeouts::operation`] to
/// finish, and only then does [`GpuTimeouts::abort`] start.
pub(super) struct Watchdog(Sender<Signal>);

#[derive(PartialEq, Eq)]
enum Signal {
    KernelsEnded,
    Dropped,
}

impl Watchdog {
    pub(super) fn watch(device: &Arc<Device>, gpu_timeouts: &GpuTimeouts) -> Self {
        let (sender, signals) = channel();
        let (device, gpu_timeouts, drain_sender) =
            (Arc::clone(device), gpu_timeouts.clone(), sender.clone());
        spawn("gpu-watchdog", move || {
            if times_out(&signals, &gpu_timeouts) {
                tracing::error!(
                    limits = ?gpu_timeouts,
                    "the NVIDIA driver hung and did not release the GPU after communication \
                     between the workers failed"
                );
                (gpu_timeouts.on_hang)();
            }
        });
        // Use a separate thread, because this call blocks too if the driver hangs.
        spawn("gpu-drain", move || {
            device.drain(None);
            // The watchdog may have ended already.
            let _ = drain_sender.send(Signal::KernelsEnded);
        });
        Self(sender)
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        let _ = self.0.send(Signal::Dropped);
    }
}

/// Waits for the queued kernels and then for the watchdog to be dropped. Returns whether the second
/// wait timed out.
fn times_out(signals: &Receiver<Signal>, gpu_timeouts: &GpuTimeouts) -> bool {
    if signals.recv_timeout(gpu_timeouts.operation) == Ok(Signal::Dropped) {
        return false;
    }
    loop {
        match signals.recv_timeout(gpu_timeouts.abort) {
            // The kernels ended only after the first wait had timed out. Start this wait again.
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
        tracing::warn!(%error, name, "cannot start the watchdog thread, so a hang in the GPU driver may go undetected");
    }
}
