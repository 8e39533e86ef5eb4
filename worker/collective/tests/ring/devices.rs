//! Groups whose members have GPUs, on the stand-in's driver and NCCL.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::channel;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use convoy_collective::{
    Collective, CollectiveError, DeviceGroup, Dtype, Elements, Failure, Holders, HostBuffer,
    Limits, OpTag, Place, ReadyEvent, ReduceOp, SharedBuffer, WorkerGpus,
};
use convoy_common::ids::Rank;
use convoy_gpu_stand_in::CollectiveFault;
use convoy_gpu_stand_in::driver::{self as gpu, DeviceMemory};

use super::cable::{Cable, Fate};
use super::world::{PATIENCE, Seat, each, seats, without_hanging};

/// All tests share the default stream. Those that stall it exclude those with short timeouts.
static DEFAULT_STREAM: Mutex<()> = Mutex::new(());

/// Numbers on the GPU.
pub(crate) struct OnDevice(DeviceMemory);

impl OnDevice {
    pub(crate) fn new(values: impl AsRef<[i64]>) -> Arc<Self> {
        Arc::new(Self(DeviceMemory::new(values.as_ref())))
    }

    /// Whose reduction goes wrong.
    fn failing(fault: CollectiveFault) -> Arc<Self> {
        let buffer = Self::new([0; 10]);
        buffer.0.fail_next_collective(fault);
        buffer
    }

    pub(crate) fn values(&self) -> Vec<i64> {
        self.0.read()
    }
}

impl SharedBuffer for OnDevice {
    fn dtype(&self) -> Dtype {
        Dtype::I64
    }

    fn len(&self) -> usize {
        self.0.elements()
    }

    fn place(&self) -> Place {
        let address = self.0.address();
        Place::Device {
            ordinal: 0,
            address,
        }
    }

    fn with_elements(&self, _visit: &mut dyn FnMut(Elements<'_>)) {
        panic!("nobody reads the memory of a GPU like that");
    }
}

pub(crate) fn limits() -> Limits {
    Limits {
        connect: PATIENCE,
        operation: PATIENCE,
        abort: PATIENCE,
        last_resort: Arc::new(|| panic!("the device let nobody go")),
    }
}

fn tag(step: u64) -> OpTag {
    OpTag {
        generation: 2,
        step,
        phase: 0,
        bucket: 0,
    }
}

fn connect(seats: &[Seat], limits: &Limits) -> Vec<DeviceGroup> {
    gpu::install();
    each(seats, |seat| {
        let group = DeviceGroup::new(
            seat.connect(PATIENCE).unwrap(),
            WorkerGpus::new(1, limits.clone()),
        );
        group.connect_devices().unwrap();
        group
    })
}

fn groups(world: u32) -> Vec<DeviceGroup> {
    connect(&seats(world), &limits())
}

fn reduce(
    group: &DeviceGroup,
    buffer: Arc<dyn SharedBuffer>,
    op: ReduceOp,
    step: u64,
) -> Result<(), CollectiveError> {
    group.wait(group.submit(buffer, op, tag(step), ReadyEvent::Queued)?)
}

#[test]
fn gpus_and_main_memory_are_reduced_in_one_group() {
    let groups = groups(3);
    each(&groups, |group| {
        let own = i64::from(group.rank().0);
        for step in 0..50 {
            let buffer = OnDevice::new([own, step, -own]);
            reduce(group, buffer.clone(), ReduceOp::Sum, step as u64).unwrap();
            assert_eq!(buffer.values(), [3, 3 * step, -3]);
            let buffer = OnDevice::new([own, -own]);
            reduce(group, buffer.clone(), ReduceOp::Max, step as u64).unwrap();
            assert_eq!(buffer.values(), [2, 0]);
            let buffer = Arc::new(HostBuffer::new(vec![own]));
            reduce(group, buffer.clone(), ReduceOp::Sum, step as u64).unwrap();
            assert_eq!(**buffer.values(), [3]);
        }
    });
}

fn reduce_in_step(
    group: &DeviceGroup,
    buffer: Arc<dyn SharedBuffer>,
    op: ReduceOp,
    step: u64,
) -> Result<(), CollectiveError> {
    group.wait(group.submit_in_step(buffer, op, tag(step))?)
}

#[test]
fn steps_complete_while_the_ring_carries_nothing() {
    without_hanging(|| {
        let mut seats = seats(2);
        let cable = Cable::lay(seats[1].listener.local_addr(), &[10_000], Fate::Stall);
        seats[0].next.address = cable.address();
        let groups = connect(&seats, &limits());
        let large = Arc::new(HostBuffer::new(vec![0_i64; 10_000]));
        let _stalled = groups[0].submit(large, ReduceOp::Sum, tag(0), ReadyEvent::Immediate);
        let _ends = cable.wait_until_used_up();
        each(&groups, |group| {
            let own = group.rank().0.cast_signed();
            for step in 0..5 {
                let gradients = OnDevice::new([4]);
                let magnitudes = Arc::new(HostBuffer::new(vec![own, -own, 7]));
                let counts = Arc::new(HostBuffer::new(vec![own.into(), i64::MAX]));
                reduce_in_step(group, gradients.clone(), ReduceOp::Sum, step).unwrap();
                let first = group.submit_in_step(magnitudes.clone(), ReduceOp::Max, tag(step));
                reduce_in_step(group, counts.clone(), ReduceOp::Sum, step).unwrap();
                group.wait(first.unwrap()).unwrap();
                assert_eq!(gradients.values(), [8]);
                assert_eq!(**magnitudes.values(), [1, 0, 7]);
                assert_eq!(**counts.values(), [1, -2]);
            }
        });
    });
}

#[test]
fn counts_of_different_steps_are_not_confirmed() {
    each(&groups(2), |group| {
        let counts = Arc::new(HostBuffer::new(vec![1_i64]));
        let error =
            reduce_in_step(group, counts, ReduceOp::Sum, group.rank().0.into()).unwrap_err();
        assert!(error.to_string().contains("checksum is wrong"), "{error}");
    });
}

#[test]
fn counts_go_over_the_ring_beside_an_older_member() {
    gpu::install();
    each(&seats(2), |seat| {
        let group = DeviceGroup::new(
            seat.connect(PATIENCE).unwrap(),
            WorkerGpus::new(1, limits()),
        )
        .with_older_members(true);
        group.connect_devices().unwrap();
        let counts = Arc::new(HostBuffer::new(vec![1_i64]));
        let reduce = [reduce, reduce_in_step][group.rank().0 as usize];
        reduce(&group, counts.clone(), ReduceOp::Sum, 0).unwrap();
        assert_eq!(**counts.values(), [2]);
        group
    });
}

#[test]
fn values_are_copied_from_who_holds_them() {
    let groups = groups(3);
    each(&groups, |group| {
        let holders = Holders::new([Rank(1), Rank(2)]);
        let own = if group.rank() == Rank(0) { 0 } else { 7 };
        let buffer = OnDevice::new([own; 1_000]);
        let ticket = group.submit_copy(buffer.clone(), &holders, tag(0)).unwrap();
        group.wait(ticket).unwrap();
        assert_eq!(buffer.values(), [7; 1_000]);
    });
}

#[test]
fn operation_waits_for_what_the_gpu_computes_before_it() {
    let groups = groups(2);
    each(&groups, |group| {
        let buffer = OnDevice::new([0; 100]);
        for step in 0..20 {
            let (own, (finish, finished)) = (Arc::clone(&buffer), channel());
            gpu::compute(move || {
                finished.recv().unwrap();
                own.0.write(&[step; 100]);
            });
            let tag = tag(step as u64);
            let ticket = group.submit(buffer.clone(), ReduceOp::Sum, tag, ReadyEvent::Queued);
            finish.send(()).unwrap();
            group.wait(ticket.unwrap()).unwrap();
            assert_eq!(buffer.values(), [2 * step; 100]);
        }
    });
}

#[test]
fn what_nccl_refuses_is_told_in_its_words() {
    let groups = groups(2);
    for (fault, said) in [
        (CollectiveFault::Refused, "unhandled system error"),
        (CollectiveFault::Breaks, "remote process exited"),
    ] {
        let groups = connect(&seats(2), &limits());
        let buffer = OnDevice::failing(fault);
        let error = reduce(&groups[0], buffer, ReduceOp::Sum, 0).unwrap_err();
        let text = error.to_string();
        assert!(
            text.contains(said) && text.contains("socket closed"),
            "{text}"
        );
        assert!(groups[0].check().unwrap_err().is_same(&error), "for good");
    }
    assert!(groups[0].check().is_ok(), "that was another group");
}

#[test]
fn abort_ends_what_would_never_end() {
    without_hanging(|| {
        let seats = seats(2);
        let groups = connect(&seats, &limits());
        let buffer = OnDevice::failing(CollectiveFault::Hangs);
        let ticket = groups[0].submit(buffer.clone(), ReduceOp::Sum, tag(0), ReadyEvent::Queued);
        let error = std::thread::scope(|scope| {
            let waits = scope.spawn(|| groups[0].wait(ticket.unwrap()).unwrap_err());
            seats[0].abort.abort("attempt 3.6 begins");
            waits.join().unwrap()
        });
        assert_eq!(error.to_string(), "aborted: attempt 3.6 begins");
        assert_eq!(Arc::strong_count(&buffer), 1, "it is given back");
    });
}

#[test]
fn member_that_is_gone_is_noticed_though_nccl_says_nothing() {
    without_hanging(|| {
        let mut groups = groups(3);
        let buffer = OnDevice::new([1; 10]);
        let ticket = groups[0].submit(buffer, ReduceOp::Sum, tag(0), ReadyEvent::Queued);
        drop(groups.pop());
        let error = groups[0].wait(ticket.unwrap()).unwrap_err();
        assert!(
            matches!(error.failure(), Failure::PeerLost { .. }),
            "{error}"
        );
    });
}

#[test]
fn operation_that_takes_too_long_breaks_the_group() {
    let _alone = DEFAULT_STREAM.lock();
    without_hanging(|| {
        let limits = Limits {
            operation: Duration::from_millis(50),
            ..limits()
        };
        let groups = connect(&seats(2), &limits);
        let buffer = OnDevice::failing(CollectiveFault::Hangs);
        let error = reduce(&groups[0], buffer, ReduceOp::Sum, 4).unwrap_err();
        assert!(matches!(error.failure(), Failure::Late { .. }), "{error}");
        assert!(error.to_string().contains("step 4"), "{error}");
    });
}

#[test]
fn device_that_is_not_let_go_of_is_the_last_resorts() {
    without_hanging(|| {
        let ended = Arc::new(AtomicBool::new(false));
        let own = Arc::clone(&ended);
        let limits = Limits {
            abort: Duration::from_millis(50),
            last_resort: Arc::new(move || {
                own.store(true, Ordering::Release);
                gpu::release_aborts();
            }),
            ..limits()
        };
        let seats = seats(2);
        let groups = connect(&seats, &limits);
        let buffer = OnDevice::failing(CollectiveFault::HangsInAbort);
        let ticket = groups[0].submit(buffer, ReduceOp::Sum, tag(0), ReadyEvent::Queued);
        // Once the device has it.
        while gpu::stuck_communicators() == 0 {
            std::thread::yield_now();
        }
        seats[0].abort.abort("attempt 3.6 begins");
        assert!(groups[0].wait(ticket.unwrap()).is_err());
        assert!(ended.load(Ordering::Acquire));
    });
}

#[test]
fn communicator_is_aborted_while_a_hanging_collective_holds_the_default_stream() {
    let _alone = DEFAULT_STREAM.lock();
    without_hanging(|| {
        let limits = Limits {
            operation: 10 * PATIENCE,
            ..limits()
        };
        let groups = connect(&seats(2), &limits);
        let submit = |buffer| groups[0].submit(buffer, ReduceOp::Sum, tag(0), ReadyEvent::Queued);
        let hanging = OnDevice::failing(CollectiveFault::Hangs);
        let ticket = submit(hanging.clone()).unwrap();
        // An aborted collective overwrites its buffer.
        gpu::compute(move || {
            while hanging.values()[0] == 0 {
                std::thread::yield_now();
            }
        });
        let _queued = submit(OnDevice::new([1])).unwrap();
        let _failing = submit(OnDevice::failing(CollectiveFault::Refused)).unwrap();
        let error = groups[0].wait(ticket).unwrap_err();
        assert!(error.to_string().contains("socket closed"), "{error}");
    });
}

#[test]
fn queued_kernels_do_not_count_toward_the_timeout_of_an_abort() {
    let _alone = DEFAULT_STREAM.lock();
    without_hanging(|| {
        let (give_up, gave_up) = channel();
        let limits = Limits {
            abort: Duration::from_millis(1),
            last_resort: Arc::new(move || give_up.send(()).unwrap_or_default()),
            ..limits()
        };
        let groups = connect(&seats(2), &limits);
        let (finish, finished) = channel();
        // A kernel that runs much longer than an abort may take.
        gpu::compute(move || {
            finish
                .send(gave_up.recv_timeout(100 * limits.abort))
                .unwrap()
        });
        let _queued = groups[0].submit(
            OnDevice::new([1]),
            ReduceOp::Sum,
            tag(0),
            ReadyEvent::Queued,
        );
        let failing = OnDevice::failing(CollectiveFault::Refused);
        reduce(&groups[0], failing, ReduceOp::Sum, 0).unwrap_err();
        assert!(
            finished.recv().unwrap().is_err(),
            "the process would have ended"
        );
    });
}

#[test]
fn members_at_different_steps_do_not_add_up() {
    without_hanging(|| {
        let groups = groups(2);
        let errors = each(&groups, |group| {
            let step = u64::from(group.rank().0);
            reduce(group, OnDevice::new([1; 10]), ReduceOp::Sum, step).unwrap_err()
        });
        let told = errors
            .iter()
            .any(|error| matches!(error.failure(), Failure::OutOfStep { .. }));
        assert!(told, "{errors:?}");
    });
}

#[test]
fn memory_that_is_not_the_gpus_is_refused() {
    struct Elsewhere;
    impl SharedBuffer for Elsewhere {
        fn dtype(&self) -> Dtype {
            Dtype::I32
        }
        fn len(&self) -> usize {
            4
        }
        fn place(&self) -> Place {
            Place::Device {
                ordinal: 0,
                address: 64,
            }
        }
        fn with_elements(&self, _visit: &mut dyn FnMut(Elements<'_>)) {}
    }
    let groups = groups(2);
    let error = reduce(&groups[0], Arc::new(Elsewhere), ReduceOp::Sum, 0).unwrap_err();
    assert!(
        error.to_string().contains("CUDA_ERROR_INVALID_VALUE"),
        "{error}"
    );
}

#[test]
fn empty_buffers_are_reduced_and_copied_whatever_their_address() {
    struct Empty;
    impl SharedBuffer for Empty {
        fn dtype(&self) -> Dtype {
            Dtype::I64
        }
        fn len(&self) -> usize {
            0
        }
        fn place(&self) -> Place {
            Place::Device {
                ordinal: 0,
                address: 64,
            }
        }
        fn with_elements(&self, _visit: &mut dyn FnMut(Elements<'_>)) {
            panic!("the host can't read the memory of a GPU");
        }
    }
    each(&groups(2), |group| {
        reduce(group, Arc::new(Empty), ReduceOp::Sum, 0).unwrap();
        let ticket = group.submit_copy(Arc::new(Empty), &Holders::new([Rank(1)]), tag(0));
        group.wait(ticket.unwrap()).unwrap();
        let buffer = OnDevice::new([3]);
        reduce(group, buffer.clone(), ReduceOp::Sum, 0).unwrap();
        assert_eq!(buffer.values(), [6]);
    });
}

#[test]
fn gpu_alone_has_the_result_already() {
    let groups = connect(&seats(1), &limits());
    let buffer = OnDevice::new([5; 3]);
    reduce(&groups[0], buffer.clone(), ReduceOp::Sum, 0).unwrap();
    assert_eq!(buffer.values(), [5; 3]);
}
