//! Faults that this coordinator causes in itself when it is asked to, for chaos tests.
//!
//! **Invariant:** whoever asks is answered first; then the fault begins.

use std::time::Duration;

use convoy_consensus::ReplicaId;
use convoy_process::force_exit;
use nix::sys::signal::{SigEvent, SigevNotify, Signal, raise};
use nix::sys::time::TimeSpec;
use nix::sys::timer::{Expiration, Timer, TimerSetTimeFlags};
use nix::time::ClockId;
use tokio::time::sleep;

use crate::replication::ReplicaHandle;

/// Between an answer and a fault after which nothing can be said. The answer leaves within one turn of the scheduler.
const ANSWER_TIME: Duration = Duration::from_millis(50);

/// Between two alarms.
const SNOOZE: Duration = Duration::from_secs(1);

/// What can be done to a coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    Kill,
    /// It stands still.
    Pause(Duration),
    /// It neither hears the other coordinators nor is heard by them.
    Cut(Duration),
    /// Ends a cut. Who stands still does not hear of it.
    Mend,
}

/// Why a fault is not caused here.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refused {
    #[error(
        "coordinator {} does not allow chaos: start it with --allow-chaos, or set allow_chaos = true in its configuration file",
        .0.0
    )]
    Forbidden(ReplicaId),
    #[error(
        "coordinator {} can't be paused: it is the first process of its container, which the kernel never stops. Let that be another one, by `docker run --init` or, in Kubernetes, shareProcessNamespace: true",
        .0.0
    )]
    FirstProcess(ReplicaId),
}

/// Causes faults where that is allowed.
#[derive(Clone, Debug)]
pub(crate) struct Chaos {
    is_allowed: bool,
    own: ReplicaId,
    replica: ReplicaHandle,
}

impl Chaos {
    pub(crate) fn of(is_allowed: bool, own: ReplicaId, replica: ReplicaHandle) -> Self {
        Self {
            is_allowed,
            own,
            replica,
        }
    }

    /// # Errors
    /// If it is not allowed.
    pub(crate) fn check(&self) -> Result<(), Refused> {
        match self.is_allowed {
            true => Ok(()),
            false => Err(Refused::Forbidden(self.own)),
        }
    }

    /// Causes a fault, or is about to; what is done, in one sentence.
    pub(crate) async fn cause(&self, fault: Fault) -> Result<String, Refused> {
        self.check()?;
        let (own, pid) = (self.own.0, std::process::id());
        let done = match fault {
            Fault::Kill => {
                tokio::spawn(async {
                    sleep(ANSWER_TIME).await;
                    force_exit();
                });
                format!("killed coordinator {own}, process {pid}")
            }
            Fault::Pause(time) => {
                check_pause(self.own, pid)?;
                tokio::spawn(async move {
                    sleep(ANSWER_TIME).await;
                    if let Err(error) = stand_still(time) {
                        tracing::error!(%error, "not paused");
                    }
                });
                format!("paused coordinator {own}, process {pid}, for {time:?}")
            }
            Fault::Cut(time) => {
                self.replica.isolate(Some(time)).await;
                format!("cut coordinator {own} off from the others for {time:?}")
            }
            Fault::Mend => {
                self.replica.isolate(None).await;
                format!("coordinator {own} hears the others again")
            }
        };
        tracing::warn!(done, "a fault is caused on purpose");
        Ok(done)
    }
}

/// The kernel keeps the first process of a container from stopping itself, and says nothing.
fn check_pause(own: ReplicaId, pid: u32) -> Result<(), Refused> {
    match pid {
        1 => Err(Refused::FirstProcess(own)),
        _ => Ok(()),
    }
}

/// Stops all threads of this process; returns when the time is over. A timer of the kernel sends it SIGCONT, which needs nobody who
/// runs, and is gone with the process: a helper could be killed, and would leave it stopped for ever.
fn stand_still(time: Duration) -> nix::Result<()> {
    let wake = SigevNotify::SigevSignal {
        signal: Signal::SIGCONT,
        si_value: 0,
    };
    let mut alarm = Timer::new(ClockId::CLOCK_MONOTONIC, SigEvent::new(wake))?;
    // Again and again until this thread runs: it may lose the processor before it stops itself.
    let (first, others) = (
        TimeSpec::from_duration(time),
        TimeSpec::from_duration(SNOOZE),
    );
    alarm.set(
        Expiration::IntervalDelayed(first, others),
        TimerSetTimeFlags::empty(),
    )?;
    raise(Signal::SIGSTOP)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_of_the_first_process_of_a_container_is_refused_with_what_to_do() {
        let refused = check_pause(ReplicaId(2), 1).unwrap_err().to_string();
        assert!(
            refused.starts_with("coordinator 2 can't be paused"),
            "{refused}"
        );
        assert!(refused.contains("docker run --init"), "{refused}");
        check_pause(ReplicaId(2), 7).unwrap();
    }
}
