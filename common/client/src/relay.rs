//! Connections through the relay of an agent that allows chaos.

use std::io;
use std::net::SocketAddr;

use convoy_access::tls::Opener;
use convoy_common::relay::RelayRequest;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

/// To whom `opening` names. Where the relay can't reach them, it hangs up.
pub(crate) fn opener(relay: SocketAddr, opening: RelayRequest) -> Opener {
    Opener::from_fn(move |_| connect(relay, opening.to_string()))
}

async fn connect(relay: SocketAddr, opening: String) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect(relay).await?;
    stream.set_nodelay(true)?;
    stream.write_all(opening.as_bytes()).await?;
    Ok(stream)
}
