//! Compares trainers on the GPU stand-in (a fake GPU that computes on the CPU) with trainers on the
//! CPU.

use convoy_gpu_stand_in::rerun_with_gpu;

use super::*;

fn spec_on(device_type: DeviceType) -> impl Fn(ImageShape, Reproducibility) -> TrainerSpec {
    move |shape, reproducibility| {
        let model = ModelSpec {
            dropout: 0.2,
            ..small_cnn()
        };
        let averaged = OptimizerSpec {
            ema_decay: Some(0.9),
            ..sgd(LEARNING_RATE)
        };
        TrainerSpec {
            device_type,
            reproducibility,
            // In channels-last, CPUs use Convoy's own kernels, which round differently from
            // libtorch's.
            memory_format: MemoryFormat::Contiguous,
            ..trainer_spec(model, shape, averaged, SEED)
        }
    }
}

#[test]
fn cpu_and_gpu_training_are_bitwise_equal() {
    if rerun_with_gpu() {
        return;
    }
    for reproducibility in BOTH_MODES {
        for world in [1, 2] {
            let [on_cpu, on_gpu] = [DeviceType::Cpu, DeviceType::Gpu].map(|device_type| {
                let spec = spec_on(device_type);
                train(|shape| spec(shape, reproducibility), world, 7)
            });
            for ((state, reports), (on_gpu, gpu_reports)) in on_cpu.iter().zip(&on_gpu) {
                assert_eq!(reports, gpu_reports, "{reproducibility:?}, {world} members");
                for (expected, actual) in state.tensors.iter().zip(&on_gpu.tensors) {
                    assert!(
                        expected == actual,
                        "{reproducibility:?}, {world} members: {}",
                        expected.name
                    );
                }
            }
        }
    }
}

#[test]
fn non_finite_step_is_skipped_on_a_gpu() {
    if rerun_with_gpu() {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let (spec, splits) = data(folder.path());
    let owned = owned_shards(DATA_SHARDS, 1, Rank(0));
    for reproducibility in BOTH_MODES {
        let gpu_spec = spec_on(DeviceType::Gpu);
        let mut trainer = Trainer::new(gpu_spec(splits.train.shape(), reproducibility)).unwrap();
        let mut source = CorruptingSource {
            inner: batches_with_layout(Layout::Nchw, &spec, &splits, &owned, 1),
            countdown: DATA_SHARDS,
        };
        let skipped = [0, 1, 2].map(|step| {
            let report = trainer.step(tag(step), owned.len(), GLOBAL_BATCH, &mut source);
            report.unwrap().skipped
        });
        assert_eq!(skipped, [false, true, false]);
    }
}

#[test]
fn canary_and_state_backup_work_on_a_gpu() {
    if rerun_with_gpu() {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let (_, splits) = data(folder.path());
    let shape = splits.train.shape();
    let [mut on_cpu, mut on_gpu] = [DeviceType::Cpu, DeviceType::Gpu].map(|device_type| {
        Trainer::new(spec_on(device_type)(shape, Reproducibility::Bitwise)).unwrap()
    });
    assert_eq!(on_cpu.canary(9).unwrap(), on_gpu.canary(9).unwrap());
    let before = on_gpu.state_digest();
    assert_eq!(on_cpu.state_digest(), before);
    let backup = on_gpu.back_up_state();
    on_gpu.parameters.values.clear();
    assert_ne!(on_gpu.state_digest(), before);
    on_gpu.restore_backup(&backup).unwrap();
    assert_eq!(on_gpu.state_digest(), before);
}
