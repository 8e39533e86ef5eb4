//! Sends workers the faults that they cause inside their own processes. Each worker subscribes
//! through the relay when it starts.

use std::collections::BTreeMap;
use std::io;
use std::sync::Mutex;

use convoy_common::ids::WorkerRef;
use convoy_common::relay::WorkerFault;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::mpsc;

use super::processes::ProcessError;
use crate::sync::locked;

/// A worker reads its faults at once, unless it is suspended.
const MAX_QUEUED_FAULTS: usize = 64;

/// The workers that have subscribed.
#[derive(Debug, Default)]
pub(super) struct Subscribers(Mutex<BTreeMap<WorkerRef, mpsc::Sender<WorkerFault>>>);

impl Subscribers {
    /// Writes the worker's faults to `stream` until the worker disconnects.
    pub(super) async fn serve(&self, worker: WorkerRef, mut stream: TcpStream) -> io::Result<()> {
        let (sender, mut faults) = mpsc::channel(MAX_QUEUED_FAULTS);
        {
            let mut subscribers = locked(&self.0);
            subscribers.retain(|_, sender| !sender.is_closed());
            subscribers.insert(worker, sender);
        }
        loop {
            tokio::select! {
                // The worker sends nothing more, so this returns when it disconnects.
                _ = stream.read_u8() => return Ok(()),
                Some(fault) = faults.recv() => {
                    stream.write_all(fault.to_string().as_bytes()).await?;
                }
            }
        }
    }

    pub(super) fn send(&self, worker: &WorkerRef, fault: WorkerFault) -> Result<(), ProcessError> {
        let subscribers = locked(&self.0);
        let sent = subscribers.get(worker).map(|sender| sender.try_send(fault));
        match sent {
            Some(Ok(())) => Ok(()),
            Some(Err(_)) | None => Err(ProcessError::NotSubscribed(worker.clone())),
        }
    }

    /// Ends the faults of all workers.
    pub(super) fn clear_faults(&self) {
        for sender in locked(&self.0).values() {
            // If this fails, the worker has exited, or its faults end at their deadlines.
            let _ = sender.try_send(WorkerFault::Clear);
        }
    }
}
