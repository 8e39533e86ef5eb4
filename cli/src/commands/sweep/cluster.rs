//! Trials as jobs of a cluster, whose queue decides how many train at once.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use convoy_cli::formatting::printable;
use convoy_cli::inputs::InputUploader;
use convoy_cli::settings::Setting;
use convoy_cli::spec_file::check_data;
use convoy_client::{AccountsClient, ClientError, JobsClient};
use convoy_common::ids::JobId;
use convoy_common::limits::MAX_SLOTS;
use convoy_common::scheduling::{JobRequest, WorkerRange};
use convoy_common::spec::{JobSpec, check_message_size};
use convoy_output::eprint_line;
use convoy_status::{Job, JobState, JobSummary};
use tokio::sync::watch;

use super::trial::Trial;
use crate::commands::queue::{check_range, warn_if_too_large};
use crate::commands::submit::has_data;

const PAUSE_REASON: &str = "its sweep continues it if it is among the best";
/// Before a job whose watch has ended is watched again.
const RETRY_DELAY: Duration = Duration::from_secs(1);

pub(super) struct Queue {
    jobs: JobsClient,
    workers: WorkerRange,
    /// Those of this user that were there before.
    earlier: Vec<JobSummary>,
    /// Lines about inputs, which most trials repeat.
    printed: RefCell<BTreeSet<String>>,
}

impl Queue {
    pub(super) async fn connect(jobs: JobsClient, workers: WorkerRange) -> anyhow::Result<Self> {
        let mut earlier = Vec::from_iter(
            jobs.list_jobs(false)
                .await?
                .into_iter()
                .map(JobSummary::from),
        );
        if earlier.iter().any(|job| job.owner.is_some()) {
            let me = AccountsClient::new(jobs.caller().clone())
                .identify()
                .await?;
            earlier.retain(|job| job.owner.as_ref().is_none_or(|owner| *owner == me.user));
        }
        Ok(Self {
            jobs,
            workers,
            earlier,
            printed: RefCell::default(),
        })
    }

    /// Checks a variant and uploads its inputs, as `convoy submit` would.
    pub(super) async fn prepare(
        &self,
        spec: JobSpec,
        folder: &Path,
        settings: Vec<Setting>,
    ) -> anyhow::Result<Trial> {
        check_range(&spec, self.workers)?;
        let mut resolved = spec.clone();
        resolved.resolve_paths(folder);
        let workload = has_data(&spec, folder, true)
            .then(|| check_data(&resolved, true))
            .transpose()?;
        // Named first: what is uploaded depends on the nodes of the moment.
        let mut trial = Trial::new(settings, spec, folder, workload.as_ref())?;
        let shipping = InputUploader {
            caller: self.jobs.caller(),
            folder,
            always_uploads: false,
            plain: true,
            print_line: &|line| {
                if self.printed.borrow_mut().insert(line.to_owned()) {
                    eprint_line(line);
                }
            },
        };
        shipping.prepare_inputs(&mut trial.spec).await?;
        check_message_size(&trial.spec.to_json()?, self.workers.max.min(MAX_SLOTS))?;
        Ok(trial)
    }

    /// Has it trained to the end of its round. If `stop` changes before, it trains on.
    pub(super) async fn advance(
        &self,
        trial: &mut Trial,
        mut stop: watch::Receiver<bool>,
    ) -> anyhow::Result<()> {
        if *stop.borrow_and_update() {
            return Ok(());
        }
        let id = self.job_of(trial).await?;
        trial.job = Some(self.jobs.describe(&id).await?.into());
        let state = |trial: &Trial| {
            trial
                .job
                .as_ref()
                .map_or(JobState::Unknown, |job| job.state)
        };
        // Also one that still saves its state, and so does not count as paused yet.
        if !trial.has_finished_round() {
            let resumed = self.jobs.resume(&id, false).await;
            self.unless_ended(resumed, &id, trial).await?;
        }
        tokio::select! {
            followed = self.follow(&id, trial) => followed?,
            _ = stop.changed() => return Ok(()),
        }
        if !state(trial).has_ended() && state(trial) != JobState::Paused {
            let paused = self.jobs.pause(&id, PAUSE_REASON).await;
            self.unless_ended(paused, &id, trial).await?;
        }
        Ok(())
    }

    /// Looks at the job again, and passes on an error unless the job has ended meanwhile.
    async fn unless_ended(
        &self,
        answer: Result<(), ClientError>,
        id: &JobId,
        trial: &mut Trial,
    ) -> anyhow::Result<()> {
        let job = trial.job.insert(self.jobs.describe(id).await?.into());
        Ok(if job.state.has_ended() {
            Ok(())
        } else {
            answer
        }?)
    }

    async fn job_of(&self, trial: &Trial) -> anyhow::Result<JobId> {
        let earlier = self.earlier.iter().rfind(|job| job.name == trial.spec.name);
        let known = trial
            .job
            .as_ref()
            .map(|job| &job.job)
            .or(earlier.map(|job| &job.job));
        if let Some(id) = known {
            return Ok(JobId::try_from(id.clone())?);
        }
        let request = JobRequest {
            min_workers: self.workers.min,
            ..JobRequest::default()
        };
        let id = self
            .jobs
            .submit_with(trial.spec.to_json()?, self.workers.max, &request)
            .await?;
        warn_if_too_large(&self.jobs, &id).await;
        Ok(id)
    }

    async fn follow(&self, id: &JobId, trial: &mut Trial) -> anyhow::Result<()> {
        while !trial.has_finished_round() {
            let mut watch = self.jobs.watch(id).await?;
            while let Some(view) = watch.next().await? {
                let job = Job::from(view);
                let failure = job.state.has_ended().then(|| job.reason.clone());
                let was_paused = trial
                    .job
                    .as_ref()
                    .is_some_and(|known| known.state == JobState::Paused);
                if job.state == JobState::Paused && !was_paused {
                    eprint_line(printable(&format!("  waiting for {id}: {}", job.reason)));
                }
                trial.job = Some(job);
                if trial.has_finished_round() {
                    return Ok(());
                }
                if failure.is_some() {
                    trial.failure = failure;
                    return Ok(());
                }
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        Ok(())
    }
}
