//! Compares our CPU convolution kernels with libtorch's convolution in double precision.

use tch::{Device, Kind};

use self::Method::{Depthwise, Direct, NarrowWinograd, Winograd};
use super::*;
use crate::Autocast;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Method {
    Winograd,
    /// Winograd with channel counts that leave half a panel empty.
    NarrowWinograd,
    Depthwise,
    Direct,
}

/// `(method, [batch, in_channels, out_channels, height, width], [kernel_size, stride, padding,
/// dilation])`.
type Case = (Method, [i64; 5], [i64; 4]);

/// Covers full and partial tiles, one block and many, channel counts near the sizes of panels,
/// chunks and registers, filters larger than the image, and strides that skip pixels.
const CASES: [Case; 27] = [
    (Winograd, [8, 32, 64, 14, 14], [3, 1, 1, 1]),
    (Winograd, [24, 64, 32, 7, 9], [3, 1, 1, 1]),
    (Winograd, [1, 96, 32, 13, 6], [3, 1, 1, 1]),
    (Winograd, [1, 160, 96, 3, 3], [3, 1, 1, 1]),
    (Winograd, [97, 32, 64, 2, 8], [3, 1, 1, 1]),
    (Winograd, [13, 32, 32, 32, 31], [3, 1, 1, 1]),
    (Depthwise, [9, 75, 75, 9, 12], [5, 2, 2, 1]),
    (Depthwise, [2, 32, 32, 8, 7], [3, 2, 1, 1]),
    (Depthwise, [3, 3, 3, 40, 37], [3, 1, 1, 1]),
    (Depthwise, [2, 136, 136, 2, 3], [7, 1, 3, 1]),
    (Depthwise, [2, 24, 24, 10, 9], [3, 2, 0, 1]),
    (Depthwise, [1, 17, 17, 7, 6], [4, 1, 1, 1]),
    (Depthwise, [2, 8, 8, 5, 6], [1, 2, 0, 1]),
    (Depthwise, [9, 40, 40, 5, 6], [5, 1, 4, 2]),
    (Depthwise, [2, 19, 19, 13, 11], [3, 1, 3, 3]),
    (Depthwise, [2, 16, 16, 2, 7], [3, 1, 4, 4]),
    (NarrowWinograd, [9, 24, 8, 23, 18], [3, 1, 1, 1]),
    (NarrowWinograd, [2, 8, 40, 7, 9], [3, 1, 1, 1]),
    (Direct, [6, 3, 64, 34, 31], [7, 2, 3, 1]),
    (Direct, [17, 75, 40, 9, 12], [1, 1, 0, 1]),
    (Direct, [5, 300, 35, 8, 7], [3, 2, 1, 1]),
    (Direct, [7, 32, 24, 9, 9], [1, 2, 0, 1]),
    (Direct, [3, 9, 5, 42, 41], [4, 4, 0, 1]),
    (Direct, [40, 32, 32, 1, 1], [3, 1, 1, 1]),
    (Direct, [3, 270, 290, 1, 1], [1, 1, 0, 1]),
    (Direct, [2, 5, 1, 3, 30], [5, 1, 4, 1]),
    (Direct, [2, 7, 17, 11, 10], [2, 3, 1, 1]),
];

/// The cases for which this CPU has kernels.
fn cases() -> Vec<Case> {
    let methods: &[Method] = match crate::cpu_capability().as_str() {
        "AVX2" => &[Winograd, NarrowWinograd, Depthwise, Direct],
        "AVX512" => &[Winograd, Depthwise],
        _ => {
            convoy_skip::report_unsupported("needs AVX2");
            &[]
        }
    };
    Vec::from_iter(CASES.into_iter().filter(|case| methods.contains(&case.0)))
}

/// Deterministic values, uniform in -1..1 and different for each salt.
fn noise(shape: &[i64], salt: f64) -> Tensor {
    let count: i64 = shape.iter().product();
    let index = Tensor::arange(count, (Kind::Double, Device::Cpu)) + salt * 1_000.0;
    let values = (index * 12.9898).sin() * 43_758.547;
    ((&values - values.floor()) * 2.0 - 1.0).reshape(shape)
}

fn leaf_tensors(
    (method, sizes, [kernel_size, stride, padding, dilation]): Case,
    kind: Kind,
) -> (Tensor, Layer) {
    let [n, inputs, outputs, height, width] = sizes;
    let groups = if method == Depthwise { inputs } else { 1 };
    let leaf = |values: Tensor| values.to_kind(kind).detach().set_requires_grad(true);
    let dense = |shape: [i64; 4], salt| {
        let [_, channels, height, width] = shape;
        let strides = [channels * height * width, 1, channels * width, channels];
        leaf(noise(&shape, salt).as_strided(shape, strides, None))
    };
    let layer = Layer {
        weight: dense([outputs, inputs / groups, kernel_size, kernel_size], 2.0),
        bias: Some(leaf(noise(&[outputs], 4.0))),
        stride,
        padding,
        dilation,
        groups,
    };
    (dense([n, inputs, height, width], 1.0), layer)
}

/// Returns the output, then the gradients of images, weight and bias.
fn output_and_gradients(out: &Tensor, images: &Tensor, layer: &Layer) -> [Tensor; 4] {
    let grad_output = noise(&out.size(), 3.0).to_kind(out.kind());
    (out * grad_output).sum(out.kind()).backward();
    let bias = layer.bias.as_ref().map_or_else(Tensor::new, Tensor::grad);
    [out.detach(), images.grad(), layer.weight.grad(), bias]
}

fn run_kernel(images: &Tensor, layer: &Layer) -> [Tensor; 4] {
    output_and_gradients(&convolve(images, layer).unwrap().unwrap(), images, layer)
}

fn kernel_results(case: Case) -> [Tensor; 4] {
    let (images, layer) = leaf_tensors(case, Kind::Float);
    run_kernel(&images, &layer)
}

fn libtorch_results(case: Case, kind: Kind) -> [Tensor; 4] {
    let (images, layer) = leaf_tensors(case, kind);
    let (stride, padding) = ([layer.stride; 2], [layer.padding; 2]);
    let out = images.conv2d(
        &layer.weight,
        layer.bias.as_ref(),
        stride,
        padding,
        [layer.dilation; 2],
        layer.groups,
    );
    output_and_gradients(&out, &images, &layer)
}

fn relative_error(actual: &Tensor, expected: &Tensor) -> f64 {
    assert_eq!(actual.size(), expected.size());
    let (actual, expected) = (actual.to_kind(Kind::Double), expected.to_kind(Kind::Double));
    let largest = expected.abs().max().double_value(&[]);
    (actual - expected).abs().max().double_value(&[]) / largest
}

#[test]
fn outputs_and_gradients_match_double_precision() {
    for case in cases() {
        let (actual, exact) = (kernel_results(case), libtorch_results(case, Kind::Double));
        for (index, (actual, exact)) in actual.iter().zip(&exact).enumerate() {
            let error = relative_error(actual, exact);
            assert!(error < 5e-6, "{case:?}: result {index} is off by {error}");
        }
    }
}

/// Winograd's algorithm adds and subtracts before it multiplies, which costs some precision.
#[test]
fn rounding_error_is_comparable_to_libtorch() {
    if cases().is_empty() {
        return;
    }
    // libtorch's error shrinks with the number of threads. Its first use on a thread takes that
    // number from whichever test has set it last, so trigger that before setting it.
    let _ = tch::get_num_threads();
    tch::set_num_threads(1);
    let case = (Winograd, [16, 64, 64, 14, 14], [3, 1, 1, 1]);
    let [baseline, exact] = [Kind::Float, Kind::Double].map(|kind| libtorch_results(case, kind));
    for ((ours, baseline), exact) in kernel_results(case)
        .iter()
        .zip(&baseline)
        .zip(&exact)
        .take(3)
    {
        let [ours, baseline] = [ours, baseline].map(|actual| relative_error(actual, exact));
        println!("{ours:.1e} beside {baseline:.1e}");
        assert!(ours < 4.0 * baseline, "{ours} beside {baseline}");
    }
}

#[test]
fn non_finite_input_propagates() {
    for (case, value) in cases()
        .into_iter()
        .zip([f64::NAN, f64::INFINITY].into_iter().cycle())
    {
        let (images, layer) = leaf_tensors(case, Kind::Float);
        let _ = tch::no_grad(|| images.get(-1).get(-1).get(0).get(0).f_fill_(value)).unwrap();
        let actual = run_kernel(&images, &layer);
        for tensor in [&actual[0], &actual[2]] {
            assert_eq!(tensor.isfinite().all().int64_value(&[]), 0, "{case:?}");
        }
    }
}

#[test]
fn results_hold_with_contiguous_weight_no_bias_and_detached_images() {
    for case in cases().into_iter().filter(|case| case.1[3] > 1).step_by(3) {
        let (images, mut layer) = leaf_tensors(case, Kind::Float);
        let (detached, bias) = (images.detach(), layer.bias.take().unwrap());
        layer.weight = layer.weight.contiguous().detach().set_requires_grad(true);
        let (other, expected) = (run_kernel(&detached, &layer), kernel_results(case));
        assert!(!other[1].defined());
        assert!(relative_error(&(&other[0] + bias.view([-1, 1, 1])), &expected[0]) < 1e-6);
        assert_eq!(other[2], expected[2], "{case:?}");
        let without_grad = tch::no_grad(|| convolve(&detached, &layer).unwrap().unwrap());
        assert!(without_grad == other[0] && !without_grad.requires_grad());
    }
}

#[test]
fn unsupported_shapes_layouts_types_and_autocast_fall_back_to_libtorch() {
    let (images, layer) = leaf_tensors(CASES[0], Kind::Float);
    for unsupported in [
        &images.contiguous(),
        &images.slice(3, 0, 14, 2),
        &images.to_kind(Kind::Double),
        &images.to_kind(Kind::BFloat16),
        &images.narrow(0, 0, 0),
        &images.get(0),
    ] {
        assert!(convolve(unsupported, &layer).unwrap().is_none());
    }
    let changes: [fn(&mut Layer); 9] = [
        |layer| layer.weight = layer.weight.narrow(2, 0, 1),
        |layer| layer.weight = layer.weight.narrow(1, 0, 31),
        |layer| layer.weight = layer.weight.narrow(0, 0, 32),
        |layer| layer.weight = layer.weight.to_kind(Kind::BFloat16),
        |layer| layer.weight = layer.weight.repeat([1, 1, 6, 6]),
        |layer| layer.stride = 0,
        |layer| layer.dilation = 2,
        |layer| layer.padding = -1,
        |layer| (layer.groups, layer.weight) = (2, layer.weight.narrow(1, 0, 16)),
    ];
    for (index, change) in changes.iter().enumerate() {
        let (_, mut layer) = leaf_tensors(CASES[0], Kind::Float);
        change(&mut layer);
        assert!(convolve(&images, &layer).unwrap().is_none(), "{index}");
    }
    let _guard = Autocast::new(crate::DeviceType::Cpu, crate::AutocastDtype::Bf16).unwrap();
    assert!(convolve(&images, &layer).unwrap().is_none());
}

#[test]
fn results_are_bitwise_equal_for_any_thread_count() {
    for case in cases() {
        let [one, three] = [1, 3].map(|threads| {
            tch::set_num_threads(threads);
            kernel_results(case)
        });
        tch::set_num_threads(1);
        // Skip the bias gradient, which libtorch sums.
        assert!(one[..3] == three[..3], "{case:?}");
    }
}
