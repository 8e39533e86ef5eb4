//! Ends the requests of a cancelled upload that wait on silent connections. They would otherwise
//! notice the cancellation only at their timeout.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;
use std::{io, thread};

use crate::Cancellation;
use crate::client::Client;

const POLL_PERIOD: Duration = Duration::from_millis(100);
/// Lets a cancelled upload delete its parts from a store that responds. It is a small share of the
/// shortest spot notice, during which a more urgent upload may be waiting.
const GRACE: Duration = Duration::from_secs(if cfg!(test) { 0 } else { 3 });

/// Watches a [`Cancellation`] until it is dropped.
pub struct CancellationWatch {
    _running: mpsc::Sender<()>,
}

impl CancellationWatch {
    pub(crate) fn start(client: Client, cancellation: Cancellation) -> io::Result<Self> {
        let (running, dropped) = mpsc::channel::<()>();
        let watch = move || {
            let outlasts = |time| dropped.recv_timeout(time) == Err(RecvTimeoutError::Timeout);
            while !cancellation.is_cancelled() {
                if !outlasts(POLL_PERIOD) {
                    return;
                }
            }
            if outlasts(GRACE) {
                client.shut_down();
            }
        };
        thread::Builder::new()
            .name("cancellation".to_owned())
            .spawn(watch)?;
        Ok(Self { _running: running })
    }
}
