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

use convoy_common::diagnostic::{Code, Diagnostic};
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
    #[error("{0}")]
    AddressInUse(#[source] Diagnostic),
    /// The address would be open to unauthenticated peers.
    #[error(transparent)]
    Unprotected(#[from] ExposedListenerError),
    /// Listening failed for another reason.
    #[error("{0}")]
    Listen(#[source] Diagnostic),
    /// The Raft replica failed to start.
    #[error(transparent)]
    Replication(#[from] ReplicationError),
    /// The thread or its runtime couldn't be created.
    #[error("can't start the coordinator's thread: {0}")]
    Thread(io::Error),
    /// The thread panicked.
    #[error("{0}")]
    Bug(#[source] Diagnostic),
}

impl StartError {
    fn from_listen_error(address: SocketAddr, error: &io::Error) -> Self {
        let hint = "choose another address with `convoy run --listen` or `listen` in the \
                    coordinator's configuration file";
        if error.kind() == io::ErrorKind::AddrInUse {
            let in_use = Diagnostic::error(Code::NETWORK_SETUP, format!("{address} is in use"));
            let hint = format!("stop the process that is using it, or {hint}");
            return Self::AddressInUse(in_use.hint(hint));
        }
        let failure = Diagnostic::error(Code::NETWORK_SETUP, format!("can't listen on {address}"));
        Self::Listen(failure.cause(error).hint(hint))
    }
}

fn thread_panicked() -> Diagnostic {
    Diagnostic::bug("the coordinator's thread panicked")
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
        let thread_exited = |_| StartError::Bug(thread_panicked());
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
            tracing::error!("{}", thread_panicked());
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
