//! Tracks which GPUs are in use by programs other than Convoy's workers (*occupants*). This module
//! does no I/O.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use convoy_process::gpu_processes::GpuProcess;

/// For this long after a worker has released its GPU, the driver may still list the worker's
/// process.
const RELEASE_DELAY: Duration = Duration::from_secs(3);

/// A GPU counts as occupied for this long after its occupant was last seen, so that it stays taken
/// between the runs of somebody's shell loop.
const RETURN_DELAY: Duration = Duration::from_secs(10);

/// A GPU's occupant is updated at most this often, because each change creates an event in the
/// cluster's log.
const MIN_DESCRIPTION_INTERVAL: Duration = Duration::from_mins(5);

#[derive(Debug)]
struct Occupant {
    process: GpuProcess,
    described_at: Instant,
    seen_at: Instant,
}

/// The occupant of each GPU. GPUs are identified by their index in slot order.
#[derive(Debug, Default)]
pub(super) struct Occupants {
    occupants: BTreeMap<usize, Occupant>,
    released_at: BTreeMap<usize, Instant>,
}

impl Occupants {
    pub(super) fn get(&self, gpu: usize) -> Option<&GpuProcess> {
        self.occupants.get(&gpu).map(|occupant| &occupant.process)
    }

    pub(super) fn record_release(&mut self, gpu: usize, now: Instant) {
        self.released_at.insert(gpu, now);
    }

    /// Records the process that a driver query found on `gpu`, if any. `at` is when the query
    /// began.
    pub(super) fn record(
        &mut self,
        gpu: usize,
        found: Option<GpuProcess>,
        is_leased: bool,
        at: Instant,
    ) {
        let released_at = self.released_at.get(&gpu);
        let is_just_released = released_at.is_some_and(|released| at < *released + RELEASE_DELAY);
        // A process without a name, which the agent can't see, may be the agent's own worker. That
        // happens if the worker has exited, or in a container, where the driver reports the host's
        // pids.
        let may_be_worker =
            |process: &GpuProcess| process.name.is_none() && (is_leased || is_just_released);
        let Some(process) = found.filter(|process| !may_be_worker(process)) else {
            // No occupant was found. Forget the known one once `RETURN_DELAY` has passed.
            self.occupants
                .retain(|other, occupant| *other != gpu || at < occupant.seen_at + RETURN_DELAY);
            return;
        };
        match self.occupants.get_mut(&gpu) {
            // The GPU stays occupied, and keeps its old description even if the process is another.
            Some(known) if at < known.described_at + MIN_DESCRIPTION_INTERVAL => known.seen_at = at,
            Some(_) | None => {
                let occupant = Occupant {
                    process,
                    described_at: at,
                    seen_at: at,
                };
                self.occupants.insert(gpu, occupant);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gpu_is_taken_until_ten_seconds_after_the_process_and_not_by_a_former_worker() {
        let start = Instant::now();
        let mut occupants = Occupants::default();
        occupants.record_release(0, start);
        let mut shown_mib = |second, memory_mib: Option<u64>| {
            let process = memory_mib.map(|memory_mib| GpuProcess {
                pid: 7,
                name: None,
                user: None,
                memory_mib,
            });
            occupants.record(0, process, false, start + Duration::from_secs(second));
            occupants.get(0).map(|process| process.memory_mib)
        };
        assert_eq!(shown_mib(1, Some(9_000)), None);
        assert_eq!(shown_mib(4, Some(2_000)), Some(2_000));
        assert_eq!(shown_mib(6, Some(8_000)), Some(2_000));
        assert_eq!(shown_mib(304, Some(8_000)), Some(8_000));
        assert_eq!(shown_mib(313, None), Some(8_000));
        assert_eq!(shown_mib(314, None), None);
    }

    #[test]
    fn visible_process_beside_a_worker_has_the_gpu_as_soon_as_the_worker_exits() {
        let mut occupants = Occupants::default();
        let process = GpuProcess {
            pid: 7,
            name: Some("python".to_owned()),
            user: None,
            memory_mib: 60_000,
        };
        occupants.record(0, Some(process.clone()), true, Instant::now());
        occupants.record_release(0, Instant::now());
        assert_eq!(occupants.get(0), Some(&process));
    }
}
