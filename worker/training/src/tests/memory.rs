//! Activations that are computed twice and stages on several GPUs change no bit.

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
const TANGLED_CALLS: usize = 17;

/// The example network with all that a cut can get wrong: BatchNorm and weights that are used
/// twice, dropout, values that are read much later, and writes in place, also through a view.
fn tangled() -> (tempfile::TempDir, ModelSpec) {
    let at = |place: usize| json!({ "at": place });
    let number = |text: &str| json!({ "float": text });
    let mut network = convoy_network::example::description([1, 12, 12], 4);
    for (graph, learns) in [("training", true), ("evaluation", false)] {
        let norm = |x| {
            json!([
                "aten::batch_norm",
                at(x),
                at(2),
                at(3),
                at(4),
                at(5),
                learns,
                number("0.1"),
                number("1e-05"),
                true
            ])
        };
        let calls: [_; TANGLED_CALLS] = [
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
            json!(["aten::dropout", at(12), number("0.3"), learns]),
            json!(["aten::mul.Tensor", at(13), at(6)]),
            json!(["aten::slice.Tensor", at(14), 1, 0, 4, 1]),
            json!(["aten::mul_.Scalar", at(15), 2]),
            json!(["aten::add_.Tensor", at(14), at(10), 1]),
            json!(["aten::tanh", at(17)]),
            json!(["aten::mean.dim", at(18), [2, 3], false, null]),
            json!(["aten::linear", at(19), at(8), at(9)]),
            json!(["aten::dropout", at(20), number("0.2"), learns]),
            json!(["aten::matmul", at(21), at(8)]),
            json!(["aten::add.Tensor", at(22), at(19), 1]),
            norm(23),
            json!(["aten::mul.Tensor", at(24), at(19)]),
            json!(["aten::linear", at(25), at(8), at(9)]),
        ];
        (network[graph]["calls"], network[graph]["output"]) =
            (json!(calls), json!(9 + TANGLED_CALLS));
    }
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("net.graph");
    convoy_network::example::write_with_description(&path, &network.to_string(), 1, 4).unwrap();
    (folder, ModelSpec::from_file(path, 4))
}

fn on_gpus(
    model: &ModelSpec,
    optimizer: &OptimizerSpec,
    stages: usize,
    recompute: bool,
) -> TrainerSpec {
    TrainerSpec {
        processor: DeviceType::Gpu,
        memory: MemorySpec {
            stages,
            recompute,
            ..MemorySpec::default()
        },
        ..trainer_spec(model.clone(), SHAPE, optimizer.clone(), SEED)
    }
}

/// The state after two steps.
fn trained(spec: TrainerSpec, prepare: impl FnOnce(&mut Trainer)) -> Snapshot {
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

fn assert_same(found: &Snapshot, expected: &Snapshot, case: &str) {
    assert_eq!(found.tensors.len(), expected.tensors.len(), "{case}");
    for (found, expected) in found.tensors.iter().zip(&expected.tensors) {
        assert!(found == expected, "{case}: {}", expected.name);
    }
}

#[test]
fn any_cuts_leave_the_same_bits_in_every_precision_on_cpus_and_gpus() {
    if rerun_with_gpu() {
        return;
    }
    let (_folder, model) = tangled();
    for (processor, precision) in [
        (DeviceType::Cpu, Precision::F32),
        (DeviceType::Cpu, Precision::Bf16),
        (DeviceType::Gpu, Precision::Bf16),
    ] {
        let spec = TrainerSpec {
            processor,
            precision,
            ..trainer_spec(model.clone(), SHAPE, sgd(LEARNING_RATE), SEED)
        };
        let expected = trained(spec.clone(), |_| ());
        for length in [1, 2, 3, 6, TANGLED_CALLS] {
            let starts = (0..TANGLED_CALLS).step_by(length);
            let segments =
                Vec::from_iter(starts.map(|start| start..TANGLED_CALLS.min(start + length)));
            let found = trained(spec.clone(), |trainer| {
                trainer.model.recompute(&segments).unwrap()
            });
            assert_same(
                &found,
                &expected,
                &format!("{processor:?}, {precision:?}, every {length}"),
            );
        }
    }
}

#[test]
fn chosen_cuts_leave_the_same_bits_also_in_adversarial_training() {
    let plain = trainer_spec(resnet18(), SHAPE, sgd(LEARNING_RATE), SEED);
    let mut recomputing = plain.clone();
    recomputing.memory.recompute = true;
    let peaks =
        [&plain, &recomputing].map(|spec| estimate_memory(spec).unwrap().devices[0].activations);
    assert!(2 * peaks[1] < peaks[0], "{peaks:?}");
    let attack =
        |trainer: &mut Trainer| trainer.train_adversarially(0.03, &[0.25], &[0.25]).unwrap();
    assert_same(
        &trained(recomputing, attack),
        &trained(plain, attack),
        "ResNet-18",
    );
}

#[test]
fn stages_end_with_the_state_of_one_gpu_with_every_optimizer() {
    if rerun_with_gpu() {
        return;
    }
    let (_folder, tangled) = tangled();
    let frozen = ModelSpec {
        freeze: Freeze::Backbone,
        ..small_cnn()
    };
    for (model, name, precision) in [
        (&tangled, OptimizerName::AdamW, Precision::Bf16),
        (&tangled, OptimizerName::Lars, Precision::F32),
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
                ..on_gpus(model, &optimizer, stages, recompute)
            };
            trained(spec, |trainer| assert_eq!(trainer.stages(), stages))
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
    let spec = |stages| on_gpus(&small_cnn(), &sgd(LEARNING_RATE), stages, false);
    let state = train(|_| spec(2), 2, 2).remove(0).0;
    let mut other = Trainer::new(spec(3)).unwrap();
    other.restore(&state).unwrap();
    assert_eq!(other.state_digest(), state.digest());
}

#[test]
fn shortage_names_the_keys_with_which_the_job_fits() {
    let shortage = |device_bytes, shard_samples| {
        let mut spec = on_gpus(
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
        !batch.is_certain && batch.message.contains("with training.recompute = true it"),
        "{batch:?}"
    );
    let weights = shortage(130_000_000, 8).unwrap();
    assert!(
        weights.is_certain && weights.message.contains("with training.gpus_per_worker = "),
        "{weights:?}"
    );
}

#[test]
fn network_with_too_few_layers_for_its_stages_is_refused() {
    let (_folder, model) = tangled();
    let estimate = estimate_memory(&on_gpus(&model, &sgd(0.1), 4, false)).unwrap();
    let refused = estimate.shortage.unwrap();
    assert!(
        refused.is_certain && refused.message.contains("at most 3 stages, not 4"),
        "{refused:?}"
    );
}
