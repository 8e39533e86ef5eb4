//! The request line that opens a connection to an agent's chaos relay. The relay is a TCP proxy
//! that can delay or block traffic between its node and others; it runs only with `allow_chaos`.
//! It also sends workers the faults that they must cause inside their own processes.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;
use std::time::Duration;

use crate::address::CoordinatorAddress;
use crate::ids::{Incarnation, JobId, WorkerId, WorkerRef};
use crate::limits::MAX_FAULT_MS;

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
    /// Send this worker its faults, each as a line with a [`WorkerFault`].
    Faults(WorkerRef),
}

/// A fault that a worker causes inside its own process. `Display` includes the trailing newline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkerFault {
    /// Blocks the training thread before a step, until this time has passed.
    Hang(Duration),
    /// Computes slightly wrong gradients for this long.
    WrongGradient(Duration),
    /// Ends the other faults.
    Clear,
}

/// A line that is not a valid [`WorkerFault`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a valid fault")]
pub struct InvalidWorkerFault(String);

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
            Self::Faults(WorkerRef {
                job,
                worker,
                incarnation,
            }) => writeln!(f, "faults {job} {worker} {incarnation}"),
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
            Some(("faults", worker)) => parse_worker(worker).map(Self::Faults),
            Some(_) | None => None,
        };
        parsed.ok_or_else(|| InvalidRelayRequest(line.to_owned()))
    }
}

fn parse_worker(text: &str) -> Option<WorkerRef> {
    let [job, worker, incarnation] = Vec::from_iter(text.split(' '))[..] else {
        return None;
    };
    Some(WorkerRef {
        job: JobId::try_from(job.to_owned()).ok()?,
        worker: WorkerId(worker.parse().ok()?),
        incarnation: Incarnation(incarnation.parse().ok()?),
    })
}

impl fmt::Display for WorkerFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Hang(duration) => writeln!(f, "hang {}", duration.as_millis()),
            Self::WrongGradient(duration) => writeln!(f, "wrong-gradient {}", duration.as_millis()),
            Self::Clear => writeln!(f, "clear all"),
        }
    }
}

impl FromStr for WorkerFault {
    type Err = InvalidWorkerFault;

    fn from_str(line: &str) -> Result<Self, InvalidWorkerFault> {
        let duration = |ms: &str| {
            let ms = ms.parse().ok().filter(|ms| *ms <= MAX_FAULT_MS);
            ms.map(Duration::from_millis)
        };
        let parsed = match line.trim_end().split_once(' ') {
            Some(("hang", ms)) => duration(ms).map(Self::Hang),
            Some(("wrong-gradient", ms)) => duration(ms).map(Self::WrongGradient),
            Some(("clear", "all")) => Some(Self::Clear),
            Some(_) | None => None,
        };
        parsed.ok_or_else(|| InvalidWorkerFault(line.to_owned()))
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
        let faults = RelayRequest::Faults(parse_worker("toy-1 2 7").unwrap());
        for request in [worker, coordinator, listen, faults] {
            assert_eq!(request.to_string().parse(), Ok(request));
        }
        for line in ["", "worker", "worker host:7700\n", "GET / HTTP/1.1"] {
            let message = line.parse::<RelayRequest>().unwrap_err().to_string();
            assert!(message.contains(&format!("{line:?}")), "{message}");
        }
    }

    #[test]
    fn worker_faults_round_trip_and_none_lasts_beyond_the_limit() {
        let longest = Duration::from_millis(MAX_FAULT_MS);
        for fault in [
            WorkerFault::Hang(longest),
            WorkerFault::WrongGradient(longest),
            WorkerFault::Clear,
        ] {
            assert_eq!(fault.to_string().parse(), Ok(fault));
        }
        let too_long = WorkerFault::Hang(2 * longest).to_string();
        assert!(too_long.parse::<WorkerFault>().is_err());
    }
}
