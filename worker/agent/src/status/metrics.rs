//! Renders the agent's latest status as Prometheus metrics.
//!
//! Names and units follow Prometheus's "Metric and label naming". Series disappear with their
//! worker or device.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::{Registry, Unit};

use super::{AgentStatus, SharedStatus};
use crate::load::{Device, NodeLoad};

/// The prefix of every metric name.
const PREFIX: &str = "convoy_agent";

#[derive(Debug)]
pub(super) struct Metrics(Registry);

impl Metrics {
    pub(super) fn new(shared_status: SharedStatus) -> Self {
        let mut registry = Registry::with_prefix(PREFIX);
        registry.register_collector(Box::new(StatusCollector(shared_status)));
        Self(registry)
    }

    /// Returns the content type and the current metrics, in the format that the `accept` header
    /// requests.
    ///
    /// # Errors
    /// Not expected, since the output goes to memory.
    pub(super) fn write(&self, accept: &str) -> Result<(&'static str, String), fmt::Error> {
        convoy_telemetry::metrics_page(&self.0, accept)
    }
}

#[derive(Debug)]
struct StatusCollector(SharedStatus);

impl Collector for StatusCollector {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let status = self.0.snapshot();
        let mut page = Page(encoder);
        page.agent(&status)?;
        if let Some(load) = &status.load {
            page.node(load)?;
            page.workers(load)?;
            page.devices(&load.devices)?;
        }
        Ok(())
    }
}

struct Page<'a>(DescriptorEncoder<'a>);

type Labels = Vec<(&'static str, String)>;

impl Page<'_> {
    fn agent(&mut self, status: &AgentStatus) -> fmt::Result {
        let build = [
            ("node", status.node.clone()),
            ("version", env!("CARGO_PKG_VERSION").to_owned()),
        ];
        let help = "Agent identity and build information";
        self.single("build", help, None, &Info::new(build.to_vec()))?;
        let has_session = i64::from(status.session_error.is_none());
        let help = "Whether the agent has a session with a coordinator";
        self.single("session_open", help, None, &ConstGauge::new(has_session))?;
        let help = "Number of coordinator sessions lost";
        let lost = ConstCounter::new(status.sessions_lost);
        self.single("sessions_lost", help, None, &lost)?;
        let help = "Maximum number of concurrent workers on the node";
        let slots = ConstGauge::new(i64::from(status.slots));
        self.single("slots", help, None, &slots)?;
        let help = "Worker processes that were started";
        let started = ConstCounter::new(status.workers_started);
        self.single("workers_started", help, None, &started)?;
        let ended = [
            ("true", status.workers_completed),
            ("false", status.workers_failed),
        ];
        let ended = ended.map(|(clean, count)| {
            let labels = vec![("clean", clean.to_owned())];
            (labels, ConstCounter::new(count))
        });
        let help = "Worker processes that exited, cleanly or not";
        self.family("workers_ended", help, None, ended)
    }

    fn node(&mut self, load: &NodeLoad) -> fmt::Result {
        let help = "Number of logical CPUs on the node";
        let cpus = ConstGauge::new(i64::from(load.cpus));
        self.single("node_processors", help, None, &cpus)?;
        let help = "Logical CPUs recently in use by any program";
        let busy = ConstGauge::new(load.busy_cpus);
        self.single("node_busy_processors", help, None, &busy)?;
        let help = "Total memory of the node";
        let memory = ConstGauge::new(load.memory_bytes);
        self.single("node_memory", help, Some(Unit::Bytes), &memory)?;
        let help = "Non-reclaimable memory in use on the node";
        let used = ConstGauge::new(load.memory_used_bytes);
        self.single("node_memory_used", help, Some(Unit::Bytes), &used)
    }

    fn workers(&mut self, load: &NodeLoad) -> fmt::Result {
        let labelled = || {
            load.workers.iter().map(|(worker, load)| {
                let job = ("job", worker.job.to_string());
                (vec![job, ("worker", worker.worker.to_string())], load)
            })
        };
        let help = "Logical CPUs recently in use by a worker";
        let busy = labelled().map(|(labels, load)| (labels, ConstGauge::new(load.busy_cpus)));
        self.family("worker_busy_processors", help, None, busy)?;
        let help = "Non-reclaimable memory in use by a worker";
        let memory = labelled().map(|(labels, load)| (labels, ConstGauge::new(load.memory_bytes)));
        self.family("worker_memory", help, Some(Unit::Bytes), memory)
    }

    fn devices(&mut self, devices: &[Device]) -> fmt::Result {
        let mut device_gauge = |name, help, unit, value: fn(&Device) -> Option<f64>| {
            let series = devices.iter().filter_map(|device| {
                let index = ("device", device.index.to_string());
                let labels = vec![index, ("name", device.name.clone())];
                Some((labels, ConstGauge::new(value(device)?)))
            });
            self.family(name, help, unit, series)
        };
        let help = "Fraction of recent time in which an accelerator was busy";
        device_gauge("device_utilization_ratio", help, None, |device| {
            device.utilization
        })?;
        let help = "Total memory of an accelerator";
        device_gauge("device_memory", help, Some(Unit::Bytes), |device| {
            device.memory_bytes.map(|bytes| bytes as f64)
        })?;
        let help = "Memory in use on an accelerator";
        device_gauge("device_memory_used", help, Some(Unit::Bytes), |device| {
            device.memory_used_bytes.map(|bytes| bytes as f64)
        })?;
        let help = "Temperature of an accelerator";
        device_gauge("device_temperature", help, Some(Unit::Celsius), |device| {
            device.temperature_celsius
        })?;
        let help = "Power draw of an accelerator";
        let watts = Unit::Other("watts".to_owned());
        device_gauge("device_power", help, Some(watts), |device| {
            device.power_watts
        })?;
        let help = "Whether an accelerator can't be used";
        device_gauge("device_faulty", help, None, |device| {
            Some(f64::from(u8::from(device.fault.is_some())))
        })
    }

    fn single(
        &mut self,
        name: &str,
        help: &str,
        unit: Option<Unit>,
        metric: &impl EncodeMetric,
    ) -> fmt::Result {
        let kind = metric.metric_type();
        let help = format!("{help}.");
        let encoder = self.0.encode_descriptor(name, &help, unit.as_ref(), kind)?;
        metric.encode(encoder)
    }

    /// Encodes a labelled metric family, unless it is empty.
    fn family<M: EncodeMetric>(
        &mut self,
        name: &str,
        help: &str,
        unit: Option<Unit>,
        metrics: impl IntoIterator<Item = (Labels, M)>,
    ) -> fmt::Result {
        let mut metrics = metrics.into_iter().peekable();
        let Some((_, first)) = metrics.peek() else {
            return Ok(());
        };
        let kind = first.metric_type();
        let help = format!("{help}.");
        let mut encoder = self.0.encode_descriptor(name, &help, unit.as_ref(), kind)?;
        for (labels, metric) in metrics {
            metric.encode(encoder.encode_family(&labels)?)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use convoy_common::ids::{Incarnation, JobId, WorkerId, WorkerRef};

    use super::*;
    use crate::load::WorkerLoad;

    const OPEN_METRICS: &str =
        "application/openmetrics-text;version=1.0.0,text/plain;version=0.0.4;q=0.3";

    fn load() -> NodeLoad {
        let worker = WorkerRef {
            job: JobId::try_from("toy-1".to_owned()).unwrap(),
            worker: WorkerId(3),
            incarnation: Incarnation(1),
        };
        let worker_load = WorkerLoad {
            busy_cpus: 1.25,
            memory_bytes: 4_096,
        };
        let device = Device {
            name: "H100".to_owned(),
            utilization: Some(0.5),
            memory_bytes: Some(80 << 30),
            power_watts: Some(350.5),
            ..Device::default()
        };
        let faulty = Device {
            index: 1,
            name: "H100".to_owned(),
            fault: Some("fell off the bus".to_owned()),
            ..Device::default()
        };
        NodeLoad {
            cpus: 4,
            busy_cpus: 2.5,
            memory_bytes: 64 << 30,
            memory_used_bytes: 16 << 30,
            devices: vec![device, faulty],
            workers: BTreeMap::from([(worker, worker_load)]),
        }
    }

    #[test]
    fn page_has_names_units_and_help_by_the_conventions() {
        let shared_status = SharedStatus::new(AgentStatus::new("n7".to_owned(), 2));
        let metrics = Metrics::new(shared_status.clone());
        let (_, before) = metrics.write(OPEN_METRICS).unwrap();
        assert!(
            !before.contains("node_") && !before.contains("device"),
            "{before}"
        );
        shared_status.update(|status| {
            status.workers_started = 3;
            status.workers_failed = 1;
            status.load = Some(load());
        });
        let (_, page) = metrics.write(OPEN_METRICS).unwrap();
        for line in [
            "# HELP convoy_agent_session_open Whether the agent has a session with a coordinator.",
            "# TYPE convoy_agent_session_open gauge",
            "convoy_agent_session_open 0",
            "convoy_agent_workers_started_total 3",
            "convoy_agent_workers_ended_total{clean=\"false\"} 1",
            "convoy_agent_node_busy_processors 2.5",
            "# UNIT convoy_agent_node_memory_bytes bytes",
            "convoy_agent_node_memory_bytes 68719476736",
            "convoy_agent_worker_busy_processors{job=\"toy-1\",worker=\"3\"} 1.25",
            "convoy_agent_device_utilization_ratio{device=\"0\",name=\"H100\"} 0.5",
            "convoy_agent_device_power_watts{device=\"0\",name=\"H100\"} 350.5",
            "convoy_agent_device_faulty{device=\"1\",name=\"H100\"} 1.0",
            "# EOF",
        ] {
            assert!(
                page.lines().any(|actual| actual == line),
                "{line} in\n{page}"
            );
        }
        // A metric that no device reports is omitted, including its header.
        assert!(!page.contains("temperature"), "{page}");
    }

    #[test]
    fn text_format_is_used_unless_open_metrics_is_requested() {
        let metrics = Metrics::new(SharedStatus::new(AgentStatus::new("n7".to_owned(), 2)));
        let (_, page) = metrics.write("*/*").unwrap();
        assert!(
            page.contains("# TYPE convoy_agent_sessions_lost_total counter"),
            "{page}"
        );
        assert!(!page.contains("# EOF"), "{page}");
    }
}
