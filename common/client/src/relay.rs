//! Connects through the TCP relay that an agent with `allow_chaos` runs to inject network faults.

use std::io;
use std::net::SocketAddr;

use convoy_access::tls::Opener;
use convoy_common::relay::RelayRequest;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

/// Opens connections to `destination` through `relay`, which hangs up if it can't reach the
/// destination.
pub(crate) fn opener(relay: SocketAddr, destination: RelayRequest) -> Opener {
    Opener::from_fn(move |_| connect(relay, destination.to_string()))
}

async fn connect(relay: SocketAddr, destination: String) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect(relay).await?;
    stream.set_nodelay(true)?;
    stream.write_all(destination.as_bytes()).await?;
    Ok(stream)
}
