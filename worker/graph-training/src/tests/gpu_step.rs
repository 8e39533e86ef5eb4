//! Tests of the GPU-specific parts of the training step, on the GPU stand-in (a fake GPU that
//! computes on the CPU).

use std::collections::VecDeque;

use convoy_common::spec::Freeze;
use convoy_gpu_stand_in::{count_gpu_work, rerun_with_gpu};
use convoy_network::example;
use serde_json::{Value, json};

use super::*;
use crate::fields::Fields;

/// Gives the last layer's bias an odd length.
const CLASSES: u32 = 5;

/// The example network after `change` to its description, for the images of [`data`].
fn network(folder: &std::path::Path, change: impl Fn(&mut Value)) -> ModelSpec {
    let mut description = example::description([1, 12, 12], CLASSES);
    change(&mut description);
    let path = folder.join("net.graph");
    example::write_with_description(&path, &description.to_string(), 1, CLASSES).unwrap();
    ModelSpec::from_file(path, CLASSES)
}

fn gpu_spec(model: &ModelSpec, shape: ImageShape) -> TrainerSpec {
    TrainerSpec {
        device_type: DeviceType::Gpu,
        ..trainer_spec(model.clone(), shape, sgd(LEARNING_RATE), SEED)
    }
}

#[test]
fn odd_length_buffer_affects_neither_alignment_nor_results() {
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
        let trainer = Trainer::new(gpu_spec(&model, splits.train.shape())).unwrap();
        for buffer in &trainer.model.registry.buffers {
            assert_eq!(buffer.tensor.data_ptr().addr() % 16, 0, "{}", buffer.name);
        }
        let (mut state, _) = train(|shape| gpu_spec(&model, shape), 1, 3).remove(0);
        state.tensors.sort_by(|a, b| a.name.cmp(&b.name));
        state
    });
    assert_eq!(odd_first, odd_last);
}

#[test]
fn features_are_not_cached_if_they_depend_on_the_batch() {
    if rerun_with_gpu() {
        return;
    }
    for depends_on_batch in [false, true] {
        let folder = tempfile::tempdir().unwrap();
        let model = network(folder.path(), |network| {
            if depends_on_batch {
                // Replace the ReLU with a softmax across the batch.
                network["evaluation"]["calls"][2] =
                    json!(["aten::softmax.int", {"at": 11}, 0, null]);
            }
        });
        let model = ModelSpec {
            freeze: Freeze::Backbone,
            ..model
        };
        let (spec, splits) = data(folder.path());
        let mut trainer = Trainer::new(gpu_spec(&model, splits.train.shape())).unwrap();
        trainer.cache_features(16).unwrap();
        let batch = batches(&spec, &splits, &[ShardIndex(0)], 1)
            .next_batch()
            .unwrap();
        let first = trainer.shard_digest(tag(0), &batch, GLOBAL_BATCH).unwrap();
        let second_run = count_gpu_work(|| {
            assert_eq!(
                trainer.shard_digest(tag(0), &batch, GLOBAL_BATCH).unwrap(),
                first
            );
        });
        assert_eq!(
            second_run.by_operator.contains_key("convolution"),
            depends_on_batch
        );
    }
}

/// Batches that another thread has pinned.
struct PinnedBatches(VecDeque<convoy_data::Batch>);

impl BatchSource for PinnedBatches {
    fn next_batch(&mut self) -> Result<convoy_data::Batch, crate::TrainingError> {
        Ok(self.0.pop_front().unwrap())
    }

    fn peek(&self, visit: &mut dyn FnMut(&convoy_data::Batch)) {
        self.0.front().into_iter().for_each(visit);
    }

    fn recycle(&mut self, _batch: convoy_data::Batch) {}
}

#[test]
fn batch_is_prefetched_during_the_previous_step() {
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
    let mut source = PinnedBatches(
        std::thread::spawn(|| (0..2).map(pin).collect())
            .join()
            .unwrap(),
    );
    let mut spec = gpu_spec(&small_cnn(), shape);
    // In this mode no step is computed twice.
    spec.reproducibility = Reproducibility::Fast;
    let mut trainer = Trainer::new(spec).unwrap();
    let uploads = [0, 1].map(|step| {
        let counts = count_gpu_work(|| {
            trainer
                .step(tag(step), 1, GLOBAL_BATCH, &mut source)
                .unwrap();
        });
        counts.background_uploads
    });
    // The first step uploads the images and labels of both batches.
    assert_eq!(uploads, [4, 0]);
}

#[test]
fn task_fields_are_uploaded_without_synchronizing() {
    if rerun_with_gpu() {
        return;
    }
    let task = convoy_common::task::Task::classifier([1, 8, 8], 4);
    let values = crate::fields::dummy_values(&task, 3);
    let counts = count_gpu_work(|| {
        let fields = Fields::from_values(&task, &values, DeviceType::Gpu.device()).unwrap();
        assert!(fields.targets[0].device().is_cuda());
    });
    assert_eq!(counts.synchronisations, 0);
}

#[test]
fn garbage_in_gradient_padding_is_cleared_after_a_failed_step() {
    if rerun_with_gpu() {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let (spec, splits) = data(folder.path());
    let owned = owned_shards(DATA_SHARDS, 1, Rank(0));
    let [after_failure, reference] = [true, false].map(|breaks| {
        let mut trainer_spec = gpu_spec(&small_cnn(), splits.train.shape());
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
            trainer.connect(Arc::new(FailingReducer));
            step(&mut trainer).unwrap_err();
            trainer.disconnect();
        }
        step(&mut trainer).unwrap();
        trainer.state_digest()
    });
    assert_eq!(after_failure, reference);
}

struct FailingReducer;

impl convoy_step::reduce::Reducer for FailingReducer {
    fn submit(
        &self,
        _region: usize,
        _tag: ReduceTag,
    ) -> Result<(), convoy_step::reduce::ReduceError> {
        Ok(())
    }

    fn wait(&self, _region: usize) -> Result<(), convoy_step::reduce::ReduceError> {
        Err(convoy_step::reduce::ReduceError(
            "rank 1 is gone".to_owned(),
        ))
    }
}
