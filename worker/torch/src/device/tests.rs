//! Checks that the GPU stand-in (a fake GPU that computes on the CPU) detects misuse and counts
//! operations. All other tests on the stand-in rely on this.

use convoy_gpu_stand_in::driver::hold_in_collective;
use convoy_gpu_stand_in::{StandIn, count_gpu_work, rerun_on, rerun_with_gpu};
use tch::Kind;

use super::*;
use crate::GpuClock;

/// How the test's process exits after the fault.
#[derive(PartialEq)]
enum Exit {
    Killed,
    Passed,
}

fn ones(device: Device) -> Tensor {
    Tensor::ones([4], (Kind::Float, device))
}

fn on_gpu() -> Tensor {
    ones(Device::Cuda(0))
}

fn pinned() -> Tensor {
    host_memory(&ones(Device::Cpu), 4, DeviceType::Gpu).zero_()
}

/// Runs `test` in a child process, which must report `fault` and terminate as `exit` specifies.
fn assert_caught(fault: &str, exit: Exit, test: impl FnOnce()) {
    let Some(rerun) = rerun_on(StandIn::new()) else {
        return test();
    };
    assert!(rerun.faults.contains(fault), "{rerun:?}");
    assert_eq!(
        rerun.status.code(),
        (exit == Exit::Passed).then_some(0),
        "{rerun:?}"
    );
}

fn assert_passes_on(stand_in: StandIn, test: impl FnOnce()) {
    match rerun_on(stand_in) {
        Some(rerun) => assert!(rerun.status.success(), "{}", rerun.output),
        None => test(),
    }
}

#[test]
fn host_read_of_device_memory_is_caught() {
    assert_caught("the host touches device memory", Exit::Killed, || {
        let tensor = on_gpu();
        // SAFETY: deliberately unsound. The read kills this process, which runs nothing else.
        unsafe { tensor.data_ptr().cast::<f32>().read_volatile() };
    });
}

#[test]
fn call_with_tensors_of_several_devices_is_caught() {
    assert_caught("cuda:0 and cpu", Exit::Passed, || {
        let index = Tensor::from_slice(&[1i64]);
        for result in [
            on_gpu().f_add(&ones(Device::Cpu)),
            on_gpu().f_add(&ones(Device::Cuda(1))),
            on_gpu().f_index_select(0, &index),
        ] {
            let error = result.unwrap_err().to_string();
            assert!(error.contains("on the same device"), "{error}");
        }
        let with_host_scalar = on_gpu() + Tensor::from(1f32);
        assert_eq!(with_host_scalar.double_value(&[3]), 2.0);
    });
}

#[test]
fn pinned_memory_that_is_reused_during_its_upload_is_caught() {
    assert_caught("pinned memory was changed", Exit::Killed, || {
        let mut source = pinned();
        copy_async(&on_gpu(), &source);
        let _ = source.fill_(2.0);
        DeviceType::Gpu.synchronize(1).unwrap();
    });
}

#[test]
fn write_during_a_collective_is_caught() {
    assert_caught("touches memory during a collective", Exit::Killed, || {
        let mut tensor = on_gpu();
        hold_in_collective(tensor.data_ptr().addr() as u64, 16);
        let _ = tensor.zero_();
    });
}

#[test]
fn free_during_a_collective_is_caught() {
    assert_caught("freed during a collective", Exit::Killed, || {
        let tensor = on_gpu();
        hold_in_collective(tensor.data_ptr().addr() as u64, 16);
    });
}

#[test]
fn uninitialized_memory_is_nan_and_downloads_and_clocks_need_a_sync() {
    if rerun_with_gpu() {
        return;
    }
    let unwritten = Tensor::empty([4], (Kind::Float, Device::Cuda(0)));
    assert!(unwritten.double_value(&[0]).is_nan());
    let (target, mut clock) = (pinned(), GpuClock::new(1).unwrap());
    copy_async(&target, &on_gpu());
    clock.mark(0).unwrap();
    assert!(target.double_value(&[0]).is_nan());
    assert!(clock.elapsed(0, 0).is_err());
    DeviceType::Gpu.synchronize(1).unwrap();
    assert_eq!(target.double_value(&[0]), 1.0);
    assert!(clock.elapsed(0, 0).is_ok());
}

#[test]
fn calls_synchronisations_and_bytes_are_counted() {
    if rerun_with_gpu() {
        return;
    }
    let (mut a, b) = (on_gpu(), on_gpu());
    let check = |expected: [u64; 3], work: &mut dyn FnMut()| {
        let counts = count_gpu_work(work);
        let actual = [counts.calls, counts.synchronisations, counts.bytes_moved];
        assert_eq!(actual, expected, "{counts:?}");
    };
    check([0, 0, 0], &mut || drop(a.view([2, 2]).tr()));
    check([1, 0, 48], &mut || drop(&a + &b));
    check([1, 0, 48], &mut || drop(a.g_add_(&b)));
    check([1, 0, 16], &mut || drop(a.zero_()));
    check([1, 1, 32], &mut || drop(a.to(Device::Cpu)));
    check([1, 0, 32], &mut || copy_async(&a, &pinned()));
}

#[test]
fn memory_is_limited_and_free_again_after_a_drop() {
    assert_passes_on(StandIn::new().memory_bytes(3 << 20), || {
        let two_mebibytes = || Tensor::f_zeros([2 << 20], (Kind::Uint8, Device::Cuda(0)));
        let first = two_mebibytes().unwrap();
        for result in [two_mebibytes(), first.f_add(&first)] {
            let error = result.unwrap_err().to_string();
            let expected = "CUDA out of memory. Tried to allocate 2.00 MiB. GPU 0 has a total";
            assert!(error.contains(expected), "{error}");
        }
        drop(first);
        assert!(two_mebibytes().is_ok());
    });
}

#[test]
fn named_operators_jitter_or_lack_their_kernel() {
    assert_passes_on(StandIn::new().jitter("mul").without_kernel("mm"), || {
        let x = Tensor::ones([100, 100], (Kind::Float, Device::Cuda(0)));
        assert!(!(&x * &x).equal(&(&x * &x)));
        assert!((&x + &x).equal(&(&x + &x)));
        let error = x.f_mm(&x).unwrap_err().to_string();
        assert!(error.contains("no kernel image"), "{error}");
    });
}

#[test]
fn recurrent_cells_match_cpu_results_and_gradients() {
    if rerun_with_gpu() {
        return;
    }
    tch::manual_seed(1);
    for gates in [3, 4] {
        let rows = gates * 3;
        let shapes: [&[i64]; 7] = [
            &[2, 5],
            &[2, 3],
            &[rows, 5],
            &[rows, 3],
            &[rows],
            &[rows],
            &[2, 3],
        ];
        let inputs = shapes.map(|shape| Tensor::randn(shape, (Kind::Float, Device::Cpu)));
        let [on_cpu, on_gpu] = [Device::Cpu, Device::Cuda(0)].map(|device| {
            let leaves = inputs
                .each_ref()
                .map(|input| input.to(device).detach().set_requires_grad(true));
            let [x, h, w_x, w_h, b_x, b_h, c] = &leaves;
            let result = if gates == 3 {
                x.gru_cell(h, w_x, w_h, Some(b_x), Some(b_h)) * c
            } else {
                let (h, c) = x.lstm_cell(&[h, c], w_x, w_h, Some(b_x), Some(b_h));
                h * c
            };
            result.sum(Kind::Float).backward();
            let mut all = Vec::from(leaves.map(|leaf| leaf.grad().reshape([-1])));
            all.push(result.reshape([-1]));
            Tensor::cat(&all, 0).to(Device::Cpu)
        });
        assert!(on_gpu.allclose(&on_cpu, 1e-4, 1e-5, false), "{gates} gates");
    }
}
