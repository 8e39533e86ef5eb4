//! A TCP proxy between two coordinators, which lets tests break their connections while both keep
//! running.

use std::net::SocketAddr;

use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

pub(crate) struct Proxy {
    break_sender: watch::Sender<()>,
    accept_task: JoinHandle<()>,
}

impl Proxy {
    pub(crate) async fn start(listen: SocketAddr, target: SocketAddr) -> Self {
        let listener = TcpListener::bind(listen).await.unwrap();
        let (break_sender, break_signal) = watch::channel(());
        let accept_task = tokio::spawn(async move {
            while let Ok((incoming, _)) = listener.accept().await {
                tokio::spawn(forward(incoming, target, break_signal.clone()));
            }
        });
        Self {
            break_sender,
            accept_task,
        }
    }

    /// Breaks all current connections. New ones are still accepted.
    pub(crate) fn break_connections(&self) {
        self.break_sender.send_replace(());
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.accept_task.abort();
    }
}

/// Copies in both directions until either side closes, the test breaks the connection, or the proxy
/// is dropped.
async fn forward(
    mut incoming: TcpStream,
    target: SocketAddr,
    mut break_signal: watch::Receiver<()>,
) {
    break_signal.mark_unchanged();
    let Ok(mut outgoing) = TcpStream::connect(target).await else {
        return;
    };
    tokio::select! {
        _ = break_signal.changed() => {}
        // Ignore errors: either side may disconnect at any time.
        _ = copy_bidirectional(&mut incoming, &mut outgoing) => {}
    }
}
