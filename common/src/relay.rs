//! What a process says first on a connection to its agent's relay. Only an agent that allows chaos has one: it can then hold back what
//! passes between its node and others.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use crate::address::CoordinatorAddress;

/// The longest line: a host name with what stands around it.
pub const MAX_OPENING_BYTES: usize = 300;

/// The first line of a connection; its text ends with the end of the line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Opening {
    /// All that follows is for the worker or input store that is reached here, and what it says comes back.
    Worker(SocketAddr),
    /// The same for a coordinator.
    Coordinator(CoordinatorAddress),
    /// Others are to reach the worker that listens here, as long as this connection stands. The relay answers with one line, the port
    /// where they do.
    Door(SocketAddr),
}

/// A line that is no opening.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} does not say whom a connection is for")]
pub struct InvalidOpening(String);

impl fmt::Display for Opening {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Worker(address) => writeln!(f, "worker {address}"),
            Self::Coordinator(address) => writeln!(f, "coordinator {address}"),
            Self::Door(address) => writeln!(f, "door {address}"),
        }
    }
}

impl FromStr for Opening {
    type Err = InvalidOpening;

    fn from_str(line: &str) -> Result<Self, InvalidOpening> {
        let parsed = match line.trim_end().split_once(' ') {
            Some(("worker", address)) => address.parse().ok().map(Self::Worker),
            Some(("coordinator", address)) => address.parse().ok().map(Self::Coordinator),
            Some(("door", address)) => address.parse().ok().map(Self::Door),
            Some(_) | None => None,
        };
        parsed.ok_or_else(|| InvalidOpening(line.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn opening_is_read_as_it_was_said() {
        let worker = Opening::Worker("[fd00::5]:7800".parse().unwrap());
        let coordinator = Opening::Coordinator("http://host:7700".parse().unwrap());
        let door = Opening::Door("127.0.0.1:7800".parse().unwrap());
        for opening in [worker, coordinator, door] {
            assert_eq!(opening.to_string().parse(), Ok(opening));
        }
        for line in ["", "worker", "worker host:7700\n", "GET / HTTP/1.1"] {
            let refused = line.parse::<Opening>().unwrap_err().to_string();
            assert!(refused.contains(&format!("{line:?}")), "{refused}");
        }
    }
}
