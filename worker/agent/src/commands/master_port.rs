//! Reserves the port (`MASTER_PORT`) on which rank 0 of a job that runs an arbitrary command will
//! listen.

use std::io;
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;

use anyhow::Context;
use tokio::net::TcpSocket;

/// A reserved port. Its socket is bound but never listens. That keeps other jobs from getting the
/// port, while a server that sets `SO_REUSEADDR` can still use it, as PyTorch's store and Jupyter
/// do.
pub(super) struct MasterPort {
    pub(super) number: u16,
    _socket: TcpSocket,
}

impl MasterPort {
    /// Reserves any free port, or the highest free one in `range`, since training workers take
    /// ports from the low end.
    pub(super) fn reserve(range: Option<RangeInclusive<u16>>) -> anyhow::Result<Self> {
        let Some(range) = range else {
            return Self::bind(0).context("cannot reserve a port for MASTER_PORT");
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
        // Set this only after the bind, which would otherwise succeed on a port that is already
        // reserved.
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
