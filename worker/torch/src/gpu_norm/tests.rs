//! Runs the kernels' source on the GPU stand-in.

use convoy_gpu_stand_in::rerun_with_gpu;
use tch::Kind;

use super::trial::{Case, Epilogue, Path};
use super::*;
use crate::TrialError;

#[test]
fn all_types_shapes_and_activations_are_as_exact_as_libtorch() {
    if rerun_with_gpu() {
        return;
    }
    try_gpu_norm().unwrap();
}

#[test]
fn large_mean_does_not_cancel_the_variance() {
    if rerun_with_gpu() {
        return;
    }
    install();
    for (kind, mean) in [(Kind::Float, 1e4), (Kind::Half, 1e3), (Kind::BFloat16, 1e2)] {
        let mut case = Case::new(kind, [4, 16, 28, 28], Epilogue::Identity);
        case.mean = mean;
        case.check().unwrap();
    }
}

#[test]
fn values_that_are_not_finite_spread_as_in_libtorch() {
    if rerun_with_gpu() {
        return;
    }
    install();
    for epilogue in [Epilogue::Identity, Epilogue::AddRelu, Epilogue::Silu] {
        for outlier in [f64::NAN, f64::INFINITY] {
            let mut case = Case::new(Kind::BFloat16, [2, 16, 3, 3], epilogue);
            case.outlier = Some(outlier);
            let own = case.run(Path::Kernels).unwrap();
            let exact = case.run(Path::Exact).unwrap();
            for ((name, actual), (_, expected)) in own.iter().zip(&exact) {
                assert_eq!(actual.isfinite(), expected.isfinite(), "{name} of {case:?}");
            }
        }
    }
}

#[test]
fn other_channel_counts_and_types_are_left_to_libtorch() {
    if rerun_with_gpu() {
        return;
    }
    install();
    for (kind, channels) in [(Kind::Float, 12), (Kind::Double, 8)] {
        let case = Case::new(kind, [2, channels, 3, 3], Epilogue::Relu);
        let outcome = case.run(Path::Kernels);
        assert!(matches!(outcome, Err(TrialError::Unsupported)), "{case:?}");
    }
}

#[test]
#[ignore = "18 million values"]
fn long_more_rows_than_all_blocks_take_at_once_are_as_exact() {
    if rerun_with_gpu() {
        return;
    }
    install();
    let case = Case::new(Kind::BFloat16, [7, 8, 561, 563], Epilogue::AddRelu);
    case.check().unwrap();
}
