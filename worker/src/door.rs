//! Where other workers reach this one, where its agent allows chaos: at the agent's relay, which can hold them back.

use std::net::SocketAddr;

use anyhow::{Context, ensure};
use convoy_common::relay::RelayRequest;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

/// Others come in as long as this is held.
pub(crate) struct Door {
    pub(crate) port: u16,
    _relay: BufReader<TcpStream>,
}

impl Door {
    /// Has `relay` let others in to the listener at `inside`.
    ///
    /// # Errors
    /// If the relay hangs up, which it does where no port is free; its log says why.
    pub(crate) async fn open(relay: SocketAddr, inside: SocketAddr) -> anyhow::Result<Self> {
        let asked = async {
            let mut stream = BufReader::new(TcpStream::connect(relay).await?);
            let opening = RelayRequest::Listen(inside).to_string();
            stream.write_all(opening.as_bytes()).await?;
            let mut answer = String::new();
            stream.read_line(&mut answer).await?;
            std::io::Result::Ok((stream, answer))
        };
        let unasked = || format!("cannot ask the agent's relay at {relay} to let other workers in");
        let (stream, answer) = asked.await.with_context(unasked)?;
        ensure!(
            !answer.is_empty(),
            "the agent's relay at {relay} lets no other workers in: its log says why"
        );
        let port = answer.trim_end().parse();
        let port =
            port.with_context(|| format!("the agent's relay at {relay} answered {answer:?}"))?;
        Ok(Self {
            port,
            _relay: stream,
        })
    }
}
