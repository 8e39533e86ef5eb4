//! Samples the node's load on a background thread, so that the agent's main loop never blocks.

use std::io;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

use convoy_common::ids::WorkerRef;

use super::driver::Driver;
use super::{NodeLoad, host, load_between};

/// How often the load is sampled. It is short enough to make changes in load visible.
pub(crate) const SAMPLE_PERIOD: Duration = Duration::from_secs(2);

/// Measures the node's load on request.
#[derive(Debug)]
pub(crate) struct Meter {
    /// A rendezvous channel, so at most one sample is in progress.
    requests: SyncSender<Vec<(WorkerRef, u32)>>,
}

impl Meter {
    /// Starts the background threads. `on_load` receives the load since the previous sample.
    ///
    /// # Errors
    /// If a thread can't be spawned.
    pub(crate) fn start(on_load: impl Fn(NodeLoad) + Send + 'static) -> io::Result<Self> {
        let driver = Driver::watch()?;
        let (requests, receiver) = sync_channel::<Vec<_>>(0);
        let measure = move || {
            let mut before = host::sample(&[]);
            while let Ok(workers) = receiver.recv() {
                let now = host::sample(&workers);
                match (&before, &now) {
                    (Ok(before), Ok(now)) => on_load(load_between(before, now, driver.devices())),
                    (_, Err(error)) => {
                        tracing::debug!(%error, "cannot read the kernel's load counters")
                    }
                    (Err(_), Ok(_)) => {}
                }
                before = now;
            }
        };
        std::thread::Builder::new()
            .name("meter".to_owned())
            .spawn(measure)?;
        Ok(Self { requests })
    }

    /// Requests a sample of the node and of these workers (with their pids), unless one is in
    /// progress.
    pub(crate) fn request_sample(&self, workers: Vec<(WorkerRef, u32)>) {
        if self.requests.try_send(workers).is_err() {
            tracing::debug!("the previous load sample is still running");
        }
    }
}
