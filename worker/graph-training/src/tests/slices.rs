//! Tests of the checkpoint slices that each rank copies from its trainer.

use std::collections::BTreeMap;

use convoy_step::slice_copy::SliceCopy;

use super::*;
use crate::HostTensor;

/// Every tensor that the ranks of a group copied into their slices, by name.
fn slices(trainer: &Trainer, world: u32, copy: &mut SliceCopy) -> BTreeMap<String, HostTensor> {
    let mut tensors = BTreeMap::new();
    for rank in (0..world).map(Rank) {
        trainer.copy_slice(rank, world, copy);
        let content = copy.content();
        assert_eq!(
            content.weights_sha256,
            trainer.snapshot().unwrap().weights_sha256(),
            "rank {rank} of {world}"
        );
        for tensor in content.tensors {
            let name = tensor.name.to_owned();
            let copied = HostTensor {
                name: name.clone(),
                dtype: tensor.dtype,
                shape: tensor.shape.to_vec(),
                bytes: tensor.bytes.to_vec(),
            };
            assert!(tensors.insert(name, copied).is_none(), "in two slices");
        }
    }
    tensors
}

#[test]
fn slices_of_any_group_add_up_to_the_snapshot_in_both_formats() {
    let folder = tempfile::tempdir().unwrap();
    let (_, splits) = data(folder.path());
    let optimizer = OptimizerSpec {
        ema_decay: Some(0.9),
        ..sgd(LEARNING_RATE)
    };
    for memory_format in [MemoryFormat::ChannelsLast, MemoryFormat::Contiguous] {
        let mut spec = trainer_spec(small_cnn(), splits.train.shape(), optimizer.clone(), SEED);
        spec.memory_format = memory_format;
        let trainer = Trainer::new(spec).unwrap();
        let all = trainer.snapshot().unwrap().tensors.into_iter();
        let expected: BTreeMap<_, _> = all.map(|tensor| (tensor.name.clone(), tensor)).collect();
        let mut copy = SliceCopy::default();
        // Go from large to small slices and back, to check that no stale data leaks into a later
        // copy.
        for world in [1, 4, 2, 1] {
            assert_eq!(
                slices(&trainer, world, &mut copy),
                expected,
                "{memory_format:?}, {world} ranks"
            );
        }
    }
}

#[test]
fn copy_is_unaffected_by_later_steps() {
    let folder = tempfile::tempdir().unwrap();
    let (spec, splits) = data(folder.path());
    let owned = owned_shards(DATA_SHARDS, 1, Rank(0));
    let mut trainer = trainer(&splits);
    let before = trainer.snapshot().unwrap().weights_sha256();
    let mut copy = SliceCopy::default();
    trainer.copy_slice(Rank(0), 1, &mut copy);
    let mut source = batches(&spec, &splits, &owned, 1);
    let report = trainer.step(tag(0), owned.len(), GLOBAL_BATCH, &mut source);
    let report = report.unwrap();
    assert_eq!((report.skipped, report.writers), (false, 0));
    assert_eq!(copy.content().weights_sha256, before);
    assert_ne!(trainer.snapshot().unwrap().weights_sha256(), before);
}

#[test]
fn step_reports_checkpoint_writers_and_next_generation() {
    let folder = tempfile::tempdir().unwrap();
    let (spec, splits) = data(folder.path());
    let owned = owned_shards(DATA_SHARDS, 1, Rank(0));
    let mut trainer = trainer(&splits);
    let mut source = batches(&spec, &splits, &owned, 1);
    for (step, is_writing) in [(0, true), (1, false)] {
        trainer.set_checkpoint_status(convoy_step::counts::CheckpointStatus {
            is_writing,
            is_recent: !is_writing,
        });
        trainer.set_next_generation(Generation(7 * step));
        let report = trainer.step(tag(step), owned.len(), GLOBAL_BATCH, &mut source);
        let report = report.unwrap();
        assert_eq!(report.writers, u64::from(is_writing));
        assert_eq!(report.recent_checkpoints, u64::from(!is_writing));
        assert_eq!(report.next_generation_sum, 7 * step);
    }
}

#[test]
fn slice_len_matches_the_copied_floats() {
    let folder = tempfile::tempdir().unwrap();
    let (_, splits) = data(folder.path());
    let trainer = trainer(&splits);
    let whole = trainer.slice_len(Rank(0), 1);
    let bytes: usize = trainer
        .snapshot()
        .unwrap()
        .tensors
        .iter()
        .filter(|tensor| tensor.dtype == convoy_checkpoint::Dtype::F32)
        .map(|tensor| tensor.bytes.len())
        .sum();
    assert_eq!(whole * size_of::<f32>(), bytes);
    assert!(trainer.slice_len(Rank(1), 3) < whole);
}
