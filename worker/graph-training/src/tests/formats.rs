//! Tests of precisions, memory formats and the layout of gradient buckets.

use super::*;

const STEPS: u64 = 12;

/// Trains a single member, with an evaluation halfway. Returns the initial state, the final state
/// and the losses.
fn train_with(memory_format: MemoryFormat, precision: Precision) -> (Snapshot, Snapshot, Vec<f64>) {
    let folder = tempfile::tempdir().unwrap();
    let (spec, splits) = data(folder.path());
    let mut trainer = Trainer::new(TrainerSpec {
        memory_format,
        precision,
        ..trainer_spec(small_cnn(), splits.train.shape(), sgd(LEARNING_RATE), SEED)
    })
    .unwrap();
    let owned = owned_shards(DATA_SHARDS, 1, Rank(0));
    let layout = crate::layout(memory_format);
    let mut source = batches_with_layout(layout, &spec, &splits, &owned, 3);
    let before = trainer.snapshot().unwrap();
    let mut losses = Vec::new();
    for step in 0..STEPS {
        let report = trainer.step(tag(step), owned.len(), GLOBAL_BATCH, &mut source);
        losses.push(report.unwrap().loss);
        if step == STEPS / 2 {
            evaluate(&mut trainer, &spec, &splits, layout);
        }
    }
    (before, trainer.snapshot().unwrap(), losses)
}

fn evaluate(trainer: &mut Trainer, spec: &DataSpec, splits: &Splits, layout: Layout) {
    let transform = Transform::evaluation(splits.test.shape(), &spec.mean, &spec.std)
        .unwrap()
        .with_layout(layout);
    let owned = owned_shards(DATA_SHARDS, 1, Rank(0));
    let requests: Vec<_> =
        evaluation_requests(u64::from(TEST_SAMPLES), DATA_SHARDS, &owned, 20).collect();
    let count = requests.len();
    let test = Arc::clone(&splits.test);
    let ordering = SampleOrdering::Sequential;
    let mut source =
        Pipeline::start(test, transform, ordering, requests.into_iter(), 1, 4).unwrap();
    let tag = ReduceTag {
        phase: Phase::Evaluate,
        ..tag(STEPS / 2)
    };
    let counts = trainer.evaluate(tag, count, &mut source).unwrap();
    assert_eq!(counts.samples, u64::from(TEST_SAMPLES));
}

#[test]
fn memory_formats_start_from_the_same_bytes_and_learn_the_same() {
    let (channels_last_before, channels_last_after, _) =
        train_with(MemoryFormat::ChannelsLast, Precision::F32);
    let (before, after, _) = train_with(MemoryFormat::Contiguous, Precision::F32);
    assert_eq!(
        channels_last_before, before,
        "checkpoints are row-major in both"
    );
    let difference = largest_difference(&channels_last_after, &after);
    assert!(difference < 1e-3, "the formats differ by {difference}");
}

#[test]
fn bfloat16_losses_track_f32() {
    for format in [MemoryFormat::ChannelsLast, MemoryFormat::Contiguous] {
        let (_, _, full) = train_with(format, Precision::F32);
        let (_, _, half) = train_with(format, Precision::Bf16);
        assert_ne!(full, half, "{format:?}: nothing was computed in bfloat16");
        for (step, (full, half)) in full.iter().zip(&half).enumerate() {
            let difference = (full - half).abs() / full;
            assert!(
                difference < 0.1,
                "{format:?}, step {step}: {full} and {half}"
            );
        }
        assert!(half[half.len() - 1] < 0.8 * half[0], "{format:?}: {half:?}");
    }
}

#[test]
fn last_bucket_holds_a_small_fraction_of_the_gradients() {
    let shape = ImageShape {
        channels: 3,
        height: 32,
        width: 32,
    };
    for model in [small_cnn(), resnet18()] {
        let trainer = build(model.clone(), shape, sgd(LEARNING_RATE), SEED);
        let buckets = &trainer.reductions()[..trainer.gate.bucket_count()];
        let total: usize = buckets.iter().map(|bucket| bucket.region.len()).sum();
        let last = buckets[buckets.len() - 1].region.len();
        assert!(
            last * 5 < total,
            "{:?}: {last} of {total} elements",
            model.name
        );
    }
}

#[test]
fn digest_is_independent_of_the_memory_format() {
    let folder = tempfile::tempdir().unwrap();
    let (_, splits) = data(folder.path());
    for model in [small_cnn(), resnet18()] {
        let [interleaved, row_major] = [MemoryFormat::ChannelsLast, MemoryFormat::Contiguous]
            .map(|memory_format| TrainerSpec {
                memory_format,
                ..trainer_spec(
                    model.clone(),
                    splits.train.shape(),
                    sgd(LEARNING_RATE),
                    SEED,
                )
            })
            .map(|spec| Trainer::new(spec).unwrap());
        let digest = interleaved.state_digest();
        assert_eq!(digest, row_major.state_digest());
        assert_eq!(digest, interleaved.snapshot().unwrap().digest());
    }
}
