use convoy_checkpoint::StoredCheckpoint;
use convoy_checkpoint::{Digest, FORMAT_VERSION, Manifest};
use convoy_common::ids::{EpochIndex, Generation, Phase, Position};
use convoy_common::schedule::{Curve, Schedule};
use convoy_common::spec::{
    AugmentSpec, MemoryFormat, ModelName, ModelSpec, OptimizerName, OptimizerSpec, Precision,
    Reproducibility,
};
use convoy_data::ImageShape;
use convoy_graph_training::{LossFunction, Trainer, TrainerSpec};
use convoy_torch::DeviceType;
use tokio::sync::mpsc;

use super::*;

const ATTEMPT: Attempt = Attempt {
    term: 1,
    counter: 2,
};

fn trainer() -> Trainer {
    let optimizer = OptimizerSpec {
        momentum: 0.9,
        ..OptimizerSpec::new(OptimizerName::Sgd, 0.1)
    };
    Trainer::new(TrainerSpec {
        device_type: DeviceType::Cpu,
        augment: AugmentSpec::default(),
        model: ModelSpec::new(ModelName::SmallCnn, 4),
        shape: ImageShape {
            channels: 1,
            height: 12,
            width: 12,
        },
        seed: 3,
        precision: Precision::F32,
        reproducibility: Reproducibility::Bitwise,
        data_shards: 2,
        memory_format: MemoryFormat::ChannelsLast,
        loss: LossFunction::CrossEntropy {
            label_smoothing: 0.0,
        },
        class_names: Vec::new(),
        class_weights: Vec::new(),
        memory: convoy_graph_training::MemorySpec::default(),
        schedule: Schedule {
            peak: optimizer.learning_rate,
            warmup_steps: 0,
            curve: Curve::Constant,
        },
        optimizer,
    })
    .unwrap()
}

fn copy_of(trainer: &Trainer) -> impl FnOnce(Rank, u32, &mut SliceCopy) -> Result<(), EngineError> {
    |rank, world, copy| {
        trainer.copy_slice(rank, world, copy);
        Ok(())
    }
}

fn job() -> JobId {
    JobId::try_from("fashion-1".to_owned()).unwrap()
}

fn due(step: u64, is_final: bool, writers: u64) -> DueCheckpoint {
    DueCheckpoint {
        position: Position {
            generation: Generation(1),
            step: StepIndex(step),
            phase: Phase::Train,
        },
        epochs: EpochIndex(1),
        is_final,
        writers,
    }
}

fn expect_slice(event: Option<Event>) -> WrittenSlice {
    match event {
        Some(Event::SliceWritten(slice)) => slice,
        other => panic!("{other:?} instead of a slice"),
    }
}

fn filler() -> Event {
    Event::Failed(Diagnostic::bug("the queue is full"))
}

#[test]
fn slices_of_two_ranks_combine_to_the_full_state() {
    let root = tempfile::tempdir().unwrap();
    let trainer = trainer();
    let (queue, mut inbox) = mpsc::channel(2);
    let slices: Vec<WrittenSlice> = (0..2)
        .map(|rank| {
            let mut writer = CheckpointWriter::with_root(root.path().to_path_buf(), job());
            writer
                .set_group(
                    ATTEMPT,
                    (Rank(rank), 2),
                    StorageMode::SharedFolder,
                    |rank, world| trainer.slice_len(rank, world),
                )
                .unwrap();
            let event_queue = EventQueue::new(queue.clone());
            writer
                .save(
                    due(10, false, 0),
                    copy_of(&trainer),
                    event_queue,
                    &AbortHandle::new(),
                )
                .unwrap();
            writer.finish(&AbortHandle::new()).unwrap();
            expect_slice(inbox.blocking_recv())
        })
        .collect();
    let state = trainer.snapshot().unwrap();
    for slice in &slices {
        assert_eq!(slice.weights_sha256, state.weights_sha256());
    }
    let manifest = Manifest {
        format_version: FORMAT_VERSION,
        job: job(),
        step: StepIndex(10),
        epoch: EpochIndex(1),
        generation: Generation(1),
        attempt: ATTEMPT,
        slices: slices.iter().map(|written| written.slice.clone()).collect(),
        weights_sha256: Digest(state.weights_sha256()),
        is_final: false,
        holders: Vec::new(),
    };
    let stored = StoredCheckpoint::open(&slices[0].folder, &manifest).unwrap();
    let mut expected = state.tensors;
    expected.sort_by(|a, b| a.name.cmp(&b.name));
    let actual: Vec<_> = stored.tensors("").collect();
    assert_eq!(actual.len(), expected.len());
    for (actual, expected) in actual.iter().zip(&expected) {
        assert_eq!(
            (actual.name, actual.shape, actual.bytes),
            (
                expected.name.as_str(),
                expected.shape.as_slice(),
                expected.bytes.as_slice()
            )
        );
    }
}

#[test]
fn checkpoint_is_skipped_during_a_write_but_the_final_one_waits() {
    let root = tempfile::tempdir().unwrap();
    let trainer = trainer();
    let (queue, mut inbox) = mpsc::channel(1);
    let event_queue = EventQueue::new(queue);
    let mut writer = CheckpointWriter::with_root(root.path().to_path_buf(), job());
    writer
        .set_group(
            ATTEMPT,
            (Rank(0), 1),
            StorageMode::SharedFolder,
            |rank, world| trainer.slice_len(rank, world),
        )
        .unwrap();
    assert!(!writer.is_writing(), "it only makes room");
    // Fill the queue: a write stays in flight until its event has been sent.
    event_queue.send(filler());
    writer
        .save(
            due(10, false, 0),
            copy_of(&trainer),
            event_queue.clone(),
            &AbortHandle::new(),
        )
        .unwrap();
    assert!(writer.is_writing());
    writer
        .save(
            due(20, false, 1),
            copy_of(&trainer),
            event_queue.clone(),
            &AbortHandle::new(),
        )
        .unwrap();
    assert_eq!(writer.skipped, 1);

    let reader = std::thread::spawn(move || {
        let event = inbox.blocking_recv();
        assert!(matches!(event, Some(Event::Failed(_))), "{event:?}");
        [
            expect_slice(inbox.blocking_recv()).step,
            expect_slice(inbox.blocking_recv()).step,
        ]
    });
    writer
        .save(
            due(30, true, 1),
            copy_of(&trainer),
            event_queue,
            &AbortHandle::new(),
        )
        .unwrap();
    writer.finish(&AbortHandle::new()).unwrap();
    assert_eq!(reader.join().unwrap(), [StepIndex(10), StepIndex(30)]);
    assert!(!checkpoint_folder(root.path(), &job(), StepIndex(20)).exists());
}

/// Waits until write errors are reported or, without `expect_errors`, until they have cleared.
fn wait_for_write_errors(event_queue: &EventQueue, expect_errors: bool) -> Vec<String> {
    loop {
        let errors = event_queue.write_errors.messages();
        if errors.is_empty() != expect_errors {
            return errors;
        }
        std::thread::yield_now();
    }
}

#[test]
fn failed_write_is_reported_and_retried() {
    let root = tempfile::tempdir().unwrap();
    let folder = root.path().join("checkpoints");
    std::fs::write(&folder, "no folder").unwrap();
    let trainer = trainer();
    let (queue, mut inbox) = mpsc::channel(1);
    let event_queue = EventQueue::new(queue);
    let mut writer = CheckpointWriter::with_root(folder.clone(), job());
    let save = |writer: &mut CheckpointWriter, due: DueCheckpoint| {
        let (event_queue, abort) = (event_queue.clone(), AbortHandle::new());
        writer
            .save(due, copy_of(&trainer), event_queue, &abort)
            .unwrap();
    };
    save(&mut writer, due(10, false, 0));
    let errors = wait_for_write_errors(&event_queue, true);
    let prefix = "rank 0's part of the checkpoint of step 10 is not written yet: cannot ";
    assert!(errors[0].starts_with(prefix), "{errors:?}");
    assert!(writer.is_writing(), "others leave out theirs");
    std::fs::remove_file(&folder).unwrap();
    assert_eq!(expect_slice(inbox.blocking_recv()).step, StepIndex(10));
    wait_for_write_errors(&event_queue, false);
}

#[test]
fn final_checkpoint_supersedes_one_that_keeps_failing() {
    let root = tempfile::tempdir().unwrap();
    let folder = root.path().join("checkpoints");
    std::fs::write(&folder, "no folder").unwrap();
    let trainer = trainer();
    let (queue, mut inbox) = mpsc::channel(1);
    let event_queue = EventQueue::new(queue);
    let mut writer = CheckpointWriter::with_root(folder.clone(), job());
    for due in [due(10, false, 0), due(20, true, 1)] {
        let (event_queue, abort) = (event_queue.clone(), AbortHandle::new());
        writer
            .save(due, copy_of(&trainer), event_queue, &abort)
            .unwrap();
    }
    let errors = wait_for_write_errors(&event_queue, true);
    assert!(errors[0].contains("step 20 "), "{errors:?}");
    std::fs::remove_file(&folder).unwrap();
    writer.finish(&AbortHandle::new()).unwrap();
    assert_eq!(expect_slice(inbox.blocking_recv()).step, StepIndex(20));
}
