//! Tests that a GPU group shrinks the NCCL communicator of its broken predecessor when possible,
//! and otherwise creates a new one.

use std::sync::Arc;
use std::time::Duration;

use convoy_collective::{Collective, DeviceGroup, GpuTimeouts, Holders, OpTag, WorkerGpus};
use convoy_common::ids::Rank;
use convoy_gpu_stand_in::{CollectiveFault, driver as gpu};

use super::devices::{DeviceBuffer, default_timeouts};
use super::fixture::{TIMEOUT, attempt, parallel_map, ring_setups, with_timeout};

struct Workers {
    gpus: Vec<Arc<WorkerGpus>>,
    attempts: u64,
}

impl Workers {
    fn new(timeouts: &GpuTimeouts) -> Self {
        gpu::install();
        let gpus = (0..6)
            .map(|_| WorkerGpus::new(1, timeouts.clone()))
            .collect();
        Self { gpus, attempts: 0 }
    }

    /// Forms a group of `workers`, uses it and aborts it. Returns whether its communicator came
    /// from a shrink. `fault` is injected into rank 0's shrink.
    fn run_group(&mut self, workers: &[usize], fault: Option<CollectiveFault>) -> bool {
        self.attempts += 1;
        let setups = ring_setups(u32::try_from(workers.len()).unwrap());
        let groups = parallel_map(setups.into_iter().zip(workers), |(mut setup, worker)| {
            setup.identity.attempt = attempt(self.attempts);
            if let (Rank(0), Some(fault)) = (setup.identity.rank, fault) {
                gpu::fail_next_shrink(fault);
            }
            let gpus = Arc::clone(&self.gpus[*worker]);
            let group = DeviceGroup::new(setup.connect(TIMEOUT).unwrap(), gpus);
            group.connect_devices().unwrap();
            // Check that NCCL's ranks match the ring's.
            let buffer = DeviceBuffer::new([group.rank().0.into()]);
            let copy =
                group.submit_copy(buffer.clone(), &Holders::new([Rank(1)]), OpTag::default());
            group.wait(copy.unwrap()).unwrap();
            assert_eq!(buffer.values(), [1]);
            (group, gpu::shrink_count())
        });
        for (group, shrinks) in &groups {
            assert_eq!(*shrinks, groups[0].1);
            group.abort_handle().abort("a worker is lost");
        }
        groups[0].1 == 1
    }
}

#[test]
fn survivors_shrink_their_communicator_after_each_loss() {
    with_timeout(|| {
        let mut workers = Workers::new(&default_timeouts());
        assert!(!workers.run_group(&[0, 1, 2, 3, 4], None));
        assert!(workers.run_group(&[1, 2, 4], None));
        assert!(workers.run_group(&[1, 4], None));
    });
}

#[test]
fn shrink_requires_an_ordered_proper_subset_of_one_group() {
    with_timeout(|| {
        for next in [&[0, 1, 2][..], &[2, 0], &[5, 1], &[0, 4]] {
            let mut workers = Workers::new(&default_timeouts());
            workers.run_group(&[0, 1, 2], None);
            workers.run_group(&[3, 4], None);
            assert!(!workers.run_group(next, None), "{next:?}");
        }
    });
}

#[test]
fn all_fall_back_to_a_new_communicator_when_one_shrink_fails() {
    with_timeout(|| {
        for (fault, connect) in [
            (CollectiveFault::ReturnsError, 100 * TIMEOUT),
            (CollectiveFault::AsyncError, 100 * TIMEOUT),
            (CollectiveFault::Hangs, Duration::from_secs(5)),
        ] {
            let mut workers = Workers::new(&GpuTimeouts {
                connect,
                ..default_timeouts()
            });
            workers.run_group(&[0, 1, 2, 3], None);
            assert!(!workers.run_group(&[0, 1, 3], Some(fault)), "{fault:?}");
        }
    });
}
