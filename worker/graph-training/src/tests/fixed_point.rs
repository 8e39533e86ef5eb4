//! Tests of fixed-point gradients: when a step is recomputed with new scales, and how that affects
//! the result.

use super::*;

fn spec(shape: ImageShape) -> TrainerSpec {
    let model = ModelSpec {
        dropout: 0.2,
        ..small_cnn()
    };
    trainer_spec(model, shape, sgd(LEARNING_RATE), SEED)
}

/// Runs `steps` steps on a single member, starting at the job's first batch.
fn run_steps(trainer: &mut Trainer, steps: u64, data: &(DataSpec, Splits)) -> Vec<StepReport> {
    let owned = owned_shards(DATA_SHARDS, 1, Rank(0));
    let mut source = batches(&data.0, &data.1, &owned, 1);
    let step = |step| {
        let report = trainer.step(tag(step), owned.len(), GLOBAL_BATCH, &mut source);
        report.unwrap()
    };
    (0..steps).map(step).collect()
}

/// Multiplies the trainer's stored gradient magnitudes by `factor`.
fn scale_magnitudes(trainer: &mut Trainer, factor: f32) {
    let mut state = trainer.snapshot().unwrap();
    let magnitudes = state
        .tensors
        .iter_mut()
        .find(|t| t.name == "state.magnitudes");
    for bytes in magnitudes.unwrap().bytes.as_chunks_mut().0 {
        let magnitude = f32::from_le_bytes(*bytes);
        bytes.copy_from_slice(&(magnitude * factor).to_le_bytes());
    }
    trainer.restore(&state).unwrap();
}

#[test]
fn first_step_is_computed_twice_and_the_others_once() {
    let folder = tempfile::tempdir().unwrap();
    let data = data(folder.path());
    let mut trainer = Trainer::new(spec(data.1.train.shape())).unwrap();
    let runs: Vec<u32> = run_steps(&mut trainer, 5, &data)
        .iter()
        .map(|r| r.runs)
        .collect();
    assert_eq!(runs, [2, 1, 1, 1, 1]);
}

#[test]
fn step_recomputed_after_overflow_matches_one_with_correct_scales() {
    let folder = tempfile::tempdir().unwrap();
    let data = data(folder.path());
    let mut reference = Trainer::new(spec(data.1.train.shape())).unwrap();
    let first = run_steps(&mut reference, 1, &data).remove(0);
    let start = Trainer::new(spec(data.1.train.shape())).unwrap().snapshot();

    // Combine the initial state with the magnitudes from after the first step, then make those 100
    // times too small.
    let mut miscalibrated = Trainer::new(spec(data.1.train.shape())).unwrap();
    let expected = reference.snapshot().unwrap();
    let mut state = start.unwrap();
    for tensor in &mut state.tensors {
        if tensor.name == "state.magnitudes" {
            let expected = expected
                .tensors
                .iter()
                .find(|t| t.name == tensor.name)
                .unwrap();
            tensor.bytes.clone_from(&expected.bytes);
        }
    }
    miscalibrated.restore(&state).unwrap();
    scale_magnitudes(&mut miscalibrated, 0.01);
    let retried = run_steps(&mut miscalibrated, 1, &data).remove(0);
    assert_eq!((first, first.runs), (retried, 2));
    assert_eq!(miscalibrated.snapshot().unwrap(), expected);

    // With correct magnitudes one run is enough, and the result is the same.
    miscalibrated.restore(&state).unwrap();
    let once = run_steps(&mut miscalibrated, 1, &data).remove(0);
    assert_eq!(once, StepReport { runs: 1, ..first });
    assert_eq!(miscalibrated.snapshot().unwrap(), expected);
}

#[test]
fn coarser_scales_change_gradients_only_by_rounding() {
    let folder = tempfile::tempdir().unwrap();
    let data = data(folder.path());
    let trained = |factor| {
        let mut trainer = Trainer::new(spec(data.1.train.shape())).unwrap();
        run_steps(&mut trainer, 1, &data);
        scale_magnitudes(&mut trainer, factor);
        run_steps(&mut trainer, 1, &data);
        let mut state = trainer.snapshot().unwrap();
        // The magnitudes still reflect `factor`, so exclude them.
        state.tensors.retain(|t| t.name != "state.magnitudes");
        state
    };
    let (exact, coarse) = (trained(1.0), trained(64.0));
    let difference = largest_difference(&exact, &coarse);
    assert!(difference > 0.0 && difference < 1e-5, "{difference}");
}

#[test]
fn fast_state_cannot_be_restored_into_a_bitwise_job() {
    let folder = tempfile::tempdir().unwrap();
    let data = data(folder.path());
    let [fast, bitwise] = BOTH_MODES.map(|reproducibility| {
        let spec = TrainerSpec {
            reproducibility,
            ..spec(data.1.train.shape())
        };
        Trainer::new(spec).unwrap()
    });
    let mut bitwise = bitwise;
    let error = bitwise.restore(&fast.snapshot().unwrap()).unwrap_err();
    assert!(
        error.to_string().contains("lacks state.magnitudes"),
        "{error}"
    );
}
