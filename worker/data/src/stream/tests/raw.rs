//! Tests of raw samples, from a mock bucket and from local files.

mod declared_sizes;
mod lists;
mod memory;
mod shards;

use std::collections::BTreeMap;
use std::fs;

use convoy_common::ids::Phase;
use convoy_common::mixture::Mixture;
use convoy_common::sample_plan::{Batching, SamplePlan};

use super::parquet_writer::parquet_file;
use super::*;
use crate::raw::{RawBatch, RawData, RawSample};
use crate::stream::{ExistingIndexes, IndexKind, write_indexes};
use crate::{EvaluationSizes, Split, job_requests};

const DATA_SHARDS: u32 = 3;
const ALL_SHARDS: [ShardIndex; 3] = [ShardIndex(0), ShardIndex(1), ShardIndex(2)];
const TARS: &str = "train-*.tar";
const TABLES: &str = "rows-*.parquet";

fn tar_with(members: &[(&str, &str)]) -> Vec<u8> {
    let mut archive = tar::Builder::new(Vec::new());
    for (name, content) in members {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        let appended = archive.append_data(&mut header, name, content.as_bytes());
        appended.unwrap();
    }
    archive.into_inner().unwrap()
}

/// Parses the opcodes that plain values need. Bytes become text.
fn unpickle(pickle: &[u8]) -> Value {
    fn take<'a>(bytes: &mut &'a [u8], count: usize) -> &'a [u8] {
        bytes.split_off(..count).unwrap()
    }
    let bytes = &mut &pickle[2..];
    let mut frames = vec![Vec::<Value>::new()];
    loop {
        let value = match take(bytes, 1)[0] {
            b'.' => return frames[0].remove(0),
            b'(' => {
                frames.push(Vec::new());
                continue;
            }
            b'l' => frames.pop().unwrap().into(),
            b'd' => {
                let entry =
                    |pair: &[Value]| (pair[0].as_str().unwrap().to_owned(), pair[1].clone());
                frames.pop().unwrap().chunks(2).map(entry).collect()
            }
            b'N' => Value::Null,
            b'J' => i32::from_le_bytes(take(bytes, 4).try_into().unwrap()).into(),
            b'G' => f64::from_be_bytes(take(bytes, 8).try_into().unwrap()).into(),
            0x8d | 0x8e => {
                let length = usize::from_le_bytes(take(bytes, 8).try_into().unwrap());
                String::from_utf8_lossy(take(bytes, length)).into()
            }
            opcode => panic!("the opcode {opcode}"),
        };
        frames.last_mut().unwrap().push(value);
    }
}

fn row(number: usize) -> Value {
    let boxes = vec![json!([0.5, number as f64]); (number + 1) % 3];
    let caption = (number % 10 != 6).then(|| format!("row {number}"));
    let image = format!("{number:8000}");
    json!({"image": {"bytes": image}, "caption": caption, "objects": {"boxes": boxes, "id": number}})
}

/// The sample's number, as its content gives it.
fn number_in(sample: &RawSample) -> u64 {
    let value = unpickle(&sample.pickle);
    let key = value["__key__"].as_str().map(|key| key.parse().unwrap());
    key.or(value["objects"]["id"].as_u64()).unwrap()
}

/// Has the shards of [`Node::new`], and the same number of rows in Parquet files.
fn node() -> Node {
    let node = Node::new(sorted);
    for number in 0..SHARDS {
        let rows = Vec::from_iter((number * SHARD_SAMPLES..).take(SHARD_SAMPLES).map(row));
        let file = parquet_file(&rows, &json!({})).unwrap();
        node.bucket.put(&format!("rows-{number}.parquet"), file);
    }
    node
}

fn url(name: &str) -> String {
    format!("s3://data/{name}")
}

fn plan_for(data: &RawData, batching: Batching) -> SamplePlan {
    SamplePlan::new(
        data.fingerprint().train_samples,
        33,
        DATA_SHARDS,
        2,
        batching,
    )
    .unwrap()
}

/// The batches of `shards` from step `start` to the end of the job.
fn batches(
    data: &RawData,
    plan: SamplePlan,
    shards: &[ShardIndex],
    start: u64,
) -> Pipeline<RawBatch> {
    let evaluation = EvaluationSizes {
        samples: data.fingerprint().test_samples,
        validation_samples: 0,
        micro_batch: 11,
    };
    let requests = job_requests(&plan, shards, StepIndex(start), Phase::Train, evaluation);
    data.pipeline(plan, 7, requests, 2, 4, Ok).unwrap()
}

fn collect(pipeline: &Pipeline<RawBatch>) -> Vec<RawBatch> {
    Vec::from_iter(std::iter::from_fn(|| pipeline.next()).map(Result::unwrap))
}

/// The samples of a job's last two steps, in order.
fn order(data: &RawData) -> Vec<u64> {
    let plan = plan_for(data, Batching::EverySample);
    let batches = collect(&batches(data, plan, &ALL_SHARDS, plan.total_steps() - 2));
    let samples = batches.iter().flat_map(|batch| &batch.samples);
    samples.map(number_in).collect()
}

impl Node {
    fn raw_spec(&self, mut data: Value) -> JobSpec {
        data["format"] = "raw".into();
        let spec = json!({
            "name": "raw",
            "python": {"script": "/train.py", "decode": true},
            "data": data,
            "training": {"epochs": 1, "global_batch": 48},
            "checkpoints": {"folder": "checkpoints"},
            "env": Value::from_iter(self.bucket.variables()),
        });
        JobSpec::from_json(&spec.to_string()).unwrap()
    }

    /// Pins the data as an agent does, and opens it as a worker does, with an empty cache.
    fn try_open_raw(&self, data: Value) -> Result<RawData, DataError> {
        let spec = self.raw_spec(data);
        let store = Store::new(self.folder.path().join("store"), None);
        let source = DataSource::new(&spec, Path::new("/")).unwrap();
        let stamps = Stamps::default();
        let listed = source.list(None, Delivery::InPlace, &store, &stamps, &Arc::default())?;
        let pinned = PinnedFiles::new(listed.list, store.clone(), "/".into());
        let server = source.serve(&pinned, &store)?;
        let mut files = Files::new(Some(pinned), Arc::default());
        if let Some(server) = server {
            files = files.with_block_server(server);
        }
        files.open_raw(spec.raw_data().unwrap())
    }

    fn open_raw(&self, data: Value) -> RawData {
        self.try_open_raw(data).unwrap()
    }

    /// Copies the bucket to a local folder, and returns the path of `name` in it.
    fn local(&self, name: &str) -> String {
        let folder = self.folder.path().join("local");
        fs::create_dir_all(&folder).unwrap();
        for key in self.bucket.keys() {
            fs::write(folder.join(&key), self.bucket.get(&key).unwrap()).unwrap();
        }
        folder.join(name).to_str().unwrap().to_owned()
    }

    fn write_raw_indexes(&self) {
        let variables = self.bucket.variables();
        let environment = convoy_stores::Environment::from_process().overridden_by(variables);
        let (kind, existing) = (IndexKind::Raw, ExistingIndexes::Replace);
        let location = Path::new("s3://data");
        write_indexes(location, kind, existing, &environment, &Arc::default()).unwrap();
    }
}

#[test]
fn every_epoch_has_each_sample_once_and_passes_the_audit() {
    let node = node();
    let short = Batching::ShortLastBatch { has_sampler: false };
    for (pattern, batching) in [(TARS, short), (TABLES, Batching::EverySample)] {
        let keys = json!({"train": url(pattern), "test": url("test-0.tar"), "cache_mb": 4, "shuffle_mb": 1});
        let data = node.open_raw(keys);
        let plan = plan_for(&data, batching);
        let all = collect(&batches(&data, plan, &ALL_SHARDS, 0));
        let mut orders = Vec::new();
        for part in all.chunk_by(|a, b| a.request.split == b.request.split) {
            let samples = Vec::from_iter(part.iter().flat_map(|batch| &batch.samples));
            assert!(
                samples
                    .iter()
                    .all(|sample| sample.index == number_in(sample))
            );
            let order = Vec::from_iter(samples.iter().map(|sample| sample.index));
            if part[0].request.split == Split::Test {
                assert_eq!(order, Vec::from_iter(0..SHARD_SAMPLES as u64));
                continue;
            }
            assert_eq!(order.len(), SAMPLES);
            assert_eq!(BTreeSet::from_iter(&order).len(), SAMPLES);
            let sums = part.iter().map(|batch| batch.sample_hash_sum);
            assert_eq!(
                sums.fold(0, u64::wrapping_add),
                plan.epoch_hash_sum(EpochIndex(0))
            );
            orders.push(order);
        }
        assert_ne!(orders[0], orders[1]);
        let first_steps = all[..6].iter().map(|batch| batch.sample_hash_sum);
        let sum = data.hash_sum_before(plan, 7, StepIndex(2)).unwrap();
        assert_eq!(sum, first_steps.fold(0, u64::wrapping_add));
    }
}

#[test]
fn rows_keep_their_nested_values_and_nulls() {
    let node = node();
    let data = node.open_raw(json!({"train": url("rows-0.parquet::s3://data/rows-1.parquet")}));
    for number in [0, 2, 6, 151, 299] {
        let sample = data.sample(Split::Train, number as u64).unwrap();
        assert_eq!(unpickle(&sample.pickle), row(number));
    }
    let name = data.sample(Split::Train, 151).unwrap().name;
    assert_eq!(name, "\"s3://data/rows-1.parquet\", row 1");
    assert!(data.sample(Split::Train, 300).is_err());
}

#[test]
fn order_is_the_same_for_local_files_and_with_index_files() {
    let node = node();
    for pattern in [TABLES, TARS] {
        let streamed = order(&node.open_raw(json!({"train": url(pattern)})));
        assert_eq!(
            streamed,
            order(&node.open_raw(json!({"train": node.local(pattern)})))
        );
    }
    let scanned = order(&node.open_raw(json!({"train": url(TARS)})));
    assert_eq!(
        scanned[..4],
        [1026, 1197, 298, 1042],
        "running jobs depend on it"
    );
    node.write_raw_indexes();
    fs::remove_dir_all(node.folder.path().join("store")).unwrap();
    node.bucket.take_reads();
    let indexed = node.open_raw(json!({"train": url(TARS)}));
    assert_eq!(node.take_fetched_share(), 0.0);
    assert_eq!(scanned, order(&indexed));
    assert_eq!(
        scanned,
        order(&node.open_raw(json!({"train": node.local(TARS)})))
    );
}

#[test]
fn counts_replace_scans_and_a_wrong_one_is_named() {
    let node = node();
    node.put_info([SHARD_SAMPLES; SHARDS]);
    let keys = |train: String| json!({"train": train, "lazy_index": true});
    let data = node.open_raw(keys(url(TARS)));
    assert_eq!(node.take_fetched_share(), 0.0);
    assert_eq!(order(&data), order(&node.open_raw(keys(node.local(TARS)))));

    node.put_info([0, 149, 150, 150, 150, 150, 150, 150]);
    let data = node.open_raw(keys(url(TARS)));
    assert_eq!(data.fingerprint().train_samples, SAMPLES as u64 - 1);
    let error = data.sample(Split::Train, 150).unwrap_err().to_string();
    assert!(
        error.contains("150 samples, but 149 were counted"),
        "{error}"
    );
}

#[test]
fn restart_late_in_an_epoch_reads_only_the_current_and_later_blocks() {
    let node = node();
    let keys = json!({"train": url(TARS), "shuffle_mb": 1});
    let data = node.open_raw(keys.clone());
    let plan = SamplePlan::new(SAMPLES as u64, 30, DATA_SHARDS, 1, Batching::EverySample).unwrap();
    let whole = collect(&batches(&data, plan, &ALL_SHARDS, 0));
    node.bucket.take_reads();

    let restarted = node.open_raw(keys);
    assert_eq!(node.take_fetched_share(), 0.0, "the scans are kept");
    let rest = collect(&batches(&restarted, plan, &ALL_SHARDS, 38));
    assert_eq!(rest, whole[38 * ALL_SHARDS.len()..]);
    // Each sample takes less than 10 kB, and a block has two.
    let samples: usize = rest.iter().map(|batch| batch.samples.len()).sum();
    let reads = node.bucket.take_reads().into_iter();
    let bytes: u64 = reads.map(|(_, range)| range.end - range.start).sum();
    assert!(bytes <= samples as u64 * 2 * 11_000, "{bytes} bytes");
}

#[test]
fn worker_opens_pinned_local_shards_without_reading_them() {
    let node = node();
    let spec = node.raw_spec(json!({"train": node.local(TARS)}));
    let store = Store::new(node.folder.path().join("store"), None);
    let source = DataSource::new(&spec, Path::new("/")).unwrap();
    let listed = source.list(
        None,
        Delivery::InPlace,
        &store,
        &Stamps::default(),
        &Arc::default(),
    );
    let pinned = PinnedFiles::new(listed.unwrap().list, store, "/".into());
    fs::write(node.local("train-0.tar"), "not a tar archive").unwrap();
    let data = Files::new(Some(pinned), Arc::default()).open_raw(spec.raw_data().unwrap());
    assert_eq!(data.unwrap().fingerprint().train_samples, SAMPLES as u64);
}

#[test]
fn cache_of_a_tenth_of_the_data_and_an_outage_change_no_batch() {
    let node = node();
    for pattern in [TARS, TABLES] {
        let open = |cache_mb| {
            node.open_raw(json!({"train": url(pattern), "shuffle_mb": 1, "cache_mb": cache_mb}))
        };
        let (large, small) = (open(100), open(1));
        let plan = SamplePlan::new(SAMPLES as u64, 30, 8, 1, Batching::EverySample).unwrap();
        let expected = collect(&batches(&large, plan, &[ShardIndex(1)], 0));
        node.bucket.set_outage(Some(Outage::Unavailable));
        let pipeline = batches(&small, plan, &[ShardIndex(1)], 0);
        node.bucket.wait_for_affected_requests(1);
        node.bucket.set_outage(None);
        assert_eq!(collect(&pipeline), expected);
    }
}

#[test]
fn sources_mix_by_weight_and_repeat_no_sample_within_their_passes() {
    let node = node();
    let data = node.open_raw(json!({"sources": [
        {"name": "web", "train": url(TARS), "weight": 1},
        {"name": "curated", "train": url("rows-0.parquet"), "weight": 0.5},
    ]}));
    assert_eq!(
        Vec::from_iter(data.sources()),
        [("web", 1_200), ("curated", 150)]
    );
    let plan = plan_for(&data, Batching::EverySample);
    let all = collect(&batches(&data, plan, &ALL_SHARDS, 0));

    let mut passes = BTreeMap::<(usize, u32), BTreeSet<u64>>::new();
    let mut counts = vec![0; 2];
    for batch in &all {
        let curated = batch.samples.iter().filter(|sample| sample.source == 1);
        assert!((3..=4).contains(&curated.count()));
        for sample in &batch.samples {
            assert_eq!(
                sample.index,
                number_in(sample) + 1_200 * sample.source as u64
            );
            let pass = passes.entry((sample.source, sample.pass)).or_default();
            assert!(pass.insert(sample.index));
            counts[sample.source] += 1;
        }
    }
    assert_eq!(passes[&(0, 0)].len(), 1_200);
    assert_eq!(passes[&(1, 4)].len(), 150);
    let audited = Mixture::new(&[1.0, 0.5], plan.pass).counts_before(EpochIndex(2), 0);
    assert_eq!(counts, audited);
    let sums = all[..all.len() / 2]
        .iter()
        .map(|batch| batch.sample_hash_sum);
    assert_eq!(
        sums.fold(0, u64::wrapping_add),
        plan.epoch_hash_sum(EpochIndex(0))
    );

    // Another worker takes over one data shard in the second epoch.
    let taken_over = collect(&batches(&data, plan, &[ShardIndex(2)], 50));
    let expected = all
        .iter()
        .skip(50 * ALL_SHARDS.len() + 2)
        .step_by(ALL_SHARDS.len());
    assert!(taken_over.iter().eq(expected));
}
