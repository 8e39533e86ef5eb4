//! Tests of GPU groups, on the fake CUDA driver and NCCL of `convoy_gpu_stand_in`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::channel;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use convoy_collective::{
    Collective, CollectiveError, DeviceGroup, Dtype, Elements, Failure, GpuTimeouts, Holders,
    HostBuffer, MemoryLocation, OpTag, ReadyEvent, ReduceOp, SharedBuffer, WorkerGpus,
};
use convoy_common::ids::Rank;
use convoy_gpu_stand_in::CollectiveFault;
use convoy_gpu_stand_in::driver::{self as gpu, DeviceMemory};

use super::fixture::{RankSetup, TIMEOUT, parallel_map, ring_setups, with_timeout};
use super::proxy::{FaultProxy, ProxyFault};

/// All tests share the default stream. This lock keeps tests that stall it from running alongside
/// tests with short timeouts.
static DEFAULT_STREAM: Mutex<()> = Mutex::new(());

pub(crate) struct DeviceBuffer(DeviceMemory);

impl DeviceBuffer {
    pub(crate) fn new(values: impl AsRef<[i64]>) -> Arc<Self> {
        Arc::new(Self(DeviceMemory::new(values.as_ref())))
    }

    /// A buffer whose next collective fails with `fault`.
    fn failing(fault: CollectiveFault) -> Arc<Self> {
        let buffer = Self::new([0; 10]);
        buffer.0.fail_next_collective(fault);
        buffer
    }

    pub(crate) fn values(&self) -> Vec<i64> {
        self.0.read()
    }
}

impl SharedBuffer for DeviceBuffer {
    fn dtype(&self) -> Dtype {
        Dtype::I64
    }

    fn len(&self) -> usize {
        self.0.elements()
    }

    fn location(&self) -> MemoryLocation {
        let address = self.0.address();
        MemoryLocation::Device {
            ordinal: 0,
            address,
        }
    }

    fn with_elements(&self, _visit: &mut dyn FnMut(Elements<'_>)) {
        panic!("nobody reads the memory of a GPU like that");
    }
}

pub(crate) fn default_timeouts() -> GpuTimeouts {
    GpuTimeouts {
        connect: TIMEOUT,
        operation: TIMEOUT,
        allows_lag: false,
        abort: TIMEOUT,
        on_hang: Arc::new(|| panic!("the device let nobody go")),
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

fn connect(setups: &[RankSetup], timeouts: &GpuTimeouts) -> Vec<DeviceGroup> {
    gpu::install();
    parallel_map(setups, |setup| {
        let group = DeviceGroup::new(
            setup.connect(TIMEOUT).unwrap(),
            WorkerGpus::new(1, timeouts.clone()),
        );
        group.connect_devices().unwrap();
        group
    })
}

fn groups(world: u32) -> Vec<DeviceGroup> {
    connect(&ring_setups(world), &default_timeouts())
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
    parallel_map(&groups, |group| {
        let rank = i64::from(group.rank().0);
        for step in 0..50 {
            let buffer = DeviceBuffer::new([rank, step, -rank]);
            reduce(group, buffer.clone(), ReduceOp::Sum, step as u64).unwrap();
            assert_eq!(buffer.values(), [3, 3 * step, -3]);
            let buffer = DeviceBuffer::new([rank, -rank]);
            reduce(group, buffer.clone(), ReduceOp::Max, step as u64).unwrap();
            assert_eq!(buffer.values(), [2, 0]);
            let buffer = Arc::new(HostBuffer::new(vec![rank]));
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
fn steps_complete_while_the_ring_is_stalled() {
    with_timeout(|| {
        let mut setups = ring_setups(2);
        let proxy = FaultProxy::start(
            setups[1].listener.local_addr(),
            &[10_000],
            ProxyFault::Stall,
        );
        setups[0].next.address = proxy.address();
        let groups = connect(&setups, &default_timeouts());
        let large = Arc::new(HostBuffer::new(vec![0_i64; 10_000]));
        let _stalled = groups[0].submit(large, ReduceOp::Sum, tag(0), ReadyEvent::Immediate);
        let _sockets = proxy.wait_for_fault();
        parallel_map(&groups, |group| {
            let rank = group.rank().0.cast_signed();
            for step in 0..5 {
                let gradients = DeviceBuffer::new([4]);
                let magnitudes = Arc::new(HostBuffer::new(vec![rank, -rank, 7]));
                let counts = Arc::new(HostBuffer::new(vec![rank.into(), i64::MAX]));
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
fn step_mismatch_fails_the_checksum() {
    parallel_map(&groups(2), |group| {
        let counts = Arc::new(HostBuffer::new(vec![1_i64]));
        let error =
            reduce_in_step(group, counts, ReduceOp::Sum, group.rank().0.into()).unwrap_err();
        assert!(error.to_string().contains("checksum mismatch"), "{error}");
    });
}

#[test]
fn values_are_copied_from_the_holders() {
    let groups = groups(3);
    parallel_map(&groups, |group| {
        let holders = Holders::new([Rank(1), Rank(2)]);
        let initial = if group.rank() == Rank(0) { 0 } else { 7 };
        let buffer = DeviceBuffer::new([initial; 1_000]);
        let ticket = group.submit_copy(buffer.clone(), &holders, tag(0)).unwrap();
        group.wait(ticket).unwrap();
        assert_eq!(buffer.values(), [7; 1_000]);
    });
}

#[test]
fn operation_waits_for_earlier_kernels() {
    let groups = groups(2);
    parallel_map(&groups, |group| {
        let buffer = DeviceBuffer::new([0; 100]);
        for step in 0..20 {
            let (target, (finish, finished)) = (Arc::clone(&buffer), channel());
            gpu::compute(move || {
                finished.recv().unwrap();
                target.0.write(&[step; 100]);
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
fn gpu_that_waits_for_a_late_member_is_stalled_while_its_host_goes_on() {
    let _stream_lock = DEFAULT_STREAM.lock();
    with_timeout(|| {
        let groups = groups(2);
        let stalls = groups[0].gpu_stalls();
        let early = groups[0].submit_in_step(DeviceBuffer::new([1]), ReduceOp::Sum, tag(0));
        groups[0].wait_on_gpu().unwrap();
        while !stalls.is_stalled() {
            std::thread::yield_now();
        }
        // The late member shares the stalled stream, so only an abort can end the stall.
        groups[0].abort_handle().abort("the member was lost");
        groups[0].wait(early.unwrap()).unwrap_err();
        assert!(!stalls.is_stalled());
        assert!(stalls.total() > Duration::ZERO);
        groups[0].wait_on_gpu().unwrap_err();
    });
}

#[test]
fn nccl_error_message_is_included_in_the_error() {
    let groups = groups(2);
    for (fault, expected) in [
        (CollectiveFault::ReturnsError, "unhandled system error"),
        (CollectiveFault::AsyncError, "remote process exited"),
    ] {
        let groups = connect(&ring_setups(2), &default_timeouts());
        let buffer = DeviceBuffer::failing(fault);
        let error = reduce(&groups[0], buffer, ReduceOp::Sum, 0).unwrap_err();
        let text = error.to_string();
        assert!(
            text.contains(expected) && text.contains("socket closed"),
            "{text}"
        );
        assert!(groups[0].check().unwrap_err().is_same(&error), "for good");
    }
    assert!(groups[0].check().is_ok(), "that was another group");
}

#[test]
fn abort_unblocks_a_hanging_collective() {
    with_timeout(|| {
        let setups = ring_setups(2);
        let groups = connect(&setups, &default_timeouts());
        let buffer = DeviceBuffer::failing(CollectiveFault::Hangs);
        let ticket = groups[0].submit(buffer.clone(), ReduceOp::Sum, tag(0), ReadyEvent::Queued);
        let error = std::thread::scope(|scope| {
            let waiter = scope.spawn(|| groups[0].wait(ticket.unwrap()).unwrap_err());
            setups[0].abort.abort("attempt 3.6 begins");
            waiter.join().unwrap()
        });
        assert_eq!(error.to_string(), "aborted: attempt 3.6 begins");
        assert_eq!(Arc::strong_count(&buffer), 1, "it is given back");
    });
}

#[test]
fn lost_member_is_detected_without_an_nccl_error() {
    with_timeout(|| {
        let mut groups = groups(3);
        let buffer = DeviceBuffer::new([1; 10]);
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
    let _stream_lock = DEFAULT_STREAM.lock();
    with_timeout(|| {
        let timeouts = GpuTimeouts {
            operation: Duration::from_millis(50),
            ..default_timeouts()
        };
        let groups = connect(&ring_setups(2), &timeouts);
        let buffer = DeviceBuffer::failing(CollectiveFault::Hangs);
        let error = reduce(&groups[0], buffer, ReduceOp::Sum, 4).unwrap_err();
        assert!(
            matches!(error.failure(), Failure::TimedOut { .. }),
            "{error}"
        );
        assert!(error.to_string().contains("step 4"), "{error}");
    });
}

#[test]
fn operations_have_no_timeout_if_ranks_may_lag() {
    let timeouts = GpuTimeouts {
        operation: Duration::ZERO,
        allows_lag: true,
        ..default_timeouts()
    };
    parallel_map(&connect(&ring_setups(2), &timeouts), |group| {
        for step in 0..20 {
            reduce(group, DeviceBuffer::new([1]), ReduceOp::Sum, step).unwrap();
        }
    });
}

#[test]
fn hanging_abort_triggers_the_hang_callback() {
    with_timeout(|| {
        let hang_reported = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&hang_reported);
        let timeouts = GpuTimeouts {
            abort: Duration::from_millis(50),
            on_hang: Arc::new(move || {
                flag.store(true, Ordering::Release);
                gpu::release_aborts();
            }),
            ..default_timeouts()
        };
        let setups = ring_setups(2);
        let groups = connect(&setups, &timeouts);
        let buffer = DeviceBuffer::failing(CollectiveFault::HangsInAbort);
        let ticket = groups[0].submit(buffer, ReduceOp::Sum, tag(0), ReadyEvent::Queued);
        // Wait until the operation is running on the device.
        while gpu::stuck_communicators() == 0 {
            std::thread::yield_now();
        }
        setups[0].abort.abort("attempt 3.6 begins");
        assert!(groups[0].wait(ticket.unwrap()).is_err());
        assert!(hang_reported.load(Ordering::Acquire));
    });
}

#[test]
fn communicator_is_aborted_while_a_hanging_collective_holds_the_default_stream() {
    let _stream_lock = DEFAULT_STREAM.lock();
    with_timeout(|| {
        let timeouts = GpuTimeouts {
            operation: 10 * TIMEOUT,
            ..default_timeouts()
        };
        let groups = connect(&ring_setups(2), &timeouts);
        let submit = |buffer| groups[0].submit(buffer, ReduceOp::Sum, tag(0), ReadyEvent::Queued);
        let hanging = DeviceBuffer::failing(CollectiveFault::Hangs);
        let ticket = submit(hanging.clone()).unwrap();
        // An aborted collective overwrites its buffer.
        gpu::compute(move || {
            while hanging.values()[0] == 0 {
                std::thread::yield_now();
            }
        });
        let _queued = submit(DeviceBuffer::new([1])).unwrap();
        let _failing = submit(DeviceBuffer::failing(CollectiveFault::ReturnsError)).unwrap();
        let error = groups[0].wait(ticket).unwrap_err();
        assert!(error.to_string().contains("socket closed"), "{error}");
    });
}

#[test]
fn queued_kernels_do_not_count_toward_the_timeout_of_an_abort() {
    let _stream_lock = DEFAULT_STREAM.lock();
    with_timeout(|| {
        let (report_hang, hang_reports) = channel();
        let timeouts = GpuTimeouts {
            abort: Duration::from_millis(1),
            on_hang: Arc::new(move || report_hang.send(()).unwrap_or_default()),
            ..default_timeouts()
        };
        let groups = connect(&ring_setups(2), &timeouts);
        let (finish, finished) = channel();
        // A kernel that runs much longer than an abort may take.
        gpu::compute(move || {
            finish
                .send(hang_reports.recv_timeout(100 * timeouts.abort))
                .unwrap()
        });
        let _queued = groups[0].submit(
            DeviceBuffer::new([1]),
            ReduceOp::Sum,
            tag(0),
            ReadyEvent::Queued,
        );
        let failing = DeviceBuffer::failing(CollectiveFault::ReturnsError);
        reduce(&groups[0], failing, ReduceOp::Sum, 0).unwrap_err();
        assert!(
            finished.recv().unwrap().is_err(),
            "the process would have ended"
        );
    });
}

#[test]
fn members_at_different_steps_fail_as_out_of_step() {
    with_timeout(|| {
        let groups = groups(2);
        let errors = parallel_map(&groups, |group| {
            let step = u64::from(group.rank().0);
            reduce(group, DeviceBuffer::new([1; 10]), ReduceOp::Sum, step).unwrap_err()
        });
        let is_out_of_step = errors
            .iter()
            .any(|error| matches!(error.failure(), Failure::OutOfStep { .. }));
        assert!(is_out_of_step, "{errors:?}");
    });
}

#[test]
fn address_outside_gpu_memory_is_rejected() {
    struct InvalidAddress;
    impl SharedBuffer for InvalidAddress {
        fn dtype(&self) -> Dtype {
            Dtype::I32
        }
        fn len(&self) -> usize {
            4
        }
        fn location(&self) -> MemoryLocation {
            MemoryLocation::Device {
                ordinal: 0,
                address: 64,
            }
        }
        fn with_elements(&self, _visit: &mut dyn FnMut(Elements<'_>)) {}
    }
    let groups = groups(2);
    let error = reduce(&groups[0], Arc::new(InvalidAddress), ReduceOp::Sum, 0).unwrap_err();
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
        fn location(&self) -> MemoryLocation {
            MemoryLocation::Device {
                ordinal: 0,
                address: 64,
            }
        }
        fn with_elements(&self, _visit: &mut dyn FnMut(Elements<'_>)) {
            panic!("the host can't read the memory of a GPU");
        }
    }
    parallel_map(&groups(2), |group| {
        reduce(group, Arc::new(Empty), ReduceOp::Sum, 0).unwrap();
        let ticket = group.submit_copy(Arc::new(Empty), &Holders::new([Rank(1)]), tag(0));
        group.wait(ticket.unwrap()).unwrap();
        let buffer = DeviceBuffer::new([3]);
        reduce(group, buffer.clone(), ReduceOp::Sum, 0).unwrap();
        assert_eq!(buffer.values(), [6]);
    });
}

#[test]
fn single_gpu_reduction_leaves_the_buffer_unchanged() {
    let groups = connect(&ring_setups(1), &default_timeouts());
    let buffer = DeviceBuffer::new([5; 3]);
    reduce(&groups[0], buffer.clone(), ReduceOp::Sum, 0).unwrap();
    assert_eq!(buffer.values(), [5; 3]);
}
