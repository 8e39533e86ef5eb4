//! The request line that opens a connection to an agent's chaos relay. The relay is a TCP proxy
//! that can delay or block traffic between its node and others; it runs only with `allow_chaos`.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use crate::address::CoordinatorAddress;

/// Enough for the longest host name plus keyword, scheme and port.
pub const MAX_RELAY_REQUEST_BYTES: usize = 300;

/// The first line of a relay connection. `Display` includes the trailing newline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RelayRequest {
    /// Proxy this connection to the worker or input store at this address.
    Worker(SocketAddr),
    /// Proxy this connection to a coordinator.
    Coordinator(CoordinatorAddress),
    /// Forward incoming connections to the worker at this address while this connection stays open.
    /// The relay replies with one line: the port that it listens on.
    Listen(SocketAddr),
}

/// A line that is not a valid [`RelayRequest`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a valid relay request")]
pub struct InvalidRelayRequest(String);

impl fmt::Display for RelayRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Worker(address) => writeln!(f, "worker {address}"),
            Self::Coordinator(address) => writeln!(f, "coordinator {address}"),
            // `door` is the keyword for `Listen` on the wire.
            Self::Listen(address) => writeln!(f, "door {address}"),
        }
    }
}

impl FromStr for RelayRequest {
    type Err = InvalidRelayRequest;

    fn from_str(line: &str) -> Result<Self, InvalidRelayRequest> {
        let parsed = match line.trim_end().split_once(' ') {
            Some(("worker", address)) => address.parse().ok().map(Self::Worker),
            Some(("coordinator", address)) => address.parse().ok().map(Self::Coordinator),
            Some(("door", address)) => address.parse().ok().map(Self::Listen),
            Some(_) | None => None,
        };
        parsed.ok_or_else(|| InvalidRelayRequest(line.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_round_trip_and_invalid_lines_are_rejected() {
        let worker = RelayRequest::Worker("[fd00::5]:7800".parse().unwrap());
        let coordinator = RelayRequest::Coordinator("http://host:7700".parse().unwrap());
        let listen = RelayRequest::Listen("127.0.0.1:7800".parse().unwrap());
        for request in [worker, coordinator, listen] {
            assert_eq!(request.to_string().parse(), Ok(request));
        }
        for line in ["", "worker", "worker host:7700\n", "GET / HTTP/1.1"] {
            let message = line.parse::<RelayRequest>().unwrap_err().to_string();
            assert!(message.contains(&format!("{line:?}")), "{message}");
        }
    }
}
