//! Probes a coordinator's port after its connection broke, to distinguish an exited process from a
//! network failure.

use std::io;
use std::time::Duration;

use convoy_common::address::CoordinatorAddress;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Whether the coordinator at `address` has exited. Returns true only if the host refuses or resets
/// the connection. A timeout or any other error is inconclusive and returns false.
pub(super) async fn has_exited(address: &CoordinatorAddress, max_wait: Duration) -> bool {
    let probe = timeout(max_wait, async {
        let host = address.host().trim_matches(['[', ']']);
        let stream = TcpStream::connect((host, address.port())).await?;
        read_first_byte(stream).await
    });
    match probe.await {
        Ok(Err(error)) => is_port_closed(&error),
        Ok(Ok(())) | Err(_) => false,
    }
}

/// Waits to see whether the connection is reset. A successful connect proves nothing: an exiting
/// process still queues connections until its listener is closed, and then resets them.
async fn read_first_byte(mut stream: TcpStream) -> io::Result<()> {
    // The data is irrelevant. EOF is inconclusive, since a proxy may have closed the connection.
    stream.read(&mut [0]).await.map(drop)
}

fn is_port_closed(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionRefused | io::ErrorKind::ConnectionReset
    )
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream as Connection};

    use super::*;

    /// Far longer than a loopback connection takes.
    const LONG_TIMEOUT: Duration = Duration::from_secs(60);
    const SHORT_TIMEOUT: Duration = Duration::from_millis(20);

    fn listener() -> (TcpListener, CoordinatorAddress) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().into();
        (listener, address)
    }

    #[tokio::test]
    async fn closed_port_means_the_process_has_exited() {
        let (listener, address) = listener();
        drop(listener);
        assert!(has_exited(&address, LONG_TIMEOUT).await);
    }

    #[tokio::test]
    async fn silent_listener_is_inconclusive() {
        let (_listener, address) = listener();
        assert!(!has_exited(&address, SHORT_TIMEOUT).await);
    }

    #[tokio::test]
    async fn listener_that_closes_the_connection_is_inconclusive() {
        let (listener, address) = listener();
        let acceptor = std::thread::spawn(move || drop(listener.accept().unwrap()));
        assert!(!has_exited(&address, LONG_TIMEOUT).await);
        acceptor.join().unwrap();
    }

    #[tokio::test]
    async fn unaccepted_connection_is_reset_when_the_listener_closes() {
        let (listener, _) = listener();
        let pending = Connection::connect(listener.local_addr().unwrap()).unwrap();
        drop(listener);
        pending.set_nonblocking(true).unwrap();
        let pending = TcpStream::from_std(pending).unwrap();
        let error = read_first_byte(pending).await.unwrap_err();
        assert!(is_port_closed(&error), "{error}");
    }
}
