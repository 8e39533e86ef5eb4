//! A member without data shards changes no result, and can take over shards at any step.

use convoy_common::spec::Freeze;
use convoy_gpu_stand_in::rerun_with_gpu;

use super::*;

/// The rank that owns all shards in each step. The other one is a spare.
const OWNERS: [u32; 4] = [1, 1, 0, 1];

type Results = (Snapshot, Vec<StepReport>, EvaluationCounts);

fn run_member(spec: TrainerSpec, group: &Arc<ThreadGroup>, rank: u32, world: u32) -> Results {
    let folder = tempfile::tempdir().unwrap();
    let (data_spec, splits) = data(folder.path());
    let is_frozen = spec.model.freeze == Freeze::Backbone;
    let mut trainer = Trainer::new(spec).unwrap();
    if is_frozen {
        trainer.unfreeze_at(StepIndex(3));
    }
    // As in a worker, this leaves its gradients in the sums.
    trainer.canary(4).unwrap();
    let reducer = ThreadReducer::new(group, world, trainer.reductions());
    trainer.connect(Arc::new(reducer));
    let mut source = batches(&data_spec, &splits, &[ShardIndex(0)], 1);
    let shards = |owner| usize::from(world == 1 || rank == owner);
    let samples = GLOBAL_BATCH / u64::from(DATA_SHARDS);
    let reports = Vec::from_iter((0..).zip(OWNERS).map(|(step, owner)| {
        if shards(owner) == 0 {
            source.next_batch().unwrap();
        }
        trainer
            .step(tag(step), shards(owner), samples, &mut source)
            .unwrap()
    }));
    let counts = trainer.evaluate(tag(4), shards(1), &mut source).unwrap();
    (trainer.snapshot().unwrap(), reports, counts)
}

fn assert_spare_changes_nothing(device_type: DeviceType, change: fn(&mut TrainerSpec)) {
    for reproducibility in BOTH_MODES {
        let spec = || {
            let shape = ImageShape {
                channels: 1,
                height: 12,
                width: 12,
            };
            let mut spec = trainer_spec(small_cnn(), shape, sgd(LEARNING_RATE), SEED);
            (spec.device_type, spec.reproducibility) = (device_type, reproducibility);
            (spec.optimizer.ema_decay, spec.optimizer.clip_norm) = (Some(0.9), Some(1.0));
            change(&mut spec);
            spec
        };
        let expected = run_member(spec(), &Arc::default(), 0, 1);
        let group = Arc::new(ThreadGroup::default());
        let members = [0, 1].map(|rank| {
            let (spec, group) = (spec(), Arc::clone(&group));
            std::thread::spawn(move || run_member(spec, &group, rank, 2))
        });
        for member in members {
            let (state, reports, counts) = member.join().unwrap();
            assert_eq!((&reports, &counts), (&expected.1, &expected.2));
            assert!(state == expected.0, "{reproducibility:?}");
        }
    }
}

fn assert_spare_changes_no_kind_of_step(device_type: DeviceType) {
    assert_spare_changes_nothing(device_type, |_| ());
    assert_spare_changes_nothing(device_type, |spec| spec.precision = Precision::F16);
    assert_spare_changes_nothing(device_type, |spec| spec.model.freeze = Freeze::Backbone);
}

#[test]
fn spare_holds_the_state_of_the_owner_on_cpus() {
    assert_spare_changes_no_kind_of_step(DeviceType::Cpu);
}

#[test]
fn spare_holds_the_state_of_the_owner_on_gpus() {
    if rerun_with_gpu() {
        return;
    }
    assert_spare_changes_no_kind_of_step(DeviceType::Gpu);
    assert_spare_changes_nothing(DeviceType::Gpu, |spec| spec.memory.stages = 2);
}
