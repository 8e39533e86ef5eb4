//! The load of this node: CPU, memory and GPU use, in total and per worker.
//!
//! `host` reads the kernel's counters and `driver` queries the GPU driver. `meter` does both
//! outside the agent's main loop, since a driver may hang. This file is pure: it computes the load
//! from two samples.

mod driver;
mod host;
mod meter;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use convoy_common::ids::WorkerRef;

pub(crate) use meter::{Meter, SAMPLE_PERIOD};

/// The node's load between two samples.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct NodeLoad {
    /// The number of logical CPUs.
    pub(crate) cpus: u32,
    /// The average number of busy CPUs, counting all processes.
    pub(crate) busy_cpus: f64,
    pub(crate) memory_bytes: u64,
    /// Excludes reclaimable memory.
    pub(crate) memory_used_bytes: u64,
    pub(crate) devices: Vec<Device>,
    pub(crate) workers: BTreeMap<WorkerRef, WorkerLoad>,
}

/// A worker process's load between two samples.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct WorkerLoad {
    pub(crate) busy_cpus: f64,
    /// Measured in the same way as for the worker's memory limit.
    pub(crate) memory_bytes: u64,
}

/// The recent use of a worker's GPUs.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct WorkerGpus {
    /// The mean utilization of the GPUs, from 0 to 1.
    pub(crate) utilization: f64,
    /// The memory in use on the fullest GPU.
    pub(crate) memory_used_bytes: u64,
    /// Whether the worker's sandbox hides the other GPUs of the node.
    pub(crate) lacks_peer_access: bool,
}

/// A GPU's status. A field is `None` if the driver does not report it.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Device {
    /// The driver's device index.
    pub(crate) index: u32,
    pub(crate) name: String,
    /// The fraction of time that the device was busy, from 0 to 1.
    pub(crate) utilization: Option<f64>,
    pub(crate) memory_bytes: Option<u64>,
    pub(crate) memory_used_bytes: Option<u64>,
    pub(crate) temperature_celsius: Option<f64>,
    pub(crate) power_watts: Option<f64>,
    /// The driver's error message, if the device is unusable.
    pub(crate) fault: Option<String>,
}

/// A snapshot of the kernel's counters.
#[derive(Clone, Debug)]
struct CounterSample {
    at: Instant,
    cpus: u32,
    /// Clock ticks since boot, summed over all CPUs. `busy_ticks` excludes idle time.
    ticks: u64,
    busy_ticks: u64,
    memory_bytes: u64,
    memory_used_bytes: u64,
    workers: BTreeMap<WorkerRef, ProcessUsage>,
}

/// A process's total CPU time and current memory use.
#[derive(Clone, Copy, Debug)]
struct ProcessUsage {
    cpu_time: Duration,
    memory_bytes: u64,
}

fn load_between(before: &CounterSample, now: &CounterSample, devices: Vec<Device>) -> NodeLoad {
    let seconds = now.at.saturating_duration_since(before.at).as_secs_f64();
    let worker = |(worker, usage): (&WorkerRef, &ProcessUsage)| {
        // A new worker has used all its CPU time since the previous sample.
        let earlier = before.workers.get(worker);
        let earlier = earlier.map_or(Duration::ZERO, |earlier| earlier.cpu_time);
        let cpu_delta = usage.cpu_time.saturating_sub(earlier);
        let load = WorkerLoad {
            busy_cpus: ratio(cpu_delta.as_secs_f64(), seconds),
            memory_bytes: usage.memory_bytes,
        };
        (worker.clone(), load)
    };
    let busy = now.busy_ticks.saturating_sub(before.busy_ticks);
    let total = now.ticks.saturating_sub(before.ticks);
    NodeLoad {
        cpus: now.cpus,
        busy_cpus: f64::from(now.cpus) * ratio(busy as f64, total as f64),
        memory_bytes: now.memory_bytes,
        memory_used_bytes: now.memory_used_bytes,
        devices,
        workers: now.workers.iter().map(worker).collect(),
    }
}

/// Returns 0 if `whole` is 0.
fn ratio(part: f64, whole: f64) -> f64 {
    if whole > 0.0 { part / whole } else { 0.0 }
}

#[cfg(test)]
mod tests {
    use convoy_common::ids::{Incarnation, JobId, WorkerId};

    use super::*;

    fn worker(number: u32) -> WorkerRef {
        WorkerRef {
            job: JobId::try_from("toy-1".to_owned()).unwrap(),
            worker: WorkerId(number),
            incarnation: Incarnation(1),
        }
    }

    /// A sample taken `second` seconds after `start`, on four CPUs at 100 ticks per second.
    fn sample(
        start: Instant,
        second: u64,
        busy_ticks: u64,
        workers: &[(u32, u64)],
    ) -> CounterSample {
        let usage = |(number, cpu_ms): &(u32, u64)| {
            let usage = ProcessUsage {
                cpu_time: Duration::from_millis(*cpu_ms),
                memory_bytes: u64::from(*number) << 30,
            };
            (worker(*number), usage)
        };
        CounterSample {
            at: start + Duration::from_secs(second),
            cpus: 4,
            ticks: 400 * second,
            busy_ticks,
            memory_bytes: 64 << 30,
            memory_used_bytes: 16 << 30,
            workers: workers.iter().map(usage).collect(),
        }
    }

    #[test]
    fn load_is_the_usage_since_the_previous_sample() {
        let start = Instant::now();
        let before = sample(start, 100, 9_000, &[(1, 50_000), (2, 7_000)]);
        let now = sample(start, 102, 9_500, &[(1, 53_000), (3, 500)]);
        let load = load_between(&before, &now, Vec::new());
        assert_eq!((load.cpus, load.busy_cpus), (4, 2.5));
        assert_eq!(load.memory_used_bytes, 16 << 30);
        let busy: Vec<_> = load
            .workers
            .iter()
            .map(|(worker, load)| (worker.worker.0, load.busy_cpus, load.memory_bytes))
            .collect();
        assert_eq!(busy, [(1, 1.5, 1 << 30), (3, 0.25, 3 << 30)]);
    }

    #[test]
    fn zero_interval_gives_zero_load() {
        let start = Instant::now();
        let (before, now) = (sample(start, 1, 7, &[]), sample(start, 1, 7, &[(1, 5)]));
        let load = load_between(&before, &now, Vec::new());
        assert_eq!(load.busy_cpus, 0.0);
        assert_eq!(load.workers[&worker(1)].busy_cpus, 0.0);
    }
}
