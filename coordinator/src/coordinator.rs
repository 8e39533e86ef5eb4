//! The handle that starts and stops a coordinator.
//!
//! A coordinator runs entirely on one dedicated thread ([`components`]). A write passes from the
//! server to the leader loop, the replica and the peer connections, and back, without waking
//! another thread.
//!
//! Disk I/O deliberately blocks that thread too. A coordinator with a stalled disk then goes silent
//! and everyone fails over; if it still answered pings, they would keep waiting for it.

mod components;

use std::io;
use std::net::SocketAddr;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use convoy_common::listen::ExposedListenerError;
use tokio::sync::oneshot;

use crate::config::CoordinatorSettings;
use crate::replication::ReplicationError;
use components::Components;

/// How long a shutdown waits for leftover blocking tasks.
const BLOCKING_TASKS_TIMEOUT: Duration = Duration::from_millis(500);

/// A running coordinator. Dropping it without [`Coordinator::shutdown`] stops it abruptly, like a
/// kill.
#[derive(Debug)]
pub struct Coordinator {
    address: SocketAddr,
    /// Dropping this stops the thread without a graceful shutdown.
    shutdown: oneshot::Sender<ShutdownMode>,
    thread: JoinHandle<()>,
}

/// Whether another coordinator should take over after a shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ShutdownMode {
    TransferLeadership,
    WithCluster,
}

/// Why a coordinator did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(
        "{address} is in use; stop the process that is using it, or choose another address with \
         `convoy run --listen` or `listen` in the coordinator's configuration file"
    )]
    AddressInUse { address: SocketAddr },
    /// The address would be open to unauthenticated peers.
    #[error(transparent)]
    Unprotected(#[from] ExposedListenerError),
    /// Listening failed for another reason.
    #[error(
        "can't listen on {address}: {source}; choose another address with `convoy run --listen` \
         or `listen` in the coordinator's configuration file"
    )]
    Listen {
        address: SocketAddr,
        source: io::Error,
    },
    /// The Raft replica failed to start.
    #[error(transparent)]
    Replication(#[from] ReplicationError),
    /// The thread or its runtime couldn't be created.
    #[error("can't start the coordinator's thread: {0}")]
    Thread(io::Error),
}

impl Coordinator {
    /// Binds the address, opens the data folder and starts to serve, on a thread of its own.
    ///
    /// # Errors
    /// If the address is unprotected or can't be bound, the data folder is unusable, or the thread
    /// can't be started.
    pub async fn start(settings: CoordinatorSettings) -> Result<Self, StartError> {
        let (started, start_result) = oneshot::channel();
        let (shutdown, shutdown_rx) = oneshot::channel();
        let thread = thread::Builder::new()
            .name("coordinator".to_owned())
            .spawn(move || run(settings, started, shutdown_rx))
            .map_err(StartError::Thread)?;
        let thread_exited = |_| StartError::Thread(io::Error::other("it exited during startup"));
        let address = start_result.await.map_err(thread_exited)??;
        Ok(Self {
            address,
            shutdown,
            thread,
        })
    }

    /// The listening address, with the actual port if port 0 was requested.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Transfers leadership if needed, closes all sessions, and releases the port and the data
    /// folder. Takes a few seconds at most: lingering connections are cut.
    pub async fn shutdown(self) {
        self.stop(ShutdownMode::TransferLeadership).await;
    }

    /// Like [`Self::shutdown`], but without a leadership transfer, for when all coordinators stop
    /// together.
    pub async fn shutdown_with_cluster(self) {
        self.stop(ShutdownMode::WithCluster).await;
    }

    async fn stop(self, mode: ShutdownMode) {
        // The thread may already have exited after a fatal replica error.
        let _ = self.shutdown.send(mode);
        let joined = tokio::task::spawn_blocking(move || self.thread.join()).await;
        if !matches!(joined, Ok(Ok(()))) {
            tracing::error!("the coordinator's thread panicked");
        }
    }
}

/// The body of the coordinator's thread. Tasks that are still running at its end are dropped.
fn run(
    settings: CoordinatorSettings,
    started: oneshot::Sender<Result<SocketAddr, StartError>>,
    shutdown_rx: oneshot::Receiver<ShutdownMode>,
) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    // Sending on `started` fails if the caller gave up; `shutdown_rx` is then closed too.
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => {
            let _ = started.send(Err(StartError::Thread(error)));
            return;
        }
    };
    runtime.block_on(serve(settings, started, shutdown_rx));
    // Abandoned file reads and DNS lookups may still be running.
    runtime.shutdown_timeout(BLOCKING_TASKS_TIMEOUT);
}

async fn serve(
    settings: CoordinatorSettings,
    started: oneshot::Sender<Result<SocketAddr, StartError>>,
    shutdown_rx: oneshot::Receiver<ShutdownMode>,
) {
    let components = match Components::start(settings).await {
        Ok(components) => components,
        Err(error) => {
            let _ = started.send(Err(error));
            return;
        }
    };
    let _ = started.send(Ok(components.address()));
    if let Ok(mode) = shutdown_rx.await {
        components.shutdown(mode).await;
    }
}
