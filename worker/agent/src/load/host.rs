//! Reads the CPU and memory counters of this node and its worker processes from `/proc`.

use std::time::{Duration, Instant};

use convoy_common::ids::WorkerRef;
use procfs::process::Process;
use procfs::{Current, CurrentSI, KernelStats, Meminfo, ProcResult};

use super::{CounterSample, ProcessUsage};
use crate::memory;

/// Samples all counters. `workers` pairs each worker with its pid; those that have exited are
/// skipped.
///
/// # Errors
/// If the counters, which exist since Linux 3.14, can't be read.
pub(super) fn sample(workers: &[(WorkerRef, u32)]) -> ProcResult<CounterSample> {
    let (kernel, memory) = (KernelStats::current()?, Meminfo::current()?);
    let time = &kernel.total;
    // Guest time is already included in `user`. Stolen time was not available, so it counts as
    // busy.
    let overhead = [time.irq, time.softirq, time.steal];
    let overhead: u64 = overhead.into_iter().flatten().sum();
    let busy_ticks = time.user + time.nice + time.system + overhead;
    let available = memory.mem_available.unwrap_or(memory.mem_free);
    let usage = |(worker, pid): &(WorkerRef, u32)| Some((worker.clone(), process_usage(*pid)?));
    Ok(CounterSample {
        at: Instant::now(),
        cpus: u32::try_from(kernel.cpu_time.len()).unwrap_or(u32::MAX),
        ticks: busy_ticks + time.idle + time.iowait.unwrap_or(0),
        busy_ticks,
        memory_bytes: memory.mem_total,
        memory_used_bytes: memory.mem_total.saturating_sub(available),
        workers: workers.iter().filter_map(usage).collect(),
    })
}

/// Returns `None` if the process has exited.
fn process_usage(pid: u32) -> Option<ProcessUsage> {
    let stat = Process::new(i32::try_from(pid).ok()?).ok()?.stat().ok()?;
    let ticks = (stat.utime + stat.stime) as f64;
    Some(ProcessUsage {
        cpu_time: Duration::from_secs_f64(ticks / procfs::ticks_per_second() as f64),
        memory_bytes: memory::used_bytes(pid)?,
    })
}

#[cfg(test)]
mod tests {
    use convoy_common::ids::{Incarnation, JobId, WorkerId};

    use super::*;

    #[test]
    fn counters_of_this_machine_and_this_process_go_up() {
        let current = WorkerRef {
            job: JobId::try_from("toy-1".to_owned()).unwrap(),
            worker: WorkerId(0),
            incarnation: Incarnation(1),
        };
        let exited = WorkerRef {
            worker: WorkerId(1),
            ..current.clone()
        };
        let workers = [(current.clone(), std::process::id()), (exited, u32::MAX)];
        let first = sample(&workers).unwrap();
        assert!(first.cpus > 0 && first.busy_ticks > 0);
        assert!((1..first.memory_bytes).contains(&first.memory_used_bytes));
        assert_eq!(first.workers.len(), 1);
        assert!(first.workers[&current].memory_bytes > 0);
        // Spin until the kernel has accounted some CPU time.
        loop {
            let next = sample(&workers).unwrap();
            assert!(next.ticks >= first.ticks && next.busy_ticks >= first.busy_ticks);
            if next.workers[&current].cpu_time > first.workers[&current].cpu_time {
                return;
            }
        }
    }
}
