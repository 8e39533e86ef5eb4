//! Prometheus metrics for the GPU usage of jobs, and for withheld slots: worker slots that a node
//! has but currently can't offer.

use convoy_status::{Job, Node};
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;

use super::{FloatGauge, IntGauge, Labels};

#[derive(Default)]
pub(super) struct GpuMetrics {
    utilization: Family<Labels, FloatGauge>,
    peak_memory: Family<Labels, IntGauge>,
}

impl GpuMetrics {
    pub(super) fn add(&self, job: &Job) {
        let Some(gpus) = &job.gpus else {
            return;
        };
        let labels = vec![("job", job.job.clone())];
        if let Some(utilization) = gpus.utilization {
            self.utilization.get_or_create(&labels).set(utilization);
        }
        let bytes = i64::try_from(gpus.peak_memory_bytes).unwrap_or(i64::MAX);
        self.peak_memory.get_or_create(&labels).set(bytes);
    }

    pub(super) fn register(self, registry: &mut Registry) {
        let help = "Fraction of recent time in which the job's GPUs were busy";
        registry.register("job_gpu_utilization_ratio", help, self.utilization);
        let help = "Peak memory usage on any one of the job's GPUs";
        registry.register("job_gpu_peak_memory_bytes", help, self.peak_memory);
    }
}

#[derive(Default)]
pub(super) struct WithheldMetrics(Family<Labels, IntGauge>);

impl WithheldMetrics {
    pub(super) fn add(&self, node: &Node) {
        if let Some(withheld) = &node.withheld {
            let reason = escape_label(&withheld.reason);
            let labels = vec![("node", node.node.clone()), ("reason", reason)];
            self.0.get_or_create(&labels).set(withheld.slots.into());
        }
    }

    pub(super) fn register(self, registry: &mut Registry) {
        let help = "Slots of a node that can't be used, with the reason";
        registry.register("node_slots_withheld", help, self.0);
    }
}

/// Escapes a label value, because the Prometheus client library does not.
fn escape_label(text: &str) -> String {
    let text = text.replace(char::is_control, " ");
    text.replace('\\', "\\\\").replace('"', "\\\"")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reason_cannot_end_its_label() {
        assert_eq!(escape_label("a\"} 1\nb\\"), r#"a\"} 1 b\\"#);
    }
}
