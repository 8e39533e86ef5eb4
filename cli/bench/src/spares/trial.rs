//! One run of one case of `convoy bench spares`: starts the workers, times them undisturbed, and
//! then kills workers or slows one down.
//!
//! Each worker computes one *data shard*, its part of each batch. A *spare* is an extra worker
//! without a shard that stands by to take over. A *period* is `--every-s` seconds.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use convoy_cli::formatting::count;
use convoy_common::order::mix;
use convoy_process::{Signal, signal_process};
use convoy_testbed::certificates::Security;
use convoy_testbed::hosts::Hosts;
use convoy_testbed::timeline::{GroupStep, UnixMicros};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::figures::{Baseline, Figures, seconds_until_phase};
use crate::arguments::developer::{SparesArguments, SparesCase};
use crate::elastic_job::{ClusterConfig, ElasticJob, script_spec, write_code};
use crate::python::Python;
use crate::recovery::group::{PeerJob, ScriptRunner, Torchft, Torchrun, WorkerGroup};
use crate::recovery::{COLLECTIVE_TIMEOUT_MS, Timeouts};
use crate::training_group::{TrainingGroup, wait_for_full_group, wait_until};

const COORDINATORS: usize = 3;
/// Samples per data shard. The number is small, so that computing them takes almost no time.
const SHARD_SAMPLES: u32 = 2;
const SLOWDOWN_FACTOR: u32 = 3;
const WARM_UP_STEPS: usize = 5;
/// How long a job may take to start or to finish. It is long because dozens of processes import
/// PyTorch on the same few cores.
const JOB_TIMEOUT: Duration = Duration::from_secs(600);
/// How long a system may take to recover from a fault, beyond loading a worker.
const RECOVERY_TIMEOUT_S: u32 = 120;
/// Convoy's job gets enough steps for this many seconds beyond the measurement, because it already
/// trains while its spares start.
const MARGIN_S: u32 = 60;
/// How often the processes are checked. Checks are rare, to leave the cores to the workers.
const SUPERVISION_INTERVAL_S: f64 = 1.0;

pub(super) struct Trial<'a> {
    arguments: &'a SparesArguments,
    case: SparesCase,
    python: &'a Python,
    folder: PathBuf,
    /// The number of workers, not counting spares. It is also the number of data shards.
    pub(super) workers: u32,
    spares: u32,
    free_slots: u32,
}

impl<'a> Trial<'a> {
    pub(super) fn new(
        arguments: &'a SparesArguments,
        case: SparesCase,
        python: &'a Python,
        folder: PathBuf,
    ) -> Self {
        let (workers, spares, free_slots) = match case {
            SparesCase::Spares => (32, 2, 0),
            SparesCase::NoSpares | SparesCase::Torchft | SparesCase::Torchrun => (32, 0, 0),
            SparesCase::SlowSpare => (16, 1, 0),
            SparesCase::SlowFreeSlot => (16, 0, 1),
        };
        Self {
            arguments,
            case,
            python,
            folder,
            workers: arguments.workers.unwrap_or(workers),
            spares,
            free_slots,
        }
    }

    pub(super) fn is_convoy(&self) -> bool {
        !matches!(self.case, SparesCase::Torchft | SparesCase::Torchrun)
    }

    fn is_slowed(&self) -> bool {
        matches!(self.case, SparesCase::SlowSpare | SparesCase::SlowFreeSlot)
    }

    /// The length of Convoy's job, which must outlast the measurement.
    pub(super) fn steps(&self) -> u32 {
        let arguments = self.arguments;
        let disturbed_s = match self.is_slowed() {
            true => self.recovery_timeout().as_secs() as u32,
            false => arguments.kills * arguments.every_s,
        };
        (MARGIN_S + arguments.load_s + arguments.every_s + disturbed_s) * 1_000 / arguments.step_ms
    }

    /// How long to wait for a recovery, including the period for which the recovered rate must
    /// hold.
    fn recovery_timeout(&self) -> Duration {
        let seconds = RECOVERY_TIMEOUT_S + self.arguments.load_s + self.arguments.every_s;
        Duration::from_secs(seconds.into())
    }

    pub(super) async fn start(&self) -> anyhow::Result<WorkerGroup> {
        let (arguments, folder) = (self.arguments, &self.folder);
        let sleep = sleep_parameters(folder, arguments.step_ms, arguments.load_s);
        if self.is_convoy() {
            let job = self.start_convoy(folder, sleep, self.workers, self.spares);
            return Ok(WorkerGroup::Convoy(Box::new(job.await?)));
        }
        convoy_files::ensure_folder(folder)?;
        let job = PeerJob {
            workers: self.workers as usize,
            batch: self.workers * SHARD_SAMPLES,
            sleep: Some(sleep),
        };
        let runner = |collective_timeout_ms| {
            let timeouts = Timeouts {
                heartbeat_timeout_ms: arguments.heartbeat_ms,
                collective_timeout_ms,
            };
            ScriptRunner::create(self.python, &Hosts::local(), folder, &job, timeouts)
        };
        Ok(if self.case == SparesCase::Torchft {
            WorkerGroup::Torchft(Torchft::start(runner(arguments.collective_timeout_ms)?).await?)
        } else {
            // torchrun's launcher notices a killed worker, so a long timeout does not delay it.
            WorkerGroup::Torchrun(Torchrun::start(&runner(COLLECTIVE_TIMEOUT_MS)?)?)
        })
    }

    async fn start_convoy(
        &self,
        folder: &Path,
        sleep: Value,
        workers: u32,
        spares: u32,
    ) -> anyhow::Result<ElasticJob> {
        write_code(folder, "sleeping.py", include_str!("sleeping.py"))?;
        let script = write_code(folder, "job.py", include_str!("job.py"))?;
        let batch = self.workers * SHARD_SAMPLES;
        let mut spec = script_spec(folder, &script, batch, self.workers);
        spec["training"]["epochs"] = json!(1);
        spec["elastic"]["spares"] = json!(spares);
        spec["python"]["parameters"] = sleep;
        // Size the dataset so that its single epoch has `self.steps()` steps.
        spec["python"]["parameters"]["samples"] = json!(self.steps() * batch);
        let config = ClusterConfig {
            coordinators: COORDINATORS,
            workers,
            extra_slots: spares + self.free_slots,
            security: Security::Plaintext,
        };
        let python = Some(self.python);
        ElasticJob::start_spec(&Hosts::local(), folder, spec.to_string(), python, config).await
    }

    pub(super) async fn measure(&self, group: &mut WorkerGroup) -> anyhow::Result<Figures> {
        let members = (self.workers + self.spares) as usize;
        wait_for_full_group(group, members, WARM_UP_STEPS, JOB_TIMEOUT).await?;
        let steps = self.steps_of_periods(group, UnixMicros::now(), 1).await?;
        let baseline = Baseline::from_steps(&steps, self.case == SparesCase::Torchft)?;
        match self.is_slowed() {
            true => self.slow_down_worker(group, baseline).await,
            false => self.kill_workers(group, baseline).await,
        }
    }

    /// Kills a worker at the start of each period. The kills are spread evenly over the phases of a
    /// step.
    async fn kill_workers(
        &self,
        group: &mut WorkerGroup,
        baseline: Baseline,
    ) -> anyhow::Result<Figures> {
        let SparesArguments { kills, every_s, .. } = *self.arguments;
        let (start, mut kill_times) = (last_step_time(group)?, Vec::new());
        for number in 0..kills {
            supervise_until(group, start.add_seconds(f64::from(number * every_s))).await?;
            let (index, pid) = self.target(group, number).await?;
            // The time since the last step ended, which is how long the current step has run.
            let elapsed_s = -last_step_time(group)?.seconds_after(UnixMicros::now());
            let phase = (f64::from(number) + 0.5) / f64::from(kills);
            let delay_s = seconds_until_phase(phase, elapsed_s, baseline.step_seconds);
            sleep(Duration::from_secs_f64(delay_s)).await;
            kill_times.push(UnixMicros::now());
            signal_process(pid, Signal::KILL)?;
            group.replace(index)?;
        }
        let steps = self.steps_of_periods(group, start, kills).await?;
        Ok(baseline.after_kills(&steps, &kill_times))
    }

    async fn slow_down_worker(
        &self,
        group: &mut WorkerGroup,
        baseline: Baseline,
    ) -> anyhow::Result<Figures> {
        let (_, pid) = self.target(group, 0).await?;
        let start = UnixMicros::now();
        self.set_sleep_factor(&format!("factor-{pid}"), SLOWDOWN_FACTOR)?;
        let (goal, hold_s) = ("throughput to recover", f64::from(self.arguments.every_s));
        wait_until(group, goal, self.recovery_timeout(), |timeline| {
            baseline.after_slowdown(timeline.steps_from(start), start, hold_s)
        })
        .await
    }

    /// The data shard that fault `number` hits, and the PID of its worker.
    async fn target(&self, group: &WorkerGroup, number: u32) -> anyhow::Result<(usize, u32)> {
        // The shard is pseudo-random, and the same for every case with this seed and worker count.
        let shard = mix(mix(self.arguments.seed) ^ u64::from(number + 1)) as u32 % self.workers;
        let pid = match group {
            WorkerGroup::Convoy(job) => job.shard_owner_pid(shard).await?,
            WorkerGroup::Torchft(_) | WorkerGroup::Torchrun(_) => {
                group.worker_pid(shard as usize).await?
            }
        };
        Ok((shard as usize, pid))
    }

    /// Waits for `periods` periods after `start`. Returns their steps and the first step after
    /// them.
    async fn steps_of_periods(
        &self,
        group: &mut WorkerGroup,
        start: UnixMicros,
        periods: u32,
    ) -> anyhow::Result<Vec<GroupStep>> {
        let end = start.add_seconds(f64::from(periods * self.arguments.every_s));
        supervise_until(group, end).await?;
        wait_until(group, "a step", self.recovery_timeout(), |timeline| {
            let steps = timeline.steps_from(start);
            let last = steps.iter().position(|step| step.at >= end)?;
            Some(steps[..=last].to_vec())
        })
        .await
    }

    /// Lets Convoy's job finish without sleeping, audits it, and returns the digest of its weights.
    /// Returns `None` for the other systems.
    pub(super) async fn finish(&self, group: WorkerGroup) -> anyhow::Result<Option<Vec<u8>>> {
        let WorkerGroup::Convoy(job) = group else {
            return Ok(None);
        };
        // A factor of 0 in the file that applies to all processes turns the sleep off.
        self.set_sleep_factor("factor", 0)?;
        job.audited_weights(JOB_TIMEOUT).await.map(Some)
    }

    /// Runs the same job on one worker that does not sleep.
    pub(super) async fn undisturbed_weights(&self) -> anyhow::Result<Vec<u8>> {
        let folder = self.folder.join("undisturbed");
        // No sleep and no loading time; one worker and no spares.
        let job = self.start_convoy(&folder, sleep_parameters(&folder, 0, 0), 1, 0);
        let weights = job.await?.audited_weights(JOB_TIMEOUT).await;
        weights.context("the reference run without faults failed")
    }

    /// Writes a sleep factor for `sleeping.py`. The file is renamed into place, so that the script
    /// never finds it empty.
    fn set_sleep_factor(&self, name: &str, factor: u32) -> anyhow::Result<()> {
        let (draft, file) = (self.folder.join("factor.new"), self.folder.join(name));
        std::fs::write(&draft, factor.to_string())
            .and_then(|()| std::fs::rename(draft, &file))
            .with_context(|| format!("can't write {}", file.display()))
    }
}

impl fmt::Display for Trial<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let arguments = self.arguments;
        let system = match self.case {
            SparesCase::Spares | SparesCase::NoSpares | SparesCase::SlowSpare => {
                &format!("Convoy with {}", count(self.spares.into(), "spare"))
            }
            SparesCase::SlowFreeSlot => "Convoy with a free slot",
            SparesCase::Torchft => "torchft, whose batch is smaller while a worker is missing",
            SparesCase::Torchrun => "torchrun, with a checkpoint after every step",
        };
        let fault = match self.is_slowed() {
            true => format!("one worker becomes {SLOWDOWN_FACTOR} times as slow"),
            false => format!("a kill every {} s", arguments.every_s),
        };
        write!(
            formatter,
            "{system}: {fault}\n  {} simulated workers, which sleep {} ms per data shard and \
             take {} s to load",
            self.workers, arguments.step_ms, arguments.load_s
        )
    }
}

fn sleep_parameters(folder: &Path, shard_ms: u32, load_s: u32) -> Value {
    json!({ "shard_s": f64::from(shard_ms) / 1e3, "load_s": load_s, "folder": folder })
}

fn last_step_time(group: &mut WorkerGroup) -> anyhow::Result<UnixMicros> {
    let newest = group.timeline()?.newest_group();
    Ok(newest.context("no step was completed")?.0.at)
}

async fn supervise_until(group: &mut WorkerGroup, end: UnixMicros) -> anyhow::Result<()> {
    while UnixMicros::now() < end {
        group.supervise().await?;
        let seconds = end.seconds_after(UnixMicros::now());
        let seconds = seconds.clamp(0.0, SUPERVISION_INTERVAL_S);
        sleep(Duration::from_secs_f64(seconds)).await;
    }
    Ok(())
}
