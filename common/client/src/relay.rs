//! Connections through the relay of an agent that allows chaos.

use std::io;
use std::net::SocketAddr;

use convoy_common::relay::Opening;
use hyper_util::rt::TokioIo;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

/// One to whom `opening` names, or to whom the relay can't reach: then it hangs up.
pub(crate) async fn connect(relay: SocketAddr, opening: Opening) -> io::Result<TokioIo<TcpStream>> {
    let mut stream = TcpStream::connect(relay).await?;
    stream.set_nodelay(true)?;
    let opening = opening.to_string();
    stream.write_all(opening.as_bytes()).await?;
    Ok(TokioIo::new(stream))
}
