//! One turn of the recovery benchmark: starts a competitor's workers, injects a series of faults,
//! and measures each recovery.

use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use convoy_cli::formatting::one_line;
use convoy_client::random_u64;
use convoy_output::eprint_line;
use convoy_process::{STARTUP_TIMEOUT, Signal, signal_process};
use convoy_testbed::hosts::Hosts;
use convoy_testbed::statistics::median;
use convoy_testbed::timeline::UnixMicros;
use serde::Serialize;
use tokio::time::sleep;

use super::group::WorkerGroup;
use super::{Competitor, RecoveryBench, Timeouts, WORKERS};
use crate::timeline::{Join, Timeline};
use crate::training_group::{TrainingGroup, wait_for_full_group, wait_until};

/// Steps that the full group completes before a fault, to get past startup effects.
const WARM_UP_STEPS: usize = 15;
/// A random delay lets faults land anywhere within a step.
const MAX_JITTER_MS: u64 = 300;
/// Steps to wait for after a recovery, to get the new group's median step time.
const STEPS_AFTER: usize = 5;
/// Longer than any successful recovery: `torchrun` kills stopped workers after 30 s.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum WorkerFault {
    /// `SIGKILL`: the kernel closes the worker's connections.
    Killed,
    /// `SIGSTOP`: connections stay open. The worker is resumed once the others have recovered.
    Silenced,
    /// The worker's host is partitioned but keeps running. Healed once the others have recovered.
    Cut,
}

/// The recovery from one fault.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct RecoverySample {
    #[serde(rename = "place")]
    pub(super) worker_index: usize,
    /// Time from the fault to the new group's first completed step; `None` if there was none.
    pub(super) seconds: Option<f64>,
    /// Size of the new group.
    pub(super) members: usize,
    /// The median step time at that group size, in this turn.
    pub(super) median_step_seconds: f64,
}

impl RecoverySample {
    /// Recovery time net of the step that has to run anyway.
    pub(super) fn net_seconds(&self) -> Option<f64> {
        self.seconds
            .map(|seconds| seconds - self.median_step_seconds)
    }
}

#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct TurnOutcome {
    #[serde(rename = "disturbed")]
    pub(super) recoveries: Vec<RecoverySample>,
    #[serde(rename = "joined")]
    pub(super) joins: Vec<Join>,
    /// Worker losses that no fault explains. They are reported because a system that evicts workers
    /// too eagerly would appear to recover quickly.
    #[serde(rename = "unasked_losses")]
    pub(super) spurious_losses: usize,
    /// The error that ended the turn early.
    pub(super) failed: Option<String>,
}

/// Starts a group and injects `fault` into each of `targets` in order. A failure ends the turn and
/// is recorded in the outcome, which has one sample per injected fault, and at least one.
pub(super) async fn run_turn(
    bench: &RecoveryBench<'_>,
    folder: &Path,
    competitor: Competitor,
    fault: WorkerFault,
    targets: &[usize],
) -> anyhow::Result<TurnOutcome> {
    let timeouts = Timeouts::new(competitor, fault);
    let mut fault_times = Vec::new();
    let (timeline, failed) = match WorkerGroup::start(bench, folder, competitor, timeouts).await {
        Err(error) => (Timeline::default(), Some(error)),
        Ok(mut group) => {
            let inject_all = async {
                for target in targets {
                    inject_fault(&mut group, bench.hosts, fault, *target, &mut fault_times).await?;
                }
                // Include the join of the last replacement in this turn.
                warm_up(&mut group).await
            };
            let failed = inject_all.await.err();
            (group.timeline()?, failed)
        }
    };
    if let Some(error) = &failed {
        let reason = format!("{error:#}");
        eprint_line(format_args!("{}: {}", competitor.name(), one_line(&reason)));
    }
    // Each injected fault gets a sample. If the turn failed before the first one, the first target
    // gets a sample without a time, so that the caller moves on.
    let attempted = targets.iter().enumerate().take(fault_times.len().max(1));
    Ok(TurnOutcome {
        recoveries: attempted
            .map(|(number, worker_index)| {
                measure_recovery(&timeline, *worker_index, fault_times.get(number))
            })
            .collect(),
        joins: timeline.joins(),
        spurious_losses: timeline.shrink_count().saturating_sub(fault_times.len()),
        failed: failed.map(|error| format!("{error:#}")),
    })
}

fn measure_recovery(
    timeline: &Timeline,
    worker_index: usize,
    at: Option<&UnixMicros>,
) -> RecoverySample {
    let recovery = at.and_then(|at| timeline.recovery(*at));
    let members = recovery.map_or(0, |recovery| recovery.members);

    RecoverySample {
        worker_index,
        seconds: recovery.map(|recovery| recovery.seconds),
        members,
        median_step_seconds: median(&timeline.step_seconds(members)).unwrap_or(0.0),
    }
}

/// Injects `fault` into one worker and appends its time to `fault_times`. Waits for the others to
/// recover, then undoes the fault.
async fn inject_fault(
    group: &mut WorkerGroup,
    hosts: &Hosts,
    fault: WorkerFault,
    worker_index: usize,
    fault_times: &mut Vec<UnixMicros>,
) -> anyhow::Result<()> {
    warm_up(group).await?;
    let pid = group.worker_pid(worker_index).await?;
    sleep(Duration::from_millis(random_u64() % (MAX_JITTER_MS + 1))).await;
    let at = UnixMicros::now();
    match fault {
        WorkerFault::Killed => {
            signal_process(pid, Signal::KILL)?;
            group.replace(worker_index)?;
        }
        WorkerFault::Silenced => signal_process(pid, Signal::STOP)?,
        // The few milliseconds that cutting takes count toward the recovery time.
        WorkerFault::Cut => hosts.cut(worker_index)?,
    }
    fault_times.push(at);
    let goal = "training to resume after the injected fault";
    let recovered = wait_until(group, goal, RECOVERY_TIMEOUT, |timeline| {
        let (last, step_count) = timeline.newest_group()?;
        let recovered = timeline.recovery(at).is_some() && last.at > at;
        (recovered && step_count >= STEPS_AFTER).then_some(())
    })
    .await;
    match fault {
        WorkerFault::Killed => {}
        // Its supervisor may have killed the stopped process by now.
        WorkerFault::Silenced => drop(signal_process(pid, Signal::CONT)),
        WorkerFault::Cut => hosts.heal(worker_index)?,
    }
    recovered
}

/// Waits until all workers have started and completed [`WARM_UP_STEPS`] together. This is not
/// measured, and can take minutes where new workers import PyTorch on a busy machine.
pub(super) async fn warm_up(group: &mut impl TrainingGroup) -> anyhow::Result<()> {
    warm_up_within(group, STARTUP_TIMEOUT.get()).await
}

async fn warm_up_within(group: &mut impl TrainingGroup, timeout: Duration) -> anyhow::Result<()> {
    let variable = STARTUP_TIMEOUT.name;
    wait_for_full_group(group, WORKERS, WARM_UP_STEPS, timeout)
        .await
        .with_context(|| format!("the warm-up failed ({variable} sets its time limit)"))
}

#[cfg(test)]
mod tests {
    use super::*;

    struct GroupWithoutSteps;

    impl TrainingGroup for GroupWithoutSteps {
        fn timeline(&mut self) -> anyhow::Result<Timeline> {
            Ok(Timeline::default())
        }

        async fn supervise(&mut self) -> anyhow::Result<()> {
            Ok(())
        }
    }

    #[tokio::test]
    async fn warm_up_that_times_out_names_the_variable_that_extends_it() {
        let result = warm_up_within(&mut GroupWithoutSteps, Duration::ZERO).await;
        let error = format!("{:#}", result.unwrap_err());
        let expected = "the warm-up failed (CONVOY_STARTUP_TIMEOUT_S sets its time limit): timed";
        assert!(error.starts_with(expected), "{error}");
    }
}
