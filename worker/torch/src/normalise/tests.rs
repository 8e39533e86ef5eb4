//! Compares the fused BatchNorm kernels with libtorch's unfused operations, in f32 and f64.

use tch::{Device, Kind};

use super::*;
use crate::Autocast;

const MOMENTUM: f64 = 0.1;
const EPSILON: f64 = 1e-5;

/// The operations that follow BatchNorm.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Epilogue {
    Identity,
    Silu,
    Relu,
    AddRelu,
    PoolRelu,
}

/// The output; the gradients of x, weight, bias and residual (if used); the running statistics.
type Results = Vec<Tensor>;

struct Case {
    x: Tensor,
    residual: Tensor,
    weight: Tensor,
    bias: Tensor,
    /// The gradient of the loss with respect to the output; noise if `None`.
    grad_output: Option<Tensor>,
    is_training: bool,
}

/// Deterministic values, uniform in -1..1 and different for each salt.
fn noise(shape: &[i64], salt: f64) -> Tensor {
    let count: i64 = shape.iter().product();
    let index = Tensor::arange(count, (Kind::Double, Device::Cpu)) + salt * 1_000.0;
    let values = (index * 12.9898).sin() * 43_758.547;
    ((&values - values.floor()) * 2.0 - 1.0).reshape(shape)
}

fn channels_last(values: &Tensor) -> Tensor {
    values
        .permute([0, 2, 3, 1])
        .contiguous()
        .permute([0, 3, 1, 2])
}

impl Case {
    fn new(shape: [i64; 4]) -> Self {
        Self {
            x: noise(&shape, 1.0) * 3.0 + 0.5,
            residual: noise(&shape, 2.0),
            weight: noise(&[shape[1]], 3.0) + 0.3,
            bias: noise(&[shape[1]], 4.0) * 0.3,
            grad_output: None,
            is_training: true,
        }
    }

    /// Returns `[x, weight, bias, residual]` as autograd leaves; the 4-D ones are channels-last.
    fn leaf_tensors(&self, kind: Kind) -> [Tensor; 4] {
        let leaf = |values: &Tensor| values.to_kind(kind).detach().set_requires_grad(true);
        let images = |values: &Tensor| leaf(&channels_last(values));
        [
            images(&self.x),
            leaf(&self.weight),
            leaf(&self.bias),
            images(&self.residual),
        ]
    }

    fn results(&self, epilogue: Epilogue, kind: Kind, fused: bool) -> Results {
        let [x, weight, bias, residual] = self.leaf_tensors(kind);
        let channels = self.weight.numel() as i64;
        let running_mean = noise(&[channels], 5.0).to_kind(kind);
        let running_var = (noise(&[channels], 6.0) + 2.0).to_kind(kind);
        let norm = BatchNorm {
            weight: &weight,
            bias: &bias,
            running_mean: &running_mean,
            running_var: &running_var,
            momentum: MOMENTUM,
            epsilon: EPSILON,
            is_training: self.is_training,
        };
        let out = if fused {
            run_fused(&x, norm, &residual, epilogue).unwrap().unwrap()
        } else {
            run_unfused(&x, norm, &residual, epilogue)
        };
        let grad_output = match &self.grad_output {
            None => noise(&out.size(), 7.0),
            Some(grad_output) => grad_output.shallow_clone(),
        };
        (&out * channels_last(&grad_output.to_kind(kind)))
            .sum(kind)
            .backward();
        let mut results = vec![out.detach(), x.grad(), weight.grad(), bias.grad()];
        if epilogue == Epilogue::AddRelu {
            results.push(residual.grad());
        }
        results.extend([running_mean, running_var]);
        results
    }
}

fn run_fused(
    x: &Tensor,
    norm: BatchNorm<'_>,
    residual: &Tensor,
    epilogue: Epilogue,
) -> Result<Option<Tensor>, TorchError> {
    match epilogue {
        Epilogue::Identity => normalise(x, norm, None, Activation::None),
        Epilogue::Silu => normalise(x, norm, None, Activation::Silu),
        Epilogue::Relu => normalise(x, norm, None, Activation::Relu),
        Epilogue::AddRelu => normalise(x, norm, Some(residual), Activation::Relu),
        Epilogue::PoolRelu => norm_pool_relu(x, norm),
    }
}

fn run_unfused(x: &Tensor, norm: BatchNorm<'_>, residual: &Tensor, epilogue: Epilogue) -> Tensor {
    let y = x.batch_norm(
        Some(norm.weight),
        Some(norm.bias),
        Some(norm.running_mean),
        Some(norm.running_var),
        norm.is_training,
        norm.momentum,
        norm.epsilon,
        false,
    );
    match epilogue {
        Epilogue::Identity => y,
        Epilogue::Silu => y.silu(),
        Epilogue::Relu => y.relu(),
        Epilogue::AddRelu => (y + residual).relu(),
        Epilogue::PoolRelu => y.max_pool2d([2, 2], [2, 2], [0, 0], [1, 1], false).relu(),
    }
}

/// The largest difference, relative to the largest expected value.
fn relative_error(actual: &Tensor, expected: &Tensor) -> f64 {
    assert_eq!(actual.size(), expected.size());
    let (actual, expected) = (actual.to_kind(Kind::Double), expected.to_kind(Kind::Double));
    let largest = expected.abs().max().double_value(&[]).max(1e-3);
    (actual - expected).abs().max().double_value(&[]) / largest
}

const EPILOGUES: [Epilogue; 5] = [
    Epilogue::Identity,
    Epilogue::Silu,
    Epilogue::Relu,
    Epilogue::AddRelu,
    Epilogue::PoolRelu,
];

/// Covers batches of one and several images, channel counts near the SIMD widths, odd sizes and
/// partial blocks.
const SHAPES: [[i64; 4]; 12] = [
    [1, 1, 2, 2],
    [3, 1, 5, 4],
    [2, 3, 7, 9],
    [1, 15, 3, 2],
    [4, 16, 6, 6],
    [2, 17, 5, 5],
    [5, 31, 4, 7],
    [3, 32, 28, 28],
    [2, 33, 9, 8],
    [7, 64, 14, 14],
    [2, 70, 11, 3],
    [3, 512, 4, 4],
];

#[test]
fn outputs_gradients_and_running_statistics_match_double_precision() {
    for shape in SHAPES {
        for (epilogue, is_training) in EPILOGUES
            .into_iter()
            .flat_map(|epilogue| [(epilogue, true), (epilogue, false)])
        {
            let case = Case {
                is_training,
                ..Case::new(shape)
            };
            let actual = case.results(epilogue, Kind::Float, true);
            let exact = case.results(epilogue, Kind::Double, false);
            assert_eq!(actual.len(), exact.len());
            for (index, (actual, exact)) in actual.iter().zip(&exact).enumerate() {
                let error = relative_error(actual, exact);
                assert!(
                    error < 2e-5,
                    "{shape:?} {epilogue:?}, training {is_training}: result {index} is off by {error}"
                );
            }
        }
    }
}

#[test]
fn statistics_are_at_least_as_precise_as_those_of_libtorch() {
    let mut case = Case::new([64, 32, 28, 28]);
    // A mean far larger than the standard deviation loses precision in f32.
    case.x = case.x * 0.01 + 3.0;
    for epilogue in EPILOGUES {
        let exact = case.results(epilogue, Kind::Double, false);
        let [fused, unfused] =
            [true, false].map(|fused| case.results(epilogue, Kind::Float, fused));
        for index in [exact.len() - 2, exact.len() - 1] {
            let [fused_error, unfused_error] =
                [&fused, &unfused].map(|results| relative_error(&results[index], &exact[index]));
            assert!(
                fused_error <= unfused_error.max(1e-7),
                "{epilogue:?}, {index}: {fused_error} > {unfused_error}"
            );
        }
    }
}

/// The finite differences use the unfused operations in double precision.
#[test]
fn gradients_match_finite_differences() {
    const STEP: f64 = 1e-6;
    for epilogue in EPILOGUES {
        let case = Case::new([2, 3, 5, 4]);
        let gradient = &case.results(epilogue, Kind::Float, true)[1];
        for index in [[0, 0, 0, 0], [1, 2, 3, 1], [0, 1, 4, 3], [1, 0, 1, 2]] {
            let loss = |sign: f64| {
                let shifted = Case {
                    x: case.x.copy(),
                    ..Case::new([2, 3, 5, 4])
                };
                let mut element = shifted
                    .x
                    .get(index[0])
                    .get(index[1])
                    .get(index[2])
                    .get(index[3]);
                let _ = element.f_add_scalar_(sign * STEP).unwrap();
                let out = &shifted.results(epilogue, Kind::Double, false)[0];
                (out * noise(&out.size(), 7.0))
                    .sum(Kind::Double)
                    .double_value(&[])
            };
            let expected = (loss(1.0) - loss(-1.0)) / (2.0 * STEP);
            let actual = gradient.double_value(&index);
            assert!(
                (actual - expected).abs() < 1e-4,
                "{epilogue:?} at {index:?}: {actual}, not {expected}"
            );
        }
    }
}

#[test]
fn silu_is_accurate_far_from_zero() {
    let mut case = Case::new([2, 19, 9, 9]);
    case.weight *= 100.0;
    let actual = case.results(Epilogue::Silu, Kind::Float, true);
    let exact = case.results(Epilogue::Silu, Kind::Double, false);
    for (actual, exact) in actual.iter().zip(&exact) {
        assert!(relative_error(actual, exact) < 2e-5);
    }
}

#[test]
fn max_pool_routes_gradient_to_the_first_of_equal_values() {
    let mut case = Case::new([4, 17, 6, 6]);
    case.x = (case.x * 0.7).round();
    case.weight = case.weight.abs() + 0.5;
    let actual = case.results(Epilogue::PoolRelu, Kind::Float, true);
    let expected = case.results(Epilogue::PoolRelu, Kind::Float, false);
    for (actual, expected) in actual.iter().zip(&expected) {
        assert!(relative_error(actual, expected) < 2e-6);
    }
}

#[test]
fn non_finite_inputs_and_gradients_propagate() {
    for epilogue in EPILOGUES {
        for value in [f64::NAN, f64::INFINITY] {
            let case = Case::new([2, 17, 5, 5]);
            let mut element = case.x.get(1).get(16).get(4).get(4);
            let _ = element.f_fill_(value).unwrap();
            let results = case.results(epilogue, Kind::Float, true);
            let count_non_finite = |tensor: &Tensor| {
                f64::try_from(tensor.isfinite().logical_not().sum(Kind::Float)).unwrap()
            };
            assert!(count_non_finite(&results[0]) > 0.0, "{epilogue:?}: values");
            assert!(
                count_non_finite(&results[2]) > 0.0,
                "{epilogue:?}: gradient of weights"
            );
            assert!(
                count_non_finite(&results[1]) > 0.0,
                "{epilogue:?}: gradient of x"
            );
        }
        let mut case = Case::new([2, 17, 6, 6]);
        let side = if epilogue == Epilogue::PoolRelu { 3 } else { 6 };
        case.grad_output = Some(noise(&[2, 17, side, side], 7.0) * f64::NAN);
        let results = case.results(epilogue, Kind::Float, true);
        let sum = results[3].sum(Kind::Float).double_value(&[]);
        assert!(sum.is_nan(), "{epilogue:?}: a gradient that is no number");
    }
}

#[test]
fn output_gradient_may_have_another_layout() {
    for epilogue in EPILOGUES {
        let case = Case::new([3, 5, 6, 4]);
        let [x, weight, bias, residual] = case.leaf_tensors(Kind::Float);
        let [mean, var] = [0.0, 1.0].map(|v| Tensor::full([5], v, (Kind::Float, Device::Cpu)));
        let norm = BatchNorm {
            weight: &weight,
            bias: &bias,
            running_mean: &mean,
            running_var: &var,
            momentum: MOMENTUM,
            epsilon: EPSILON,
            is_training: true,
        };
        let out = run_fused(&x, norm, &residual, epilogue).unwrap().unwrap();
        let grad_output = noise(&out.size(), 7.0).to_kind(Kind::Float);
        (out.flatten(1, -1) * grad_output.flatten(1, -1))
            .sum(Kind::Float)
            .backward();
        let expected = case.results(epilogue, Kind::Float, true);
        assert_eq!(x.grad(), expected[1]);
    }
}

#[test]
fn unsupported_layouts_types_and_autocast_fall_back_to_libtorch() {
    let case = Case::new([2, 3, 6, 4]);
    let [x, weight, bias, residual] = case.leaf_tensors(Kind::Float);
    let running = Tensor::zeros([3], (Kind::Float, Device::Cpu));
    let norm = BatchNorm {
        weight: &weight,
        bias: &bias,
        running_mean: &running,
        running_var: &running,
        momentum: MOMENTUM,
        epsilon: EPSILON,
        is_training: true,
    };
    let row_major = x.contiguous();
    let strided = x.slice(3, 0, 4, 2);
    for unsupported in [
        &row_major,
        &strided,
        &x.to_kind(Kind::Double),
        &x.to_kind(Kind::BFloat16),
        &x.narrow(0, 0, 0),
        &x.get(0),
    ] {
        for epilogue in EPILOGUES {
            assert!(
                run_fused(unsupported, norm, &residual, epilogue)
                    .unwrap()
                    .is_none()
            );
        }
    }
    assert!(
        run_fused(&x, norm, &row_major, Epilogue::AddRelu)
            .unwrap()
            .is_none()
    );
    assert!(norm_pool_relu(&x.narrow(2, 0, 1), norm).unwrap().is_none());
    {
        let _guard = Autocast::new(crate::DeviceType::Cpu, crate::AutocastDtype::Bf16).unwrap();
        assert!(
            run_fused(&x, norm, &residual, Epilogue::Relu)
                .unwrap()
                .is_none()
        );
    }
    assert_eq!(running, running.zeros_like(), "refusing changes nothing");
    assert!(
        run_fused(&x, norm, &residual, Epilogue::Relu)
            .unwrap()
            .is_some()
    );
}

#[test]
fn results_are_bitwise_equal_for_any_thread_count() {
    let case = Case::new([9, 33, 13, 12]);
    for epilogue in EPILOGUES {
        let [one, three] = [1, 3].map(|threads| {
            tch::set_num_threads(threads);
            case.results(epilogue, Kind::Float, true)
        });
        tch::set_num_threads(1);
        // Our kernels compute the first four or five results; libtorch's part, the gradient of the
        // loss, is element-wise.
        assert_eq!(one, three, "{epilogue:?}");
    }
}
