//! Compares the GPU backward passes of `shim/deterministic.cpp` with libtorch's on the CPU.

use convoy_gpu_stand_in::{count_gpu_work, rerun_with_gpu};
use tch::{Device, Kind, Tensor};

use crate::{Autocast, AutocastDtype, DeviceType, Program, use_deterministic_kernels};
use convoy_network::Value::{self, Bool, Float, Integer, List, Ref, Text};

/// An operator, the shape of its input, and its other arguments.
type Case = (&'static str, &'static [i64], Vec<Value>);

const LINE: &[i64] = &[2, 3, 7];
const IMAGE: &[i64] = &[2, 3, 5, 7];
const VOLUME: &[i64] = &[2, 2, 3, 4, 5];

fn integers(values: &[i64]) -> Value {
    List(values.iter().copied().map(Integer).collect())
}

fn cases() -> Vec<Case> {
    let to_size = |size: &[i64], corners| vec![integers(size), Bool(corners), Value::None];
    let by_factor = |rows, columns| {
        vec![
            Value::None,
            Bool(false),
            List(vec![Float(rows), Float(columns)]),
        ]
    };
    let pad = |widths: &[i64], mode: &str| vec![integers(widths), Text(mode.into()), Value::None];
    let bilinear = "aten::upsample_bilinear2d.vec";
    vec![
        (bilinear, IMAGE, to_size(&[11, 9], false)),
        (bilinear, IMAGE, to_size(&[3, 16], true)),
        (bilinear, IMAGE, to_size(&[5, 7], false)),
        (bilinear, &[2, 3, 1, 1], to_size(&[4, 4], false)),
        (bilinear, IMAGE, by_factor(1.7, 2.0)),
        (bilinear, IMAGE, by_factor(1.1, 0.6)),
        (
            "aten::upsample_bicubic2d.vec",
            IMAGE,
            to_size(&[9, 12], false),
        ),
        (
            "aten::_upsample_bilinear2d_aa.vec",
            IMAGE,
            to_size(&[2, 3], false),
        ),
        (
            "aten::_upsample_bicubic2d_aa.vec",
            IMAGE,
            to_size(&[3, 4], false),
        ),
        ("aten::upsample_linear1d.vec", LINE, to_size(&[12], false)),
        (
            "aten::upsample_trilinear3d.vec",
            VOLUME,
            to_size(&[5, 3, 8], true),
        ),
        ("aten::adaptive_avg_pool1d", LINE, vec![integers(&[3])]),
        ("aten::adaptive_avg_pool2d", IMAGE, vec![integers(&[3, 1])]),
        ("aten::adaptive_avg_pool2d", LINE, vec![integers(&[2, 4])]),
        (
            "aten::adaptive_avg_pool3d",
            VOLUME,
            vec![integers(&[2, 3, 2])],
        ),
        ("aten::pad", LINE, pad(&[6, 2], "reflect")),
        ("aten::pad", IMAGE, pad(&[1, 3, 0, 2], "reflect")),
        ("aten::pad", IMAGE, pad(&[-2, 3, 2, -1], "reflect")),
        ("aten::pad", IMAGE, pad(&[9, 1, 2, 0], "replicate")),
        ("aten::pad", IMAGE, pad(&[-2, 3, 2, -1], "replicate")),
        ("aten::pad", VOLUME, pad(&[1, 1, 2, 0, 0, 3], "replicate")),
    ]
}

fn sine_tensor(shape: &[i64], device: Device) -> Tensor {
    let indexes = Tensor::arange(shape.iter().product::<i64>(), (Kind::Float, device));
    (indexes * 1.3).sin().view(shape)
}

/// Returns the gradient of the input, on the host. The output is modified in place, as it is in
/// real networks.
fn gradient((operator, shape, arguments): &Case, device: Device) -> Tensor {
    let mut program = Program::new(1).unwrap();
    let values = [&[Ref(0)], arguments.as_slice()].concat();
    program.push_call(operator, &values, &[]).unwrap();
    program.push_call("aten::neg_", &[Ref(1)], &[]).unwrap();
    // Use the channels-last layout.
    let input = sine_tensor(shape, device)
        .movedim(1, -1)
        .contiguous()
        .movedim(-1, 1);
    let input = input.set_requires_grad(true);
    let output = program.run(0..2, [(0, &input)], 2).unwrap();
    (&output * sine_tensor(&output.size(), device))
        .sum(Kind::Float)
        .backward();
    input.grad().to_device(Device::Cpu)
}

/// Whether the GPU ran one of libtorch's backward kernels, which add atomically.
fn adds_atomically(work: impl FnOnce()) -> bool {
    let counts = count_gpu_work(work);
    let is_atomic = |name: &String| name.contains("_backward");
    counts.by_operator.keys().any(is_atomic)
}

#[test]
fn resampling_and_padding_match_libtorch_gradients_without_atomic_kernels() {
    if rerun_with_gpu() {
        return;
    }
    let gpu = DeviceType::Gpu.device();
    for case in &cases() {
        let expected = gradient(case, Device::Cpu);
        let check = || {
            let actual = gradient(case, gpu);
            assert!(actual.allclose(&expected, 1e-4, 1e-5, false), "{case:?}");
        };
        use_deterministic_kernels(true).unwrap();
        assert!(!adds_atomically(check), "{case:?}");
        let autocast = Autocast::new(DeviceType::Gpu, AutocastDtype::Bf16).unwrap();
        check();
        drop(autocast);
        use_deterministic_kernels(false).unwrap();
        assert!(adds_atomically(check), "\"fast\" keeps them: {case:?}");
    }
}

#[test]
fn oversized_axis_matrix_falls_back_to_libtorch_kernel() {
    if rerun_with_gpu() {
        return;
    }
    use_deterministic_kernels(true).unwrap();
    let to_size = |size| vec![integers(&[size]), Bool(false), Value::None];
    let by_factor = |factor| vec![Value::None, Bool(false), List(vec![Float(factor)])];
    let linear = "aten::upsample_linear1d.vec";
    let cases: [(Case, bool); 5] = [
        // The identity matrix is too large.
        ((linear, &[1, 1, 8_193], to_size(2)), true),
        (
            (
                "aten::adaptive_avg_pool1d",
                &[1, 1, 8_193],
                vec![integers(&[2])],
            ),
            true,
        ),
        // The weight matrix is too large.
        ((linear, &[1, 1, 4_096], to_size(16_385)), true),
        ((linear, &[1, 1, 4_096], by_factor(4.5)), true),
        // The limit applies to input length times output length, not to either alone.
        ((linear, &[1, 1, 4], to_size(16_385)), false),
    ];
    for (case, is_too_large) in &cases {
        let expected = gradient(case, Device::Cpu);
        let check = || {
            let actual = gradient(case, DeviceType::Gpu.device());
            assert!(actual.allclose(&expected, 1e-3, 1e-3, false), "{case:?}");
        };
        assert_eq!(adds_atomically(check), *is_too_large, "{case:?}");
    }
}
