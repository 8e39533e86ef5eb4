//! Faults that a coordinator injects into itself on request, for chaos tests.
//!
//! **Invariant:** the caller gets its response before the fault starts.

use std::time::Duration;

use convoy_consensus::ReplicaId;
use convoy_process::force_exit;
use nix::sys::signal::{SigEvent, SigevNotify, Signal, raise};
use nix::sys::time::TimeSpec;
use nix::sys::timer::{Expiration, Timer, TimerSetTimeFlags};
use nix::time::ClockId;
use tokio::time::sleep;

use crate::replication::ReplicaHandle;

/// The delay before the process is killed or paused, so that the response can be sent first.
/// Sending takes only one turn of the async scheduler.
const FAULT_DELAY: Duration = Duration::from_millis(50);

/// How often SIGCONT is repeated once a pause is over.
const WAKE_RETRY_PERIOD: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    Kill,
    /// Stops the process with SIGSTOP.
    Pause(Duration),
    /// Drops all messages to and from the other coordinators.
    Partition(Duration),
    /// Ends a partition. It can't end a pause, because a stopped process receives nothing.
    Heal,
}

/// Why a fault was not injected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ChaosError {
    #[error(
        "coordinator {} does not allow chaos: start it with --allow-chaos, or set allow_chaos = true in its configuration file",
        .0.0
    )]
    Forbidden(ReplicaId),
    #[error(
        "coordinator {} can't be paused: it is PID 1 in its container, so it ignores SIGSTOP. Use `docker run --init` or, in Kubernetes, shareProcessNamespace: true",
        .0.0
    )]
    InitProcess(ReplicaId),
}

/// Injects faults, if the configuration allows that.
#[derive(Clone, Debug)]
pub(crate) struct Chaos {
    is_allowed: bool,
    own_id: ReplicaId,
    replica: ReplicaHandle,
}

impl Chaos {
    pub(crate) fn new(is_allowed: bool, own_id: ReplicaId, replica: ReplicaHandle) -> Self {
        Self {
            is_allowed,
            own_id,
            replica,
        }
    }

    pub(crate) fn check_allowed(&self) -> Result<(), ChaosError> {
        match self.is_allowed {
            true => Ok(()),
            false => Err(ChaosError::Forbidden(self.own_id)),
        }
    }

    /// Injects or schedules `fault`, and returns a description of it.
    pub(crate) async fn inject(&self, fault: Fault) -> Result<String, ChaosError> {
        self.check_allowed()?;
        let (own_id, pid) = (self.own_id.0, std::process::id());
        let description = match fault {
            Fault::Kill => {
                tokio::spawn(async {
                    sleep(FAULT_DELAY).await;
                    force_exit();
                });
                format!("killed coordinator {own_id}, process {pid}")
            }
            Fault::Pause(duration) => {
                check_pause(self.own_id, pid)?;
                tokio::spawn(async move {
                    sleep(FAULT_DELAY).await;
                    if let Err(error) = suspend_process(duration) {
                        tracing::error!(%error, "chaos test: could not pause this coordinator");
                    }
                });
                format!("paused coordinator {own_id}, process {pid}, for {duration:?}")
            }
            Fault::Partition(duration) => {
                self.replica.isolate(Some(duration)).await;
                format!("cut coordinator {own_id} off from the others for {duration:?}")
            }
            Fault::Heal => {
                self.replica.isolate(None).await;
                format!("reconnected coordinator {own_id} to the others")
            }
        };
        tracing::warn!(
            done = description,
            "chaos test: injected a fault into this coordinator"
        );
        Ok(description)
    }
}

/// The kernel silently ignores a SIGSTOP that PID 1 of a container sends to itself.
fn check_pause(own_id: ReplicaId, pid: u32) -> Result<(), ChaosError> {
    match pid {
        1 => Err(ChaosError::InitProcess(own_id)),
        _ => Ok(()),
    }
}

/// Stops all threads of this process for `duration`. A kernel timer sends the SIGCONT: it needs no
/// running thread and goes away with the process, whereas a helper process could be killed and
/// leave this one stopped forever.
fn suspend_process(duration: Duration) -> nix::Result<()> {
    let wake = SigevNotify::SigevSignal {
        signal: Signal::SIGCONT,
        si_value: 0,
    };
    let mut alarm = Timer::new(ClockId::CLOCK_MONOTONIC, SigEvent::new(wake))?;
    // The timer repeats: if this thread is preempted, the first SIGCONT may precede the SIGSTOP.
    let (delay, period) = (
        TimeSpec::from_duration(duration),
        TimeSpec::from_duration(WAKE_RETRY_PERIOD),
    );
    alarm.set(
        Expiration::IntervalDelayed(delay, period),
        TimerSetTimeFlags::empty(),
    )?;
    raise(Signal::SIGSTOP)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pausing_pid_1_is_rejected_with_a_hint() {
        let message = check_pause(ReplicaId(2), 1).unwrap_err().to_string();
        assert!(
            message.starts_with("coordinator 2 can't be paused"),
            "{message}"
        );
        assert!(message.contains("docker run --init"), "{message}");
        check_pause(ReplicaId(2), 7).unwrap();
    }
}
