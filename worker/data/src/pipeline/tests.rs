use std::collections::BTreeSet;
use std::sync::atomic::AtomicU64;

use convoy_common::ids::{EpochIndex, Phase, ShardIndex, StepIndex};
use convoy_common::order::{SampleOrder, sample_hash};
use convoy_common::partition::EpochPlan;
use convoy_common::spec::AugmentSpec;
use proptest::prelude::*;

use super::*;
use crate::dataset::{ImageShape, Sample};
use crate::requests::{EvaluationSizes, evaluation_requests, job_requests, training_requests};
use crate::sample_rng::SampleRng;
use crate::transform::Layout;

const SHAPE: ImageShape = ImageShape {
    channels: 1,
    height: 4,
    width: 4,
};
const SAMPLES: u64 = 103;
const SEED: u64 = 11;

/// Sample `i` has label `i`, and all its pixels are `i`. One sample can be set to fail, and one to
/// panic.
#[derive(Default)]
struct IndexDataset {
    fails_at: Option<usize>,
    panics_at: Option<usize>,
    pixels: Vec<[u8; 16]>,
}

impl IndexDataset {
    fn new() -> Self {
        let pixels = (0..SAMPLES).map(|index| [index as u8; 16]).collect();
        Self {
            pixels,
            ..Self::default()
        }
    }
}

impl Dataset for IndexDataset {
    fn len(&self) -> usize {
        self.pixels.len()
    }

    fn shape(&self) -> ImageShape {
        SHAPE
    }

    fn classes(&self) -> u32 {
        SAMPLES as u32
    }

    fn get(&self, index: usize, _rng: Option<SampleRng>) -> Result<Sample<'_>, DataError> {
        assert!(self.panics_at != Some(index), "sample {index} panics");
        if self.fails_at == Some(index) {
            return Err(DataError::NoSuchSample {
                index,
                samples: self.pixels.len(),
            });
        }
        Ok(Sample {
            pixels: self.pixels[index].as_slice().into(),
            label: Some(index as u32),
            fields: Vec::new(),
            issues: crate::SampleIssues::default(),
        })
    }

    fn index_hash(&self) -> Result<[u8; 32], DataError> {
        Ok([0; 32])
    }
}

fn plain_transform() -> Transform {
    Transform::evaluation(SHAPE, &[0.0], &[1.0]).unwrap()
}

fn augmenting_transform() -> Transform {
    let augment = AugmentSpec {
        crop_padding: 2,
        flip: true,
        ..AugmentSpec::default()
    };
    Transform::training(SHAPE, &[0.5], &[0.5], &augment, SEED).unwrap()
}

fn two_epoch_requests() -> impl Iterator<Item = BatchRequest> + Send + 'static {
    let plan = EpochPlan::new(SAMPLES, 20, 3).unwrap();
    let shards = [0, 1, 2].map(ShardIndex);
    training_requests(&plan, EpochIndex(0)..EpochIndex(2), &shards, StepIndex(0))
}

fn start_training(threads: usize, depth: usize) -> Pipeline {
    let ordering = SampleOrdering::Shuffled { seed: SEED };
    Pipeline::start(
        Arc::new(IndexDataset::new()),
        augmenting_transform(),
        ordering,
        two_epoch_requests(),
        threads,
        depth,
    )
    .unwrap()
}

/// One sample per batch, in the order of the dataset.
fn start_one_by_one(dataset: IndexDataset, threads: usize, depth: usize) -> Pipeline {
    let requests = evaluation_requests(SAMPLES, 1, &[ShardIndex(0)], 1);
    Pipeline::start(
        Arc::new(dataset),
        plain_transform(),
        SampleOrdering::Sequential,
        requests,
        threads,
        depth,
    )
    .unwrap()
}

fn drain(pipeline: &Pipeline) -> Vec<Batch> {
    std::iter::from_fn(|| pipeline.next())
        .map(Result::unwrap)
        .collect()
}

fn bits(batches: &[Batch]) -> Vec<(BatchRequest, Vec<u32>, Vec<i64>, u64)> {
    let image_bits = |batch: &Batch| batch.images.iter().map(|value| value.to_bits()).collect();
    let parts = |batch: &Batch| {
        (
            batch.request.clone(),
            image_bits(batch),
            batch.labels.clone(),
            batch.sample_hash_sum,
        )
    };
    batches.iter().map(parts).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn batches_and_their_order_do_not_depend_on_threads_or_depth(threads in 1usize..9, depth in 1usize..9) {
        let expected = drain(&start_training(1, 1));
        let actual = drain(&start_training(threads, depth));
        prop_assert_eq!(bits(&actual), bits(&expected));
        prop_assert_eq!(actual.iter().map(|batch| batch.request.clone()).collect::<Vec<_>>(), two_epoch_requests().collect::<Vec<_>>());
    }

    #[test]
    fn dropping_the_pipeline_early_stops_its_threads(threads in 1usize..5, depth in 1usize..5, taken in 0usize..30) {
        let dataset = Arc::new(IndexDataset::new());
        let requests = two_epoch_requests();
        let pipeline = Pipeline::start(dataset.clone(), plain_transform(), SampleOrdering::Sequential, requests, threads, depth).unwrap();
        for _ in 0..taken {
            pipeline.next().unwrap().unwrap();
        }
        drop(pipeline);
        // Each thread holds the dataset until it ends.
        prop_assert_eq!(Arc::strong_count(&dataset), 1);
    }
}

#[test]
fn each_batch_holds_the_samples_of_its_positions_and_their_hash_sum() {
    for batch in drain(&start_training(2, 3)) {
        let order = SampleOrder::new(SEED, batch.request.epoch, SAMPLES);
        let samples: Vec<u64> = batch
            .request
            .positions
            .clone()
            .map(|position| order.sample_at(position))
            .collect();
        let labels: Vec<u64> = batch.labels.iter().map(|label| *label as u64).collect();
        assert_eq!(labels, samples);
        let sum = samples
            .iter()
            .fold(0u64, |sum, sample| sum.wrapping_add(sample_hash(*sample)));
        assert_eq!(batch.sample_hash_sum, sum);
        assert_eq!(batch.images.len(), batch.len() * SHAPE.values());
    }
}

#[test]
fn epochs_come_in_different_orders_with_the_same_hash_sum() {
    let batches = drain(&start_training(2, 3));
    let (first, second): (Vec<_>, Vec<_>) = batches
        .iter()
        .partition(|batch| batch.request.epoch == EpochIndex(0));
    let labels = |epoch: &[&Batch]| {
        epoch
            .iter()
            .flat_map(|batch| batch.labels.clone())
            .collect::<Vec<_>>()
    };
    let sum = |epoch: &[&Batch]| {
        epoch
            .iter()
            .fold(0u64, |sum, batch| sum.wrapping_add(batch.sample_hash_sum))
    };
    assert_ne!(labels(&first), labels(&second));
    assert_eq!(sum(&first), sum(&second));
    assert_eq!(
        sum(&first),
        (0..SAMPLES).fold(0u64, |sum, sample| sum.wrapping_add(sample_hash(sample)))
    );
}

#[test]
fn sequential_pipeline_gives_the_samples_as_stored() {
    let batches = drain(&start_one_by_one(IndexDataset::new(), 3, 4));
    let labels: Vec<i64> = batches
        .iter()
        .flat_map(|batch| batch.labels.clone())
        .collect();
    assert_eq!(labels, (0..SAMPLES as i64).collect::<Vec<_>>());
    assert!(
        batches
            .iter()
            .all(|batch| *batch.images == [batch.labels[0] as f32 / 255.0; 16])
    );
}

#[test]
fn at_most_depth_batches_are_prefetched() {
    let requested = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&requested);
    let requests = evaluation_requests(SAMPLES, 1, &[ShardIndex(0)], 1).inspect(move |_| {
        counter.fetch_add(1, Ordering::SeqCst);
    });
    let dataset = Arc::new(IndexDataset::new());
    let pipeline = Pipeline::start(
        dataset,
        plain_transform(),
        SampleOrdering::Sequential,
        requests,
        4,
        3,
    )
    .unwrap();
    let mut taken = 0;
    while let Some(batch) = pipeline.next() {
        batch.unwrap();
        let ahead = requested.load(Ordering::SeqCst) - taken;
        assert!(
            ahead <= 3 + 1,
            "{ahead} batches ahead, the one just taken included"
        );
        taken += 1;
    }
    assert_eq!(taken, SAMPLES);
}

#[test]
fn recycled_memory_is_used_again() {
    let (depth, ordering) = (3, SampleOrdering::Shuffled { seed: SEED });
    let plan = EpochPlan::new(SAMPLES, 20, 1).unwrap();
    let requests = training_requests(
        &plan,
        EpochIndex(0)..EpochIndex(50),
        &[ShardIndex(0)],
        StepIndex(0),
    );
    let pipeline = Pipeline::start(
        Arc::new(IndexDataset::new()),
        augmenting_transform(),
        ordering,
        requests,
        2,
        depth,
    )
    .unwrap();
    let mut memory = BTreeSet::new();
    let mut batches = 0;
    while let Some(batch) = pipeline.next() {
        let batch = batch.unwrap();
        memory.insert((batch.images.as_ptr(), batch.labels.as_ptr()));
        batches += 1;
        pipeline.recycle(batch);
    }
    assert_eq!(batches, 300);
    // Each of the depth + 1 buffers may grow once, as batches differ by one sample.
    assert!(
        memory.len() <= 2 * (depth + 1),
        "{} different buffers",
        memory.len()
    );
}

#[test]
fn error_is_delivered_in_order_and_closes_the_pipeline() {
    for (threads, depth) in [(1, 1), (4, 2), (4, 8)] {
        let pipeline = start_one_by_one(
            IndexDataset {
                fails_at: Some(7),
                ..IndexDataset::new()
            },
            threads,
            depth,
        );
        for expected in 0..7 {
            assert_eq!(pipeline.next().unwrap().unwrap().labels, [expected]);
        }
        assert!(matches!(
            pipeline.next(),
            Some(Err(DataError::NoSuchSample { index: 7, .. }))
        ));
        assert!(pipeline.next().is_none());
        assert!(pipeline.next().is_none());
    }
}

#[test]
fn panic_of_a_thread_becomes_an_error() {
    let pipeline = start_one_by_one(
        IndexDataset {
            panics_at: Some(5),
            ..IndexDataset::new()
        },
        3,
        4,
    );
    for _ in 0..5 {
        pipeline.next().unwrap().unwrap();
    }
    let error = pipeline.next().unwrap().unwrap_err().to_string();
    assert!(
        error.contains("sample 5 panics") && error.contains("positions: 5..6"),
        "{error}"
    );
    assert!(pipeline.next().is_none());
}

#[test]
fn panic_in_the_request_iterator_becomes_an_error() {
    let requests = evaluation_requests(SAMPLES, 1, &[ShardIndex(0)], 1).inspect(|request| {
        assert!(
            request.positions.start != 3,
            "no request {}",
            request.positions.start
        )
    });
    let dataset = Arc::new(IndexDataset::new());
    let pipeline = Pipeline::start(
        dataset,
        plain_transform(),
        SampleOrdering::Sequential,
        requests,
        2,
        2,
    )
    .unwrap();
    for _ in 0..3 {
        pipeline.next().unwrap().unwrap();
    }
    let error = pipeline.next().unwrap().unwrap_err().to_string();
    assert!(
        error.contains("scheduling the next batch: no request 3"),
        "{error}"
    );
    assert!(pipeline.next().is_none());
}

#[test]
fn positions_beyond_the_dataset_are_an_error() {
    for positions in [SAMPLES - 1..SAMPLES + 1, u64::MAX - 1..u64::MAX] {
        let request = BatchRequest {
            split: Split::Test,
            epoch: EpochIndex(0),
            step: StepIndex(0),
            shard: ShardIndex(0),
            positions,
        };
        let dataset = Arc::new(IndexDataset::new());
        let requests = std::iter::once(request);
        let pipeline = Pipeline::start(
            dataset,
            plain_transform(),
            SampleOrdering::Sequential,
            requests,
            1,
            1,
        )
        .unwrap();
        assert!(matches!(
            pipeline.next(),
            Some(Err(DataError::NoSuchPositions {
                samples: SAMPLES,
                ..
            }))
        ));
    }
}

#[test]
fn stop_flag_aborts_a_batch_between_samples() {
    let maker = BatchMaker::new(
        Arc::new(IndexDataset::new()),
        plain_transform(),
        SampleOrdering::Sequential,
    )
    .unwrap();
    let request = two_epoch_requests().next().unwrap();
    let result = maker.make(request, Buffers::default(), &AtomicBool::new(true));
    assert!(matches!(result, Err(DataError::Stopped)));
}

#[test]
fn transform_with_a_different_shape_is_rejected() {
    let shape = ImageShape {
        channels: 1,
        height: 4,
        width: 5,
    };
    let transform = Transform::evaluation(shape, &[0.0], &[1.0]).unwrap();
    let dataset = Arc::new(IndexDataset::new());
    let result = Pipeline::start(
        dataset,
        transform,
        SampleOrdering::Sequential,
        two_epoch_requests(),
        1,
        1,
    );
    assert!(matches!(
        result,
        Err(DataError::TransformShapeDiffers { .. })
    ));
}

#[test]
fn pipeline_without_requests_ends_at_once() {
    let pipeline = Pipeline::start(
        Arc::new(IndexDataset::new()),
        plain_transform(),
        SampleOrdering::Sequential,
        std::iter::empty(),
        0,
        0,
    )
    .unwrap();
    assert!(pipeline.next().is_none());
}

/// A pipeline for two epochs of training, each followed by an evaluation of 5 test samples.
fn start_job(start: u64, threads: usize) -> Pipeline {
    let plan = EpochPlan::new(SAMPLES, 20, 3).unwrap();
    let evaluation = EvaluationSizes {
        samples: 5,
        validation_samples: 0,
        micro_batch: 3,
    };
    let shards = [0, 1, 2].map(ShardIndex);
    let requests = job_requests(
        &convoy_common::sample_plan::SamplePlan::from_passes(plan, 2),
        &shards,
        StepIndex(start),
        Phase::Train,
        evaluation,
    );
    let shuffled = SampleOrdering::Shuffled { seed: SEED };
    let train = BatchMaker::new(
        Arc::new(IndexDataset::new()),
        augmenting_transform(),
        shuffled,
    )
    .unwrap();
    let test = IndexDataset {
        pixels: vec![[255; 16]; 5],
        ..IndexDataset::default()
    };
    let test = BatchMaker::new(
        Arc::new(test),
        plain_transform(),
        SampleOrdering::Sequential,
    )
    .unwrap();
    Pipeline::start_job(train, test, None, requests, threads, 4).unwrap()
}

#[test]
fn one_pipeline_serves_epochs_and_evaluations_in_turn() {
    let all_batches = drain(&start_job(0, 3));
    let splits: Vec<Split> = all_batches
        .iter()
        .map(|batch| batch.request.split)
        .collect();
    let epoch = [[Split::Train; 18].as_slice(), &[Split::Test; 3]].concat();
    assert_eq!(splits, epoch.repeat(2));
    let (training, evaluation): (Vec<Batch>, Vec<Batch>) = all_batches
        .into_iter()
        .partition(|batch| batch.request.split == Split::Train);
    assert_eq!(bits(&training), bits(&drain(&start_training(1, 1))));
    let labels: Vec<&[i64]> = evaluation.iter().map(|batch| &*batch.labels).collect();
    assert_eq!(labels, [&[0][..], &[1, 2], &[3, 4], &[0], &[1, 2], &[3, 4]]);
    assert!(
        evaluation
            .iter()
            .all(|batch| batch.images.iter().all(|value| *value == 1.0))
    );
}

#[test]
fn pipeline_of_a_job_can_start_anywhere() {
    let all_batches = drain(&start_job(0, 1));
    let rest = drain(&start_job(7, 2));
    let skipped = 18 + 3 + 3;
    assert_eq!(bits(&rest), bits(&all_batches[skipped..]));
}

#[test]
fn batch_reports_its_memory_layout() {
    for layout in [Layout::Nchw, Layout::Nhwc] {
        let dataset = Arc::new(IndexDataset::new());
        let transform = plain_transform().with_layout(layout);
        let ordering = SampleOrdering::Sequential;
        let pipeline =
            Pipeline::start(dataset, transform, ordering, two_epoch_requests(), 1, 1).unwrap();
        assert_eq!(pipeline.next().unwrap().unwrap().layout, layout);
    }
}
