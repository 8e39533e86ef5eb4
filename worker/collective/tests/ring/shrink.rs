//! Groups of GPUs that follow a broken one.

use std::sync::Arc;
use std::time::Duration;

use convoy_collective::{Collective, DeviceGroup, Holders, Limits, OpTag, WorkerGpus};
use convoy_common::ids::Rank;
use convoy_gpu_stand_in::{CollectiveFault, driver as gpu};

use super::devices::{OnDevice, limits};
use super::world::{PATIENCE, attempt, each, seats, without_hanging};

struct Workers {
    gpus: Vec<Arc<WorkerGpus>>,
    attempts: u64,
}

impl Workers {
    fn new(limits: &Limits) -> Self {
        gpu::install();
        let gpus = (0..6).map(|_| WorkerGpus::new(1, limits.clone())).collect();
        Self { gpus, attempts: 0 }
    }

    /// These workers form a group, use it, and see it break. Returns whether they shrank a
    /// communicator. The fault strikes the shrink of rank 0.
    fn form(&mut self, workers: &[usize], fault: Option<CollectiveFault>) -> bool {
        self.attempts += 1;
        let seats = seats(u32::try_from(workers.len()).unwrap());
        let groups = each(seats.into_iter().zip(workers), |(mut seat, worker)| {
            seat.me.attempt = attempt(self.attempts);
            if let (Rank(0), Some(fault)) = (seat.me.rank, fault) {
                gpu::fail_next_shrink(fault);
            }
            let gpus = Arc::clone(&self.gpus[*worker]);
            let group = DeviceGroup::new(seat.connect(PATIENCE).unwrap(), gpus);
            group.connect_devices().unwrap();
            // NCCL's ranks must be those of the ring.
            let buffer = OnDevice::new([group.rank().0.into()]);
            let copy =
                group.submit_copy(buffer.clone(), &Holders::new([Rank(1)]), OpTag::default());
            group.wait(copy.unwrap()).unwrap();
            assert_eq!(buffer.values(), [1]);
            (group, gpu::shrinks())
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
    without_hanging(|| {
        let mut workers = Workers::new(&limits());
        assert!(!workers.form(&[0, 1, 2, 3, 4], None));
        assert!(workers.form(&[1, 2, 4], None));
        assert!(workers.form(&[1, 4], None));
    });
}

#[test]
fn members_that_are_no_ordered_subset_of_one_group_make_a_new_communicator() {
    without_hanging(|| {
        for next in [&[0, 1, 2][..], &[2, 0], &[5, 1], &[0, 4]] {
            let mut workers = Workers::new(&limits());
            workers.form(&[0, 1, 2], None);
            workers.form(&[3, 4], None);
            assert!(!workers.form(next, None), "{next:?}");
        }
    });
}

#[test]
fn all_fall_back_to_a_new_communicator_when_one_shrink_fails() {
    without_hanging(|| {
        for (fault, connect) in [
            (CollectiveFault::Refused, 100 * PATIENCE),
            (CollectiveFault::Breaks, 100 * PATIENCE),
            (CollectiveFault::Hangs, Duration::from_secs(5)),
        ] {
            let mut workers = Workers::new(&Limits {
                connect,
                ..limits()
            });
            workers.form(&[0, 1, 2, 3], None);
            assert!(!workers.form(&[0, 1, 3], Some(fault)), "{fault:?}");
        }
    });
}
