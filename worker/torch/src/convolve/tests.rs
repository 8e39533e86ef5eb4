//! Beside libtorch's own convolution in double precision.

use tch::{Device, Kind};

use self::Method::{Depthwise, Direct, NarrowWinograd, Winograd};
use super::*;
use crate::Autocast;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Method {
    Winograd,
    /// With channels that leave half a panel empty.
    NarrowWinograd,
    Depthwise,
    Direct,
}

/// Images, inputs, outputs, height and width; side of the filter, stride, padding and dilation.
type Case = (Method, [i64; 5], [i64; 4]);

/// Sides that fill tiles and don't; one block and many; channels around panels, chunks and registers;
/// filters that are larger than the image, and strides that skip pixels.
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

/// Those for which this CPU has kernels.
fn cases() -> Vec<Case> {
    let methods: &[Method] = match crate::cpu_capability().as_str() {
        "AVX2" => &[Winograd, NarrowWinograd, Depthwise, Direct],
        "AVX512" => &[Winograd, Depthwise],
        _ => {
            convoy_skip::say_skipped("needs AVX2");
            &[]
        }
    };
    Vec::from_iter(CASES.into_iter().filter(|case| methods.contains(&case.0)))
}

/// Even from -1 to 1, and different for each salt.
fn noise(shape: &[i64], salt: f64) -> Tensor {
    let count: i64 = shape.iter().product();
    let index = Tensor::arange(count, (Kind::Double, Device::Cpu)) + salt * 1_000.0;
    let values = (index * 12.9898).sin() * 43_758.547;
    ((&values - values.floor()) * 2.0 - 1.0).reshape(shape)
}

fn leaves((method, sizes, [side, stride, padding, dilation]): Case, kind: Kind) -> (Tensor, Layer) {
    let [n, inputs, outputs, height, width] = sizes;
    let groups = if method == Depthwise { inputs } else { 1 };
    let leaf = |values: Tensor| values.to_kind(kind).detach().set_requires_grad(true);
    let dense = |shape: [i64; 4], salt| {
        let [_, channels, height, width] = shape;
        let strides = [channels * height * width, 1, channels * width, channels];
        leaf(noise(&shape, salt).as_strided(shape, strides, None))
    };
    let layer = Layer {
        weight: dense([outputs, inputs / groups, side, side], 2.0),
        bias: Some(leaf(noise(&[outputs], 4.0))),
        stride,
        padding,
        dilation,
        groups,
    };
    (dense([n, inputs, height, width], 1.0), layer)
}

/// Values, and the gradients of images, weight and bias.
fn results(out: &Tensor, images: &Tensor, layer: &Layer) -> [Tensor; 4] {
    let direction = noise(&out.size(), 3.0).to_kind(out.kind());
    (out * direction).sum(out.kind()).backward();
    let bias = layer.bias.as_ref().map_or_else(Tensor::new, Tensor::grad);
    [out.detach(), images.grad(), layer.weight.grad(), bias]
}

fn ours(images: &Tensor, layer: &Layer) -> [Tensor; 4] {
    results(&convolve(images, layer).unwrap().unwrap(), images, layer)
}

fn found(case: Case) -> [Tensor; 4] {
    let (images, layer) = leaves(case, Kind::Float);
    ours(&images, &layer)
}

fn libtorchs(case: Case, kind: Kind) -> [Tensor; 4] {
    let (images, layer) = leaves(case, kind);
    let (stride, padding) = ([layer.stride; 2], [layer.padding; 2]);
    let out = images.conv2d(
        &layer.weight,
        layer.bias.as_ref(),
        stride,
        padding,
        [layer.dilation; 2],
        layer.groups,
    );
    results(&out, &images, &layer)
}

fn difference(found: &Tensor, expected: &Tensor) -> f64 {
    assert_eq!(found.size(), expected.size());
    let (found, expected) = (found.to_kind(Kind::Double), expected.to_kind(Kind::Double));
    let largest = expected.abs().max().double_value(&[]);
    (found - expected).abs().max().double_value(&[]) / largest
}

#[test]
fn values_and_gradients_are_those_of_the_plain_sum() {
    for case in cases() {
        let (found, exact) = (found(case), libtorchs(case, Kind::Double));
        for (index, (found, exact)) in found.iter().zip(&exact).enumerate() {
            let off = difference(found, exact);
            assert!(off < 5e-6, "{case:?}: result {index} is off by {off}");
        }
    }
}

/// Winograd's algorithm adds and subtracts before it multiplies, which costs some precision.
#[test]
fn rounding_is_of_the_size_that_libtorch_has() {
    if cases().is_empty() {
        return;
    }
    let case = (Winograd, [16, 64, 64, 14, 14], [3, 1, 1, 1]);
    let [theirs, exact] = [Kind::Float, Kind::Double].map(|kind| libtorchs(case, kind));
    for ((ours, theirs), exact) in found(case).iter().zip(&theirs).zip(&exact).take(3) {
        let [ours, theirs] = [ours, theirs].map(|found| difference(found, exact));
        println!("{ours:.1e} beside {theirs:.1e}");
        assert!(ours < 4.0 * theirs, "{ours} beside {theirs}");
    }
}

#[test]
fn a_value_that_is_no_number_stays_visible() {
    for (case, value) in cases()
        .into_iter()
        .zip([f64::NAN, f64::INFINITY].into_iter().cycle())
    {
        let (images, layer) = leaves(case, Kind::Float);
        let _ = tch::no_grad(|| images.get(-1).get(-1).get(0).get(0).f_fill_(value)).unwrap();
        let found = ours(&images, &layer);
        for tensor in [&found[0], &found[2]] {
            assert_eq!(tensor.isfinite().all().int64_value(&[]), 0, "{case:?}");
        }
    }
}

#[test]
fn weight_of_another_layout_no_bias_and_images_without_gradient_change_nothing() {
    for case in cases().into_iter().filter(|case| case.1[3] > 1).step_by(3) {
        let (images, mut layer) = leaves(case, Kind::Float);
        let (fixed, bias) = (images.detach(), layer.bias.take().unwrap());
        layer.weight = layer.weight.contiguous().detach().set_requires_grad(true);
        let (other, usual) = (ours(&fixed, &layer), found(case));
        assert!(!other[1].defined());
        assert!(difference(&(&other[0] + bias.view([-1, 1, 1])), &usual[0]) < 1e-6);
        assert_eq!(other[2], usual[2], "{case:?}");
        let silent = tch::no_grad(|| convolve(&fixed, &layer).unwrap().unwrap());
        assert!(silent == other[0] && !silent.requires_grad());
    }
}

#[test]
fn other_shapes_layouts_types_and_autocast_are_left_to_libtorch() {
    let (images, layer) = leaves(CASES[0], Kind::Float);
    for refused in [
        &images.contiguous(),
        &images.slice(3, 0, 14, 2),
        &images.to_kind(Kind::Double),
        &images.to_kind(Kind::BFloat16),
        &images.narrow(0, 0, 0),
        &images.get(0),
    ] {
        assert!(convolve(refused, &layer).unwrap().is_none());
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
        let (_, mut layer) = leaves(CASES[0], Kind::Float);
        change(&mut layer);
        assert!(convolve(&images, &layer).unwrap().is_none(), "{index}");
    }
    let _guard = Autocast::new(crate::Processor::Cpu, crate::CastTo::Bf16).unwrap();
    assert!(convolve(&images, &layer).unwrap().is_none());
}

#[test]
fn threads_change_no_bit() {
    for case in cases() {
        let [one, three] = [1, 3].map(|threads| {
            tch::set_num_threads(threads);
            found(case)
        });
        tch::set_num_threads(1);
        // The last is libtorch's sum.
        assert!(one[..3] == three[..3], "{case:?}");
    }
}
