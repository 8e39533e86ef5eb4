//! Records the machine and start time of a benchmark for its report.

use std::fs;

use convoy_cli::timestamps::{now_unix_ms, utc};
use serde::Serialize;

/// The load average above which the machine counts as busy. The average covers a minute, so it
/// includes work that has just ended.
const BUSY_LOAD: f64 = 0.75;

/// Properties of the machine that affect results.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Machine {
    /// The model name in `/proc/cpuinfo`.
    pub(crate) cpu: String,
    /// Cores available to this process and its children; `taskset` limits all competitors equally.
    pub(crate) cores: usize,
    /// The one-minute load average at the start.
    pub(crate) load_before: Option<f64>,
    pub(crate) kernel: String,
    /// Start time in UTC.
    pub(crate) date: String,
}

impl Machine {
    pub(crate) fn detect() -> Self {
        let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
        Self {
            cpu: cpu_model(&read("/proc/cpuinfo")),
            cores: std::thread::available_parallelism().map_or(1, usize::from),
            load_before: read("/proc/loadavg")
                .split(' ')
                .next()
                .and_then(|load| load.parse().ok()),
            kernel: read("/proc/sys/kernel/osrelease").trim().to_owned(),
            date: utc(now_unix_ms()),
        }
    }

    /// A one-line description, with a warning if the machine is busy.
    pub(crate) fn summary(&self) -> String {
        let Self { cpu, cores, .. } = self;
        let cores = convoy_cli::formatting::count(*cores as u64, "core");
        match self.load_before {
            Some(load) if load > BUSY_LOAD => {
                format!(
                    "{cpu}, {cores}; the machine is busy (load {load}), so results may be noisy"
                )
            }
            Some(_) | None => format!("{cpu}, {cores}"),
        }
    }
}

fn cpu_model(cpuinfo: &str) -> String {
    let model = cpuinfo
        .lines()
        .filter_map(|line| line.split_once(':'))
        .find(|(key, _)| key.trim() == "model name")
        .map(|(_, value)| value.trim().to_owned());
    model.unwrap_or_else(|| "unknown CPU".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_are_right_around_leap_days() {
        let dates = [0, 951_782_399, 951_782_400, 951_868_800, 1_795_496_940]
            .map(|seconds| utc(1_000 * seconds));
        assert_eq!(
            dates,
            [
                "1970-01-01T00:00:00Z",
                "2000-02-28T23:59:59Z",
                "2000-02-29T00:00:00Z",
                "2000-03-01T00:00:00Z",
                "2026-11-24T05:09:00Z"
            ]
        );
    }

    #[test]
    fn cpu_model_is_read_from_cpuinfo() {
        let cpuinfo = "processor\t: 0\nmodel\t\t: 17\nmodel name\t: AMD EPYC\n";
        assert_eq!(cpu_model(cpuinfo), "AMD EPYC");
        assert_eq!(cpu_model(""), "unknown CPU");
    }
}
