//! A real Convoy job for `convoy bench train --script`. It trains only during its *turns* (series
//! of timed steps), so that it takes no CPU time from the other competitors.
//!
//! `gated_job.py` makes the workers wait before step N while the file `gate-N` exists, and records
//! each data shard (micro-batch) that they compute.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use convoy_common::spec::Reproducibility;
use convoy_testbed::certificates::Security;
use convoy_testbed::hosts::Hosts;
use convoy_testbed::scratch_folder::ScratchFolder;
use convoy_testbed::steps::{StepFormat, StepReader};
use serde_json::json;

use super::TURN_TIMEOUT;
use super::workload::Workload;
use crate::elastic_job::{ClusterConfig, ElasticJob, script_spec, write_code};
use crate::group::TurnResult;
use crate::python::Python;
use crate::training_group::wait_until;

/// The first gate is after step 0, so that every job has finished starting before the turns begin.
const FIRST_GATE: u64 = 1;

pub(super) struct GatedJob {
    // Declared first so that its processes end before their folder is removed.
    job: ElasticJob,
    folder: ScratchFolder,
    workers: u32,
    data_shards: u32,
    /// Has one entry for each computed data shard.
    shards: StepReader,
    /// The step before which the workers wait.
    gate: u64,
}

impl GatedJob {
    /// Starts a cluster with a job of the workload's script, and waits for its first step.
    pub(super) async fn start(
        python: &Python,
        workload: &Workload,
        mode: Reproducibility,
        workers: u32,
        data_shards: u32,
    ) -> anyhow::Result<Self> {
        let folder = ScratchFolder::create(&std::env::temp_dir(), "convoy-bench-job")?;
        let path = folder.path();
        fs::write(gate_file(path, FIRST_GATE), "")
            .context("can't create the file that pauses the job")?;
        let script = write_code(path, "gated_job.py", include_str!("gated_job.py"))?;
        let mut spec = script_spec(path, &script, workload.batch, data_shards);
        spec["training"]["reproducibility"] = json!(mode);
        spec["elastic"]["min_workers"] = json!(workers);
        spec["env"] = json!({ "BENCH_SCRIPT": workload.script, "BENCH_FOLDER": path });
        let config = ClusterConfig {
            coordinators: 1,
            workers,
            extra_slots: 0,
            security: Security::Plaintext,
        };
        let hosts = Hosts::local();
        let job = ElasticJob::start_spec(&hosts, path, spec.to_string(), Some(python), config);
        let mut gated = Self {
            job: job.await?,
            shards: StepReader::new(vec![path.to_owned()], StepFormat::Lines),
            folder,
            workers,
            data_shards,
            gate: FIRST_GATE,
        };
        gated.wait_for_gate().await?;
        Ok(gated)
    }

    /// Runs `warm_up` untimed steps and then `steps` timed ones. `warm_up` must be at least 1,
    /// because the time of the first step includes the wait at the gate.
    pub(super) async fn run_turn(
        &mut self,
        steps: u32,
        warm_up: u32,
    ) -> anyhow::Result<TurnResult> {
        let previous = gate_file(self.folder.path(), self.gate);
        let first_timed = self.gate + u64::from(warm_up);
        self.gate = first_timed + u64::from(steps);
        // Moving the gate releases the workers, and stops them again after the last timed step.
        fs::rename(previous, gate_file(self.folder.path(), self.gate))
            .context("can't unpause the benchmark's job")?;
        let mut seconds = self.wait_for_gate().await?;
        // Steps 1 to `gate - 1` each have a duration, unless the group changed in between.
        ensure!(
            seconds.len() as u64 + 1 == self.gate,
            "the job lost a worker, so its times can't be compared: measure on an idle machine"
        );
        let shards = self.shards.poll()?;
        // A step was repeated if its data shards were computed at least twice.
        let is_repeated = |step: &u64| {
            let computed = shards.iter().filter(|shard| shard.step == *step);
            computed.count() >= 2 * self.data_shards as usize
        };
        Ok(TurnResult {
            seconds: seconds.split_off(seconds.len() - steps as usize),
            repeated: (first_timed..self.gate).filter(is_repeated).count() as u64,
            ..TurnResult::default()
        })
    }

    /// Waits until the workers reach the gate. Returns the duration of every step except the first.
    async fn wait_for_gate(&mut self) -> anyhow::Result<Vec<f64>> {
        wait_until(&mut self.job, "the job's steps", TURN_TIMEOUT, |timeline| {
            let (last, _) = timeline.newest_group()?;
            (last.step + 1 == self.gate).then(|| timeline.step_seconds(self.workers as usize))
        })
        .await
    }
}

fn gate_file(folder: &Path, step: u64) -> PathBuf {
    folder.join(format!("gate-{step}"))
}
