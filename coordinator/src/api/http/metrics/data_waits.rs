//! Prometheus metrics for the time that training jobs spend waiting for their data.

use convoy_status::Job;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;

use super::{FloatGauge, IntGauge, Labels};

#[derive(Default)]
pub(super) struct DataWaitMetrics {
    share: Family<Labels, FloatGauge>,
    waits_for_store: Family<Labels, IntGauge>,
}

impl DataWaitMetrics {
    pub(super) fn add(&self, job: &Job) {
        if let Some(wait) = &job.data_wait {
            let labels = vec![("job", job.job.clone())];
            self.share.get_or_create(&labels).set(wait.share);
            let waits = self.waits_for_store.get_or_create(&labels);
            waits.set(wait.reason.is_some().into());
        }
    }

    pub(super) fn register(self, registry: &mut Registry) {
        let help = "Share of recent steps spent waiting for data, on the worker that waits most";
        registry.register("job_data_wait_ratio", help, self.share);
        let help = "1 while a worker waits for streamed data to arrive";
        registry.register("job_waits_for_store", help, self.waits_for_store);
    }
}
