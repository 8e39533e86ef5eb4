//! Prometheus metrics for the productive and the lost time of training jobs.

use convoy_status::Job;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::{Registry, Unit};

use super::{FloatGauge, Labels};

/// These are gauges, since a rollback turns productive time into lost time.
#[derive(Default)]
pub(super) struct LostTimeMetrics {
    productive_share: Family<Labels, FloatGauge>,
    productive: Family<Labels, FloatGauge>,
    lost: Family<Labels, FloatGauge>,
}

impl LostTimeMetrics {
    pub(super) fn add(&self, job: &Job) {
        let Some(time) = &job.time else { return };
        for (name, period) in [("whole_job", &time.whole_job), ("recent", &time.recent)] {
            let labels = vec![("job", job.job.clone()), ("period", name.to_owned())];
            self.productive_share
                .get_or_create(&labels)
                .set(period.productive_share);
            self.productive
                .get_or_create(&labels)
                .set(period.productive_seconds);
            for (cause, seconds) in &period.lost_seconds {
                let mut labels = labels.clone();
                labels.push(("cause", cause.clone()));
                self.lost.get_or_create(&labels).set(*seconds);
            }
        }
    }

    pub(super) fn register(self, registry: &mut Registry) {
        let help = "Productive share of the whole job, and of its last ten minutes";
        registry.register("job_productive_ratio", help, self.productive_share);
        let help = "Time that the job's retained steps need at full speed";
        registry.register_with_unit("job_productive", help, Unit::Seconds, self.productive);
        let help = "The job's lost time, by cause";
        registry.register_with_unit("job_lost", help, Unit::Seconds, self.lost);
    }
}
