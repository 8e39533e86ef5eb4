//! Prometheus metrics for the job queue and for each user's slot usage.

use convoy_state_machine::scheduler::{Usage, usage};
use convoy_state_machine::view::JobSummary;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::{Registry, Unit};
use tonic::Status;

use super::{Api, FloatGauge, IntGauge, Labels};
use crate::api::events::ReadSource;

/// Jobs further back in the queue get no time series, since there could be tens of thousands.
const MAX_POSITION: u32 = 1_000;

pub(super) async fn register_users(registry: &mut Registry, api: &Api) -> Result<(), Status> {
    let cluster = api.state(ReadSource::Local).await?;
    let users = usage(&cluster);
    let mut register = |name, help, value: fn(&Usage) -> u32| {
        let family = Family::<Labels, IntGauge>::default();
        for (user, usage) in &users {
            let user = user.map(ToString::to_string).unwrap_or_default();
            family
                .get_or_create(&vec![("user", user)])
                .set(value(usage).into());
        }
        registry.register(name, help, family);
    };
    register("user_slots", "Slots in use by a user's workers", |usage| {
        usage.slots
    });
    register(
        "user_quota_slots",
        "Slots that are guaranteed to a user",
        |usage| usage.quota,
    );
    register("user_queued_jobs", "A user's jobs in the queue", |usage| {
        usage.queued_jobs
    });
    register(
        "user_queued_slots",
        "Slots that a user's queued jobs need to start",
        |usage| usage.queued_slots,
    );
    Ok(())
}

/// The jobs at the front of the queue.
#[derive(Default)]
pub(super) struct QueueMetrics {
    position: Family<Labels, IntGauge>,
    expected_start: Family<Labels, FloatGauge>,
    never_fitting: IntGauge,
}

impl QueueMetrics {
    pub(super) fn add(&self, job: &JobSummary) {
        let scheduling = &job.scheduling;
        self.never_fitting.inc_by(scheduling.never_fits.into());
        let Some(position) = scheduling
            .position
            .filter(|position| *position <= MAX_POSITION)
        else {
            return;
        };
        let labels = vec![
            ("job", job.id.to_string()),
            (
                "user",
                job.owner
                    .as_ref()
                    .map(ToString::to_string)
                    .unwrap_or_default(),
            ),
            ("priority", scheduling.request.priority.to_string()),
        ];
        self.position.get_or_create(&labels).set(position.into());
        if let Some(unix_ms) = scheduling.expected_start_unix_ms {
            self.expected_start
                .get_or_create(&labels)
                .set(unix_ms as f64 / 1e3);
        }
    }

    pub(super) fn register(self, registry: &mut Registry) {
        registry.register(
            "job_queue_position",
            "A job's position in the queue, starting at 1",
            self.position,
        );
        let help = "When a queued job is expected to start, in Unix time";
        registry.register_with_unit(
            "job_expected_start_timestamp",
            help,
            Unit::Seconds,
            self.expected_start,
        );
        let help = "Queued jobs that need more slots than their eligible nodes have";
        registry.register("jobs_never_fitting", help, self.never_fitting);
    }
}
