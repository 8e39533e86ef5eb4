//! Registers this worker with its agent's relay for chaos testing. Peers then connect through the
//! relay, which can delay or block their traffic.

use std::net::SocketAddr;

use anyhow::{Context, ensure};
use convoy_common::relay::RelayRequest;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

/// A port that the relay forwards to this worker until this value is dropped.
pub(crate) struct RelayPort {
    pub(crate) port: u16,
    _relay: BufReader<TcpStream>,
}

impl RelayPort {
    /// Asks `relay` to forward a port to `listen_address`.
    ///
    /// # Errors
    /// If the relay closes the connection, for example because no port is free. Its log has the
    /// reason.
    pub(crate) async fn open(
        relay: SocketAddr,
        listen_address: SocketAddr,
    ) -> anyhow::Result<Self> {
        let exchange = async {
            let mut stream = BufReader::new(TcpStream::connect(relay).await?);
            let request = RelayRequest::Listen(listen_address).to_string();
            stream.write_all(request.as_bytes()).await?;
            let mut response = String::new();
            stream.read_line(&mut response).await?;
            std::io::Result::Ok((stream, response))
        };
        let error_context =
            || format!("cannot request a forwarded port from the agent's relay at {relay}");
        let (stream, response) = exchange.await.with_context(error_context)?;
        ensure!(
            !response.is_empty(),
            "the agent's relay at {relay} did not forward a port: see the agent's log"
        );
        let port = response.trim_end().parse();
        let port = port.with_context(|| {
            format!("unexpected response from the agent's relay at {relay}: {response:?}")
        })?;
        Ok(Self {
            port,
            _relay: stream,
        })
    }
}
