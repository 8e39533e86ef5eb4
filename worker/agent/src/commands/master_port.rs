//! Reserves the port on which rank 0 of a command will listen.

use std::io;
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;

use anyhow::Context;
use tokio::net::TcpSocket;

/// The socket is bound but never listens. So no other job gets the port, while a server that sets
/// `SO_REUSEADDR` can use it, as PyTorch's store and Jupyter do.
pub(super) struct MasterPort {
    pub(super) number: u16,
    _socket: TcpSocket,
}

impl MasterPort {
    /// Takes any free port, or one of `range`. Other workers take that range from its start.
    pub(super) fn reserve(range: Option<RangeInclusive<u16>>) -> anyhow::Result<Self> {
        let Some(range) = range else {
            return Self::bind(0).context("cannot reserve a port");
        };
        let free = range.clone().rev().find_map(|port| Self::bind(port).ok());
        free.with_context(|| {
            format!(
                "no port from {} to {} is free: widen the agent's data_port_range",
                range.start(),
                range.end()
            )
        })
    }

    fn bind(port: u16) -> io::Result<Self> {
        let socket = TcpSocket::new_v4()?;
        socket.bind((Ipv4Addr::UNSPECIFIED, port).into())?;
        // Only now, or the bind would succeed on a port that is already reserved.
        socket.set_reuseaddr(true)?;
        Ok(Self {
            number: socket.local_addr()?.port(),
            _socket: socket,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_port_is_open_to_a_server_but_not_to_another_job() {
        let first = MasterPort::reserve(None).unwrap();
        assert!(MasterPort::reserve(Some(first.number..=first.number)).is_err());
        std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, first.number)).unwrap();
    }
}
