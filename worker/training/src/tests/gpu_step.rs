//! What the step does on a GPU alone, on the stand-in.

use std::collections::VecDeque;

use convoy_common::spec::Freeze;
use convoy_gpu_stand_in::{counts_of, rerun_with_gpu};
use convoy_network::example;
use serde_json::{Value, json};

use super::*;
use crate::fields::Fields;

/// Its last layer's bias has an odd length.
const CLASSES: u32 = 5;

/// The example network after `change` to its description, for the images of [`data`].
fn network(folder: &std::path::Path, change: impl Fn(&mut Value)) -> ModelSpec {
    let mut description = example::description([1, 12, 12], CLASSES);
    change(&mut description);
    let path = folder.join("net.graph");
    example::write_with_description(&path, &description.to_string(), 1, CLASSES).unwrap();
    ModelSpec::from_file(path, CLASSES)
}

fn on_gpu(model: &ModelSpec, shape: ImageShape) -> TrainerSpec {
    TrainerSpec {
        processor: DeviceType::Gpu,
        ..trainer_spec(model.clone(), shape, sgd(LEARNING_RATE), SEED)
    }
}

#[test]
fn buffers_after_an_odd_one_are_aligned_and_train_as_they_do_before_it() {
    if rerun_with_gpu() {
        return;
    }
    let [odd_first, odd_last] = [true, false].map(|is_first| {
        let folder = tempfile::tempdir().unwrap();
        let model = network(folder.path(), |network| {
            let state = network["state"].as_array_mut().unwrap();
            state.retain(|tensor| tensor["name"] != "fc.bias");
            let index = if is_first { 0 } else { state.len() };
            state.insert(index, json!({"name": "fc.bias", "role": "buffer"}));
        });
        let (_, splits) = data(folder.path());
        let trainer = Trainer::new(on_gpu(&model, splits.train.shape())).unwrap();
        for buffer in &trainer.model.registry.buffers {
            assert_eq!(buffer.tensor.data_ptr().addr() % 16, 0, "{}", buffer.name);
        }
        let (mut state, _) = train(|shape| on_gpu(&model, shape), 1, 3).remove(0);
        state
            .tensors
            .sort_by(|one, other| one.name.cmp(&other.name));
        state
    });
    assert_eq!(odd_first, odd_last);
}

#[test]
fn features_are_not_cached_if_they_depend_on_the_batch() {
    if rerun_with_gpu() {
        return;
    }
    for depends in [false, true] {
        let folder = tempfile::tempdir().unwrap();
        let model = network(folder.path(), |network| {
            if depends {
                // In the place of the ReLU.
                network["evaluation"]["calls"][2] =
                    json!(["aten::softmax.int", {"at": 11}, 0, null]);
            }
        });
        let model = ModelSpec {
            freeze: Freeze::Backbone,
            ..model
        };
        let (spec, splits) = data(folder.path());
        let mut trainer = Trainer::new(on_gpu(&model, splits.train.shape())).unwrap();
        trainer.cache_features(16).unwrap();
        let batch = batches(&spec, &splits, &[ShardIndex(0)], 1)
            .next_batch()
            .unwrap();
        let first = trainer.shard_digest(tag(0), &batch, GLOBAL_BATCH).unwrap();
        let again = counts_of(|| {
            assert_eq!(
                trainer.shard_digest(tag(0), &batch, GLOBAL_BATCH).unwrap(),
                first
            );
        });
        assert_eq!(again.by_operator.contains_key("convolution"), depends);
    }
}

/// Batches that another thread has pinned.
struct Ready(VecDeque<convoy_data::Batch>);

impl BatchSource for Ready {
    fn next_batch(&mut self) -> Result<convoy_data::Batch, crate::TrainingError> {
        Ok(self.0.pop_front().unwrap())
    }

    fn peek(&self, visit: &mut dyn FnMut(&convoy_data::Batch)) {
        self.0.front().into_iter().for_each(visit);
    }

    fn recycle(&mut self, _batch: convoy_data::Batch) {}
}

#[test]
fn batch_is_uploaded_during_the_step_before_its_own() {
    if rerun_with_gpu() {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let (spec, splits) = data(folder.path());
    let shape = splits.train.shape();
    let batch = batches(&spec, &splits, &[ShardIndex(0)], 1)
        .next_batch()
        .unwrap();
    let pin = move |_| convoy_data::Batch {
        pinned: Some(crate::pin_batch(&batch, shape)),
        ..batch.clone()
    };
    let mut source = Ready(
        std::thread::spawn(|| (0..2).map(pin).collect())
            .join()
            .unwrap(),
    );
    let mut spec = on_gpu(&small_cnn(), shape);
    // In this mode no step is computed twice.
    spec.reproducibility = Reproducibility::Fast;
    let mut trainer = Trainer::new(spec).unwrap();
    let uploads = [0, 1].map(|step| {
        let counts = counts_of(|| {
            trainer
                .step(tag(step), 1, GLOBAL_BATCH, &mut source)
                .unwrap();
        });
        counts.background_uploads
    });
    // Images and labels of both batches.
    assert_eq!(uploads, [4, 0]);
}

#[test]
fn fields_of_tasks_are_uploaded_without_waiting() {
    if rerun_with_gpu() {
        return;
    }
    let task = convoy_common::task::Task::classifier([1, 8, 8], 4);
    let values = crate::fields::fixed(&task, 3);
    let counts = counts_of(|| {
        let fields = Fields::of(&task, &values, DeviceType::Gpu.device()).unwrap();
        assert!(fields.targets[0].device().is_cuda());
    });
    assert_eq!(counts.synchronisations, 0);
}

#[test]
fn what_a_broken_group_leaves_between_gradients_does_not_reach_the_next_step() {
    if rerun_with_gpu() {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let (spec, splits) = data(folder.path());
    let owned = owned_shards(DATA_SHARDS, 1, Rank(0));
    let [disturbed, undisturbed] = [true, false].map(|breaks| {
        let mut trainer_spec = on_gpu(&small_cnn(), splits.train.shape());
        trainer_spec.reproducibility = Reproducibility::Fast;
        trainer_spec.optimizer.clip_norm = Some(0.1);
        let mut trainer = Trainer::new(trainer_spec).unwrap();
        let step = |trainer: &mut Trainer| {
            let mut source = batches(&spec, &splits, &owned, 1);
            trainer.step(tag(0), owned.len(), GLOBAL_BATCH, &mut source)
        };
        if breaks {
            let gradients = &mut trainer.parameters.gradients;
            gradients.with_f32(|values| values.fill(f32::NAN));
            trainer.connect(Arc::new(Broken));
            step(&mut trainer).unwrap_err();
            trainer.disconnect();
        }
        step(&mut trainer).unwrap();
        trainer.state_digest()
    });
    assert_eq!(disturbed, undisturbed);
}

struct Broken;

impl crate::Reducer for Broken {
    fn submit(&self, _region: usize, _tag: ReduceTag) -> Result<(), crate::ReduceError> {
        Ok(())
    }

    fn wait(&self, _region: usize) -> Result<(), crate::ReduceError> {
        Err(crate::ReduceError("rank 1 is gone".to_owned()))
    }
}
