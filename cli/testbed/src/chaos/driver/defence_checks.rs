//! Asks the cluster, after a scenario's job has ended, whether its defences have acted.

use std::time::Duration;

use anyhow::ensure;
use convoy_cli::failure;
use convoy_client::parse_upload_note;
use convoy_client::{EventReader, EventsFrom};
use convoy_common::bucket::UploadedCheckpoint;
use convoy_common::ids::{Generation, JobId, StepIndex};
use convoy_common::spec::JobSpec;
use convoy_proto::v1;
use convoy_toml_files::scenario::{Action, Scenario};

use super::ChaosDriver;
use crate::chaos::checks::Check;
use crate::polling::eventually;

/// The leader repeats a failed upload within a minute, and the rest is for the transfer.
const UPLOAD_TIMEOUT: Duration = Duration::from_mins(10);

impl ChaosDriver {
    /// Call after all faults were cleared.
    pub(in crate::chaos) async fn check_defences(
        &self,
        scenario: &Scenario,
        job: &JobId,
    ) -> anyhow::Result<Vec<Check>> {
        let mut checks = Vec::new();
        if !scenario.checks.defences {
            return Ok(checks);
        }
        if let Some(first) = self.expectations.first() {
            let events = self.events_after(first.after_event).await?;
            let expectations = self.expectations.iter();
            checks.extend(expectations.map(|expectation| expectation.check(&events)));
        }
        if scenario.has_action(Action::BucketOutage) {
            let result = self.outlast_outage(job).await;
            checks.push(Check {
                name: "defence",
                passed: Some(result.is_ok()),
                details: result.map_or_else(|error| failure::error_line(&error), str::to_owned),
            });
        }
        Ok(checks)
    }

    async fn events_after(&self, number: u64) -> anyhow::Result<Vec<v1::Event>> {
        let mut reader = EventReader::new(self.jobs.clone(), None, EventsFrom::After(number));
        let mut events = Vec::new();
        loop {
            let batch = reader.read().await?;
            ensure!(
                batch.missed == 0,
                "the cluster has forgotten {} of its events since the first fault, so the \
                 defences can't be checked; shorten the job, or set checks.defences = false",
                batch.missed
            );
            events.extend(batch.events);
            if !batch.more {
                return Ok(events);
            }
        }
    }

    /// Waits for the final model, if the job uploads its checkpoints.
    async fn outlast_outage(&self, job: &JobId) -> anyhow::Result<&'static str> {
        let view = self.jobs.describe(job).await?;
        let last = view.checkpoints.last();
        let last = last.filter(|_| view.state() == v1::JobState::Finished);
        let Some(last) = last else {
            anyhow::bail!("the job did not outlast the bucket's outage");
        };
        let spec = JobSpec::from_masked_json(&self.jobs.spec(job).await?.spec_json)?;
        if spec.checkpoints.bucket.is_none() {
            return Ok("the job outlasted the bucket's outage");
        }
        let model =
            UploadedCheckpoint::new(Generation(last.generation), StepIndex(last.step), true);
        eventually(
            "the upload of the final model",
            UPLOAD_TIMEOUT,
            async || {
                let view = self.jobs.describe(job).await?;
                let note = view.upload_note.map(|note| parse_upload_note(*note));
                Ok(note.filter(|note| note.is_complete(model)).map(drop))
            },
        )
        .await?;
        Ok("the job outlasted the bucket's outage, and its final model was uploaded")
    }
}
