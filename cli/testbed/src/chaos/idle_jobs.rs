//! Checks that a finished job and a paused job survive a chaos scenario that replaces the disks on
//! which their checkpoints are stored.
//!
//! Both have the spec of the scenario's job, so all three must end with the same weights.

use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Context, bail, ensure};
use convoy_access::TOKEN_VARIABLE;
use convoy_checkpoint::WeightsFile;
use convoy_cli::display::{OutputStyle, Screen};
use convoy_cli::failure;
use convoy_client::JobsClient;
use convoy_common::ids::JobId;
use convoy_proto::v1;
use convoy_status::JobState;
use tokio::process::Command;

use super::checks::Check;
use super::driver::ChaosDriver;
use super::fault_queue::FaultQueue;
use super::job;

pub(super) struct IdleJobs {
    pub(super) finished: SavedJob,
    paused: SavedJob,
    is_bitwise: bool,
}

/// A job's newest checkpoint.
pub(super) struct SavedJob {
    id: JobId,
    step: u64,
    pub(super) weights_sha256: String,
}

impl IdleJobs {
    /// Trains one job to its end, and pauses another at its first reported step.
    pub(super) async fn prepare(
        driver: &mut ChaosDriver,
        spec_json: &str,
        workers: u32,
    ) -> anyhow::Result<Self> {
        let jobs = driver.jobs.clone();
        let job_to_finish = jobs.submit(spec_json.to_owned(), workers).await?;
        let finished = run_to_completion(driver, &job_to_finish).await?;
        let job_to_pause = jobs.submit(spec_json.to_owned(), workers).await?;
        Ok(Self {
            finished,
            paused: pause(&jobs, &job_to_pause).await?,
            is_bitwise: job::is_bitwise(spec_json)?,
        })
    }

    /// Fetches the models of both jobs, and trains the paused one to its end.
    pub(super) async fn check(&self, driver: &mut ChaosDriver) -> Vec<Check> {
        let check = |name, result: anyhow::Result<String>| Check {
            name,
            passed: Some(result.is_ok()),
            details: result.unwrap_or_else(|error| failure::error_line(&error)),
        };
        vec![
            check("finished job", self.finished.fetch(driver).await),
            check("paused job", self.resume(driver).await),
        ]
    }

    async fn resume(&self, driver: &mut ChaosDriver) -> anyhow::Result<String> {
        let SavedJob { id, step, .. } = &self.paused;
        // Fetch first: if the checkpoint were lost, the resumed job would wait forever.
        self.paused.fetch(driver).await?;
        let earlier_generations = driver.jobs.ledger(id).await?.generations.len();
        driver.jobs.resume(id, false).await?;
        let actual = run_to_completion(driver, id).await?.weights_sha256;
        let generations = driver.jobs.ledger(id).await?.generations;
        for start in generations
            .iter()
            .skip(earlier_generations)
            .map(|generation| generation.start_step)
        {
            ensure!(
                start >= *step,
                "{id} was paused at step {step}, but resumed from the earlier step {start}"
            );
        }
        let resumed = format!("{id} resumed from step {step}");
        if !self.is_bitwise {
            return Ok(resumed);
        }
        let expected = &self.finished.weights_sha256;
        ensure!(
            actual == *expected,
            "{resumed} and ended with SHA-256 {actual}, but the run without faults had {expected}"
        );
        Ok(format!(
            "{resumed} and ended with the same weights as without faults"
        ))
    }
}

impl SavedJob {
    fn from_view(view: &v1::JobView) -> anyhow::Result<Self> {
        let id = JobId::try_from(view.job_id.clone())?;
        let saved = view.checkpoints.last().zip(job::weights_sha256(view));
        let (checkpoint, weights_sha256) =
            saved.with_context(|| format!("job {id} has no checkpoint: {}", view.reason))?;
        Ok(Self {
            id,
            step: checkpoint.step,
            weights_sha256,
        })
    }

    /// Runs `convoy fetch`, which hashes the weights that it downloads, and compares that digest.
    async fn fetch(&self, driver: &ChaosDriver) -> anyhow::Result<String> {
        let Self {
            id, weights_sha256, ..
        } = self;
        let local = driver.local.as_ref().context("there is no cluster")?;
        let file = local.folder().join(format!("{id}.safetensors"));
        let output = Command::new(std::env::current_exe()?)
            .args(["fetch", id.as_str(), "--coordinator"])
            .arg(local.coordinators.endpoints().to_string())
            .arg("--out")
            .arg(&file)
            // Any credentials in the environment are for another cluster.
            .env_remove(TOKEN_VARIABLE)
            .env_remove("CONVOY_CLUSTER_KEY")
            .kill_on_drop(true)
            .output()
            .await
            .context("can't start `convoy fetch`")?;
        let error = String::from_utf8_lossy(&output.stderr);
        ensure!(
            output.status.success(),
            "convoy fetch {id}: {}",
            Vec::from_iter(error.split_whitespace()).join(" ")
        );
        let model = WeightsFile::open(&file)?;
        let actual = model.metadata("weights_sha256").unwrap_or("none");
        ensure!(
            actual == weights_sha256,
            "{id} has SHA-256 {actual}, but before the faults it had {weights_sha256}"
        );
        Ok(format!(
            "{id} was fetched with the same weights as before the faults"
        ))
    }
}

async fn run_to_completion(driver: &mut ChaosDriver, id: &JobId) -> anyhow::Result<SavedJob> {
    // A screen follows one job, and the visible screen belongs to the scenario's main job.
    let mut screen = Screen::new(OutputStyle::PLAIN, PathBuf::new(), Instant::now());
    screen.set_silent(true);
    let (view, _) = driver.follow(id, FaultQueue::empty(), &mut screen).await?;
    ensure!(
        view.state() == v1::JobState::Finished,
        "job {id} did not finish: {}",
        view.reason
    );
    SavedJob::from_view(&view)
}

async fn pause(jobs: &JobsClient, id: &JobId) -> anyhow::Result<SavedJob> {
    let mut watch = jobs.watch(id).await?;
    let mut is_requested = false;
    loop {
        let view = watch
            .next()
            .await?
            .context("lost the connection to the coordinators")?;
        let state = JobState::from(view.state());
        if state == JobState::Paused {
            return SavedJob::from_view(&view);
        }
        if state.has_ended() {
            bail!(
                "job {id} ended before it was paused: {}; raise job.epochs to make it longer",
                view.reason
            );
        }
        if !is_requested && view.progress.is_some_and(|progress| progress.samples > 0) {
            jobs.pause(id, "until the faults of a chaos scenario are over")
                .await?;
            is_requested = true;
        }
    }
}
