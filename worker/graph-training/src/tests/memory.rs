//! Checks that recomputing activations and splitting a network across GPUs give bitwise equal
//! results, and tests the memory estimates.

use convoy_common::spec::Freeze;
use convoy_gpu_stand_in::rerun_with_gpu;
use serde_json::json;

use super::*;
use crate::{MemorySpec, estimate_memory};

const SHAPE: ImageShape = ImageShape {
    channels: 1,
    height: 12,
    width: 12,
};
const TRICKY_CALLS: usize = 17;

/// The example network with everything that makes it hard to cut: reused BatchNorm and weights,
/// dropout, long-lived values, and in-place writes, including through a view.
fn tricky_network() -> (tempfile::TempDir, ModelSpec) {
    let at = |value_index: usize| json!({ "at": value_index });
    let number = |text: &str| json!({ "float": text });
    let mut network = convoy_network::example::description([1, 12, 12], 4);
    for (graph, is_training) in [("training", true), ("evaluation", false)] {
        let norm = |x| {
            json!([
                "aten::batch_norm",
                at(x),
                at(2),
                at(3),
                at(4),
                at(5),
                is_training,
                number("0.1"),
                number("1e-05"),
                true
            ])
        };
        let calls: [_; TRICKY_CALLS] = [
            json!([
                "aten::conv2d",
                at(0),
                at(1),
                null,
                [1, 1],
                [1, 1],
                [1, 1],
                1
            ]),
            norm(10),
            json!(["aten::relu_", at(11)]),
            json!(["aten::dropout", at(12), number("0.3"), is_training]),
            json!(["aten::mul.Tensor", at(13), at(6)]),
            json!(["aten::slice.Tensor", at(14), 1, 0, 4, 1]),
            json!(["aten::mul_.Scalar", at(15), 2]),
            json!(["aten::add_.Tensor", at(14), at(10), 1]),
            json!(["aten::tanh", at(17)]),
            json!(["aten::mean.dim", at(18), [2, 3], false, null]),
            json!(["aten::linear", at(19), at(8), at(9)]),
            json!(["aten::dropout", at(20), number("0.2"), is_training]),
            json!(["aten::matmul", at(21), at(8)]),
            json!(["aten::add.Tensor", at(22), at(19), 1]),
            norm(23),
            json!(["aten::mul.Tensor", at(24), at(19)]),
            json!(["aten::linear", at(25), at(8), at(9)]),
        ];
        (network[graph]["calls"], network[graph]["output"]) =
            (json!(calls), json!(9 + TRICKY_CALLS));
    }
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("net.graph");
    convoy_network::example::write_with_description(&path, &network.to_string(), 1, 4).unwrap();
    (folder, ModelSpec::from_file(path, 4))
}

fn gpu_spec(
    model: &ModelSpec,
    optimizer: &OptimizerSpec,
    stages: usize,
    recompute: bool,
) -> TrainerSpec {
    TrainerSpec {
        device_type: DeviceType::Gpu,
        memory: MemorySpec {
            stages,
            recompute,
            ..MemorySpec::default()
        },
        ..trainer_spec(model.clone(), SHAPE, optimizer.clone(), SEED)
    }
}

fn state_after_two_steps(spec: TrainerSpec, prepare: impl FnOnce(&mut Trainer)) -> Snapshot {
    let folder = tempfile::tempdir().unwrap();
    let (data_spec, splits) = data(folder.path());
    let mut trainer = Trainer::new(spec).unwrap();
    prepare(&mut trainer);
    let mut source = batches(&data_spec, &splits, &[ShardIndex(0), ShardIndex(1)], 1);
    for step in 0..2 {
        assert!(
            !trainer
                .step(tag(step), 2, GLOBAL_BATCH / 2, &mut source)
                .unwrap()
                .skipped
        );
    }
    trainer.snapshot().unwrap()
}

fn assert_same(actual: &Snapshot, expected: &Snapshot, case: &str) {
    assert_eq!(actual.tensors.len(), expected.tensors.len(), "{case}");
    for (actual, expected) in actual.tensors.iter().zip(&expected.tensors) {
        assert!(actual == expected, "{case}: {}", expected.name);
    }
}

#[test]
fn any_recomputed_segments_give_identical_results_on_cpus_and_gpus() {
    if rerun_with_gpu() {
        return;
    }
    let (_folder, model) = tricky_network();
    for (device_type, precision) in [
        (DeviceType::Cpu, Precision::F32),
        (DeviceType::Cpu, Precision::Bf16),
        (DeviceType::Gpu, Precision::Bf16),
    ] {
        let spec = TrainerSpec {
            device_type,
            precision,
            ..trainer_spec(model.clone(), SHAPE, sgd(LEARNING_RATE), SEED)
        };
        let expected = state_after_two_steps(spec.clone(), |_| ());
        for length in [1, 2, 3, 6, TRICKY_CALLS] {
            let starts = (0..TRICKY_CALLS).step_by(length);
            let segments =
                Vec::from_iter(starts.map(|start| start..TRICKY_CALLS.min(start + length)));
            let actual = state_after_two_steps(spec.clone(), |trainer| {
                trainer.model.recompute(&segments).unwrap()
            });
            assert_same(
                &actual,
                &expected,
                &format!("{device_type:?}, {precision:?}, every {length}"),
            );
        }
    }
}

#[test]
fn planned_recomputation_gives_identical_results_in_adversarial_training() {
    let plain = trainer_spec(resnet18(), SHAPE, sgd(LEARNING_RATE), SEED);
    let mut recomputing = plain.clone();
    recomputing.memory.recompute = true;
    let peaks =
        [&plain, &recomputing].map(|spec| estimate_memory(spec).unwrap().devices[0].activations);
    assert!(2 * peaks[1] < peaks[0], "{peaks:?}");
    let attack =
        |trainer: &mut Trainer| trainer.train_adversarially(0.03, &[0.25], &[0.25]).unwrap();
    assert_same(
        &state_after_two_steps(recomputing, attack),
        &state_after_two_steps(plain, attack),
        "ResNet-18",
    );
}

#[test]
fn multiple_stages_match_one_gpu_with_every_optimizer() {
    if rerun_with_gpu() {
        return;
    }
    let (_folder, tricky) = tricky_network();
    let frozen = ModelSpec {
        freeze: Freeze::Backbone,
        ..small_cnn()
    };
    for (model, name, precision) in [
        (&tricky, OptimizerName::AdamW, Precision::Bf16),
        (&tricky, OptimizerName::Lars, Precision::F32),
        (&small_cnn(), OptimizerName::Sgd, Precision::F32),
        (&frozen, OptimizerName::AdamW, Precision::F32),
    ] {
        let optimizer = OptimizerSpec {
            ema_decay: Some(0.9),
            clip_norm: Some(0.1),
            ..OptimizerSpec::new(name, 0.01)
        };
        let state = |stages, recompute| {
            let spec = TrainerSpec {
                precision,
                ..gpu_spec(model, &optimizer, stages, recompute)
            };
            state_after_two_steps(spec, |trainer| assert_eq!(trainer.stages(), stages))
        };
        let expected = state(1, false);
        assert_same(&state(2, false), &expected, &format!("{name:?} on 2"));
        assert_same(&state(3, true), &expected, &format!("{name:?} on 3"));
    }
}

#[test]
fn state_of_two_stages_is_restored_on_three() {
    if rerun_with_gpu() {
        return;
    }
    let spec = |stages| gpu_spec(&small_cnn(), &sgd(LEARNING_RATE), stages, false);
    let state = train(|_| spec(2), 2, 2).remove(0).0;
    let mut other = Trainer::new(spec(3)).unwrap();
    other.restore(&state).unwrap();
    assert_eq!(other.state_digest(), state.digest());
}

#[test]
fn shortage_suggests_settings_that_fit() {
    let shortage = |device_bytes, shard_samples| {
        let mut spec = gpu_spec(
            &resnet18(),
            &OptimizerSpec::new(OptimizerName::AdamW, 0.01),
            1,
            false,
        );
        (spec.memory.device_bytes, spec.memory.shard_samples) = (Some(device_bytes), shard_samples);
        estimate_memory(&spec).unwrap().shortage
    };
    assert!(shortage(1_000_000_000, 8).is_none());
    let batch = shortage(1_000_000_000, 2_000).unwrap();
    assert!(
        !batch.is_certain
            && batch
                .message
                .contains("with training.recompute = true, a step"),
        "{batch:?}"
    );
    let weights = shortage(130_000_000, 8).unwrap();
    assert!(
        weights.is_certain && weights.message.contains("with training.gpus_per_worker = "),
        "{weights:?}"
    );
}

#[test]
fn network_with_fewer_layers_than_stages_is_rejected() {
    let (_folder, model) = tricky_network();
    let estimate = estimate_memory(&gpu_spec(&model, &sgd(0.1), 4, false)).unwrap();
    let shortage = estimate.shortage.unwrap();
    assert!(
        shortage.is_certain && shortage.message.contains("at most 3 of the 4 GPUs"),
        "{shortage:?}"
    );
}
