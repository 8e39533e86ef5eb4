//! The faults that a chaos test causes inside this worker: a hang, and wrong gradients. They arrive
//! from the agent's relay, which exists only with `allow_chaos`, and each has a deadline.

use std::io;
use std::net::SocketAddr;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use convoy_common::ids::WorkerRef;
use convoy_common::relay::{MAX_RELAY_REQUEST_BYTES, RelayRequest, WorkerFault};
use convoy_engine::{Engine, EngineError};
use convoy_step::activity;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

/// Too small an error to show in the loss, but large enough to survive rounding to bf16.
const WRONG_GRADIENT_FACTOR: f64 = 1.0625;

static FAULTS: Mutex<Faults> = Mutex::new(Faults::NONE);
static CHANGED: Condvar = Condvar::new();

struct Faults {
    hangs_until: Option<Instant>,
    is_wrong_until: Option<Instant>,
    /// Whether the engine was last told to compute wrong gradients.
    is_engine_wrong: bool,
}

impl Faults {
    const NONE: Self = Self {
        hangs_until: None,
        is_wrong_until: None,
        is_engine_wrong: false,
    };

    /// A fault never shortens an earlier one of its kind.
    fn add(&mut self, fault: WorkerFault, now: Instant) {
        match fault {
            WorkerFault::Hang(duration) => {
                self.hangs_until = self.hangs_until.max(Some(now + duration));
            }
            WorkerFault::WrongGradient(duration) => {
                self.is_wrong_until = self.is_wrong_until.max(Some(now + duration));
            }
            WorkerFault::Clear => {
                self.hangs_until = None;
                self.is_wrong_until = None;
            }
        }
    }

    /// The factor of the engine's gradients, if it must change now.
    fn take_new_factor(&mut self, now: Instant) -> Option<f64> {
        let is_wrong = self.is_wrong_until.is_some_and(|until| now < until);
        if is_wrong == self.is_engine_wrong {
            return None;
        }
        self.is_engine_wrong = is_wrong;
        Some(if is_wrong { WRONG_GRADIENT_FACTOR } else { 1.0 })
    }
}

fn faults() -> MutexGuard<'static, Faults> {
    FAULTS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Receives this worker's faults in the background, until the relay closes the connection.
pub(crate) fn subscribe(relay: SocketAddr, me: WorkerRef) {
    tokio::spawn(async move {
        if let Err(error) = receive(relay, me).await {
            tracing::warn!(%error, "cannot receive the faults of chaos tests");
        }
    });
}

async fn receive(relay: SocketAddr, me: WorkerRef) -> io::Result<()> {
    let mut stream = BufReader::new(TcpStream::connect(relay).await?);
    let request = RelayRequest::Faults(me).to_string();
    stream.write_all(request.as_bytes()).await?;
    loop {
        let mut line = String::new();
        let mut limited = (&mut stream).take(MAX_RELAY_REQUEST_BYTES as u64);
        if limited.read_line(&mut line).await? == 0 {
            return Ok(());
        }
        let fault: WorkerFault = line.parse().map_err(io::Error::other)?;
        if fault != WorkerFault::Clear {
            tracing::warn!(?fault, "a chaos test has injected a fault into this worker");
        }
        faults().add(fault, Instant::now());
        CHANGED.notify_all();
    }
}

/// Blocks during a hang, and starts or ends the wrong gradients. Call before each step.
pub(crate) fn apply(engine: &mut dyn Engine) -> Result<(), EngineError> {
    let mut faults = faults();
    while let Some(until) = faults.hangs_until
        && let Some(left) = until.checked_duration_since(Instant::now())
    {
        let wait = || CHANGED.wait_timeout(faults, left);
        let waited = activity::during("hanging because of a chaos test", wait);
        (faults, _) = waited.unwrap_or_else(PoisonError::into_inner);
    }
    let factor = faults.take_new_factor(Instant::now());
    drop(faults);
    factor.map_or(Ok(()), |factor| engine.distort_gradients(factor))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn wrong_gradients_end_at_their_latest_deadline_or_when_cleared() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let wrong = |seconds| WorkerFault::WrongGradient(Duration::from_secs(seconds));
        let mut faults = Faults::NONE;
        assert_eq!(faults.take_new_factor(start), None);
        faults.add(wrong(10), start);
        faults.add(wrong(1), start);
        assert_eq!(faults.take_new_factor(at(2)), Some(WRONG_GRADIENT_FACTOR));
        assert_eq!(faults.take_new_factor(at(9)), None);
        assert_eq!(faults.take_new_factor(at(10)), Some(1.0));
        faults.add(wrong(10), at(10));
        assert_eq!(faults.take_new_factor(at(11)), Some(WRONG_GRADIENT_FACTOR));
        faults.add(WorkerFault::Clear, at(11));
        assert_eq!(faults.take_new_factor(at(11)), Some(1.0));
    }
}
