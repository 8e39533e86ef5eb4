//! Replicas on the stand-in's GPU, beside those on the CPU.

use convoy_gpu_stand_in::rerun_with_gpu;

use super::*;

fn on(processor: DeviceType) -> impl Fn(ImageShape, Reproducibility) -> TrainerSpec {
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
            processor,
            reproducibility,
            // In the other format CPUs use Convoy's own kernels, whose bits are not libtorch's.
            memory_format: MemoryFormat::Contiguous,
            ..trainer_spec(model, shape, averaged, SEED)
        }
    }
}

#[test]
fn training_is_the_same_to_the_last_bit_however_the_processor_is_asked() {
    if rerun_with_gpu() {
        return;
    }
    for reproducibility in BOTH {
        for world in [1, 2] {
            let [here, on_gpu] = [DeviceType::Cpu, DeviceType::Gpu].map(|processor| {
                let spec = on(processor);
                train(|shape| spec(shape, reproducibility), world, 7)
            });
            for ((state, reports), (on_gpu, told)) in here.iter().zip(&on_gpu) {
                assert_eq!(reports, told, "{reproducibility:?}, {world} members");
                for (one, other) in state.tensors.iter().zip(&on_gpu.tensors) {
                    assert!(
                        one == other,
                        "{reproducibility:?}, {world} members: {}",
                        one.name
                    );
                }
            }
        }
    }
}

#[test]
fn step_that_is_not_finite_is_noticed_where_nobody_waits_for_the_processor() {
    if rerun_with_gpu() {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let (spec, splits) = data(folder.path());
    let owned = owned_shards(DATA_SHARDS, 1, Rank(0));
    for reproducibility in BOTH {
        let spec_of = on(DeviceType::Gpu);
        let mut trainer = Trainer::new(spec_of(splits.train.shape(), reproducibility)).unwrap();
        let mut source = Spoiled {
            inner: batches_in(Layout::Nchw, &spec, &splits, &owned, 1),
            batch: DATA_SHARDS,
        };
        let skipped = [0, 1, 2].map(|step| {
            let report = trainer.step(tag(step), owned.len(), GLOBAL_BATCH, &mut source);
            report.unwrap().skipped
        });
        assert_eq!(skipped, [false, true, false]);
    }
}

#[test]
fn canary_and_handover_work_on_copies_where_the_host_has_no_part_in_memory() {
    if rerun_with_gpu() {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let (_, splits) = data(folder.path());
    let shape = splits.train.shape();
    let [mut here, mut on_gpu] = [DeviceType::Cpu, DeviceType::Gpu]
        .map(|processor| Trainer::new(on(processor)(shape, Reproducibility::Bitwise)).unwrap());
    assert_eq!(here.canary(9).unwrap(), on_gpu.canary(9).unwrap());
    let before = on_gpu.state_digest();
    assert_eq!(here.state_digest(), before);
    let backup = on_gpu.back_up_state();
    on_gpu.parameters.values.clear();
    assert_ne!(on_gpu.state_digest(), before);
    on_gpu.put_state_back(&backup).unwrap();
    assert_eq!(on_gpu.state_digest(), before);
}
