use convoy_checkpoint::StoredCheckpoint;
use convoy_checkpoint::{Digest, FORMAT_VERSION, Manifest};
use convoy_common::ids::{EpochIndex, Generation, Phase, Position};
use convoy_common::schedule::{Curve, Schedule};
use convoy_common::spec::{
    AugmentSpec, MemoryFormat, ModelName, ModelSpec, OptimizerName, OptimizerSpec, Precision,
    Reproducibility,
};
use convoy_data::ImageShape;
use convoy_torch::DeviceType;
use convoy_training::{LossFunction, TrainerSpec};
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
        memory: convoy_training::MemorySpec::default(),
        schedule: Schedule {
            peak: optimizer.learning_rate,
            warmup_steps: 0,
            curve: Curve::Constant,
        },
        optimizer,
    })
    .unwrap()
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

fn slice(event: Option<Event>) -> WrittenSlice {
    match event {
        Some(Event::SliceWritten(slice)) => slice,
        other => panic!("{other:?} instead of a slice"),
    }
}

fn filler() -> Event {
    Event::Failed {
        reason: "the queue is full".to_owned(),
    }
}

#[test]
fn slices_of_two_ranks_are_the_state_when_the_checkpoint_was_due() {
    let root = tempfile::tempdir().unwrap();
    let trainer = trainer();
    let (queue, mut inbox) = mpsc::channel(2);
    let slices: Vec<WrittenSlice> = (0..2)
        .map(|rank| {
            let mut saving = Saving::below(root.path().to_path_buf(), job());
            saving
                .enter(
                    ATTEMPT,
                    (Rank(rank), 2),
                    StorageMode::SharedFolder,
                    &trainer,
                )
                .unwrap();
            let events = Events::into(queue.clone());
            saving
                .save(due(10, false, 0), &trainer, events, &AbortHandle::new())
                .unwrap();
            saving.finish(&AbortHandle::new()).unwrap();
            slice(inbox.blocking_recv())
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
    expected.sort_by(|one, other| one.name.cmp(&other.name));
    let found: Vec<_> = stored.tensors("").collect();
    assert_eq!(found.len(), expected.len());
    for (found, expected) in found.iter().zip(&expected) {
        assert_eq!(
            (found.name, found.shape, found.bytes),
            (
                expected.name.as_str(),
                expected.shape.as_slice(),
                expected.bytes.as_slice()
            )
        );
    }
}

#[test]
fn checkpoint_is_left_out_while_one_is_written_and_the_final_one_waits() {
    let root = tempfile::tempdir().unwrap();
    let trainer = trainer();
    let (queue, mut inbox) = mpsc::channel(1);
    let events = Events::into(queue);
    let mut saving = Saving::below(root.path().to_path_buf(), job());
    saving
        .enter(ATTEMPT, (Rank(0), 1), StorageMode::SharedFolder, &trainer)
        .unwrap();
    assert!(!saving.is_writing(), "it only makes room");
    // A slice is on its way until it was told, and the queue has no room.
    events.tell(filler());
    saving
        .save(
            due(10, false, 0),
            &trainer,
            events.clone(),
            &AbortHandle::new(),
        )
        .unwrap();
    assert!(saving.is_writing());
    saving
        .save(
            due(20, false, 1),
            &trainer,
            events.clone(),
            &AbortHandle::new(),
        )
        .unwrap();
    assert_eq!(saving.skipped, 1);

    let reader = std::thread::spawn(move || {
        let heard = inbox.blocking_recv();
        assert!(matches!(heard, Some(Event::Failed { .. })), "{heard:?}");
        [
            slice(inbox.blocking_recv()).step,
            slice(inbox.blocking_recv()).step,
        ]
    });
    saving
        .save(due(30, true, 1), &trainer, events, &AbortHandle::new())
        .unwrap();
    saving.finish(&AbortHandle::new()).unwrap();
    assert_eq!(reader.join().unwrap(), [StepIndex(10), StepIndex(30)]);
    assert!(!checkpoint_folder(root.path(), &job(), StepIndex(20)).exists());
}

/// Waits until something, or nothing any more, is told to be unwritten.
fn until_told(events: &Events, is_told: bool) -> Vec<String> {
    loop {
        let told = events.unwritten.sentences();
        if told.is_empty() != is_told {
            return told;
        }
        std::thread::yield_now();
    }
}

#[test]
fn slice_that_the_disk_refuses_is_told_and_written_once_it_can_be() {
    let root = tempfile::tempdir().unwrap();
    let folder = root.path().join("checkpoints");
    std::fs::write(&folder, "no folder").unwrap();
    let trainer = trainer();
    let (queue, mut inbox) = mpsc::channel(1);
    let events = Events::into(queue);
    let mut saving = Saving::below(folder.clone(), job());
    let save = |saving: &mut Saving, due: DueCheckpoint| {
        let (events, abort) = (events.clone(), AbortHandle::new());
        saving.save(due, &trainer, events, &abort).unwrap();
    };
    save(&mut saving, due(10, false, 0));
    let told = until_told(&events, true);
    let begin = "rank 0's part of the checkpoint of step 10 is not written yet: cannot ";
    assert!(told[0].starts_with(begin), "{told:?}");
    assert!(saving.is_writing(), "others leave out theirs");
    std::fs::remove_file(&folder).unwrap();
    assert_eq!(slice(inbox.blocking_recv()).step, StepIndex(10));
    until_told(&events, false);
}

#[test]
fn final_checkpoint_takes_the_place_of_one_that_the_disk_refuses() {
    let root = tempfile::tempdir().unwrap();
    let folder = root.path().join("checkpoints");
    std::fs::write(&folder, "no folder").unwrap();
    let trainer = trainer();
    let (queue, mut inbox) = mpsc::channel(1);
    let events = Events::into(queue);
    let mut saving = Saving::below(folder.clone(), job());
    for due in [due(10, false, 0), due(20, true, 1)] {
        let (events, abort) = (events.clone(), AbortHandle::new());
        saving.save(due, &trainer, events, &abort).unwrap();
    }
    let told = until_told(&events, true);
    assert!(told[0].contains("step 20 "), "{told:?}");
    std::fs::remove_file(&folder).unwrap();
    saving.finish(&AbortHandle::new()).unwrap();
    assert_eq!(slice(inbox.blocking_recv()).step, StepIndex(20));
}
