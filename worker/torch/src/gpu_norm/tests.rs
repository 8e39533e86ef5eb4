//! Runs the kernels' source on the GPU stand-in.

use convoy_gpu_stand_in::rerun_with_gpu;
use tch::Kind;

use super::trial::{Case, Epilogue, Path};
use super::*;
use crate::TrialError;

#[test]
fn all_types_shapes_activations_large_means_and_nans_are_as_exact_as_libtorch() {
    if rerun_with_gpu() {
        return;
    }
    try_gpu_norm().unwrap();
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
