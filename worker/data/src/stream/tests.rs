//! Tests streaming from a mock bucket, through the same calls as an agent and its workers.

#[expect(unreachable_pub, reason = "the harness exports these items")]
#[path = "../../../../tests/harness/wait.rs"]
mod wait;

#[path = "../../../../cli/datasets/src/tests/layouts/parquet_writer.rs"]
mod parquet_writer;

mod footers;
mod indexes;
mod lazy_index;
mod raw;

use std::collections::BTreeSet;
use std::io::{Cursor, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use convoy_common::ids::{EpochIndex, ShardIndex, StepIndex};
use convoy_common::partition::EpochPlan;
use convoy_common::spec::JobSpec;
use convoy_inputs::{PinnedFiles, Progress, Stamps, Store};
use convoy_stores::mock::{MockBucket, Outage};
use image::{ImageFormat, Rgb, RgbImage};
use proptest::prelude::*;
use serde_json::{Value, json};
use tempfile::TempDir;

use self::wait::eventually;
use super::block::{Address, Block, Encoding, Part};
use super::blocks::SampleRun;
use super::order::WindowOrder;
use super::{BlockServer, Blocks, IndexPeer, write_index_file};
use crate::images::layouts::webdataset::append;
use crate::{
    BatchMaker, DataError, DataSource, Dataset, Delivery, Files, Pipeline, SampleOrdering,
    Transform, evaluation_requests, training_requests,
};

const CLASSES: usize = 4;
const SHARDS: usize = 8;
const SHARD_SAMPLES: usize = 150;
const SAMPLES: usize = SHARDS * SHARD_SAMPLES;

fn sorted(sample: usize) -> usize {
    sample * CLASSES / SAMPLES
}

fn mixed(sample: usize) -> usize {
    (sample * 3 + sample / 7) % CLASSES
}

fn grey_png(level: u8) -> Vec<u8> {
    let mut png = Cursor::new(Vec::new());
    RgbImage::from_pixel(2, 2, Rgb([level; 3]))
        .write_to(&mut png, ImageFormat::Png)
        .unwrap();
    png.into_inner()
}

/// Each image takes 8 kB, and has its class as its colour.
fn shard(number: usize, class_of: fn(usize) -> usize) -> Vec<u8> {
    let mut archive = tar::Builder::new(Vec::new());
    let images = [0, 1, 2, 3].map(|class| [grey_png(class), vec![0; 8_000]].concat());
    for sample in number * SHARD_SAMPLES..(number + 1) * SHARD_SAMPLES {
        let class = class_of(sample);
        append(&mut archive, &format!("{sample}.png"), &images[class]).unwrap();
        append(
            &mut archive,
            &format!("{sample}.cls"),
            class.to_string().as_bytes(),
        )
        .unwrap();
    }
    archive.into_inner().unwrap()
}

/// The name and content of each file in an archive.
fn files_in(archive: &[u8]) -> Vec<(String, Vec<u8>)> {
    let mut files = Vec::new();
    for entry in tar::Archive::new(archive).entries().unwrap() {
        let mut entry = entry.unwrap();
        let mut content = Vec::new();
        entry.read_to_end(&mut content).unwrap();
        files.push((entry.path().unwrap().display().to_string(), content));
    }
    files
}

struct Node {
    bucket: MockBucket,
    folder: TempDir,
    peers: Vec<IndexPeer>,
    /// Overrides keys of `[data]`.
    data_keys: Value,
}

impl Node {
    fn new(class_of: fn(usize) -> usize) -> Self {
        let bucket = MockBucket::start();
        for number in 0..SHARDS {
            bucket.put(&format!("train-{number}.tar"), shard(number, class_of));
        }
        bucket.put("test-0.tar", shard(0, mixed));
        Self {
            bucket,
            folder: TempDir::new().unwrap(),
            peers: Vec::new(),
            data_keys: json!({}),
        }
    }

    fn put_info(&self, lengths: [usize; SHARDS]) {
        let names = Vec::from_iter((0..SHARDS).map(|number| format!("train-{number}.tar")));
        let info = json!({"splits": {"train": {"filenames": names, "shard_lengths": lengths}}});
        // As Windows saves it.
        self.bucket
            .put("_info.json", format!("\u{feff}{info}\r\n").into());
    }

    fn spec(&self, cache_mb: u32) -> JobSpec {
        let mut spec = json!({
            "name": "streamed",
            "model": {"name": "small_cnn", "classes": CLASSES},
            "data": {
                "format": "images", "train": "s3://data/train-*.tar", "test": "s3://data/test-*.tar",
                "image_size": 8, "stream": true, "cache_mb": cache_mb,
            },
            "training": {"epochs": 1, "global_batch": 50},
            "optimizer": {"name": "sgd", "learning_rate": 0.1},
            "checkpoints": {"folder": "checkpoints"},
            "env": Value::from_iter(self.bucket.variables()),
        });
        let data = spec["data"].as_object_mut().unwrap();
        data.extend(self.data_keys.as_object().unwrap().clone());
        data.retain(|_, value| !value.is_null());
        JobSpec::from_json(&spec.to_string()).unwrap()
    }

    /// Pins the data, and starts an empty cache.
    fn serve(&self, spec: &JobSpec) -> (PinnedFiles, BlockServer) {
        let store = Store::new(self.folder.path().into(), None);
        let mut source = DataSource::new(spec, Path::new("/")).unwrap();
        source.share_indexing(self.peers.clone());
        let listed = source.list(
            None,
            Delivery::InPlace,
            &store,
            &Stamps::default(),
            &Arc::default(),
        );
        let pinned = PinnedFiles::new(listed.unwrap().list, store.clone(), "/".into());
        let server = source.serve(&pinned, &store).unwrap().unwrap();
        // As an agent does before it starts a worker.
        server.wait_for_store(&Progress::default()).unwrap();
        (pinned, server)
    }

    /// Opens the training split with an empty cache.
    fn open(&self, cache_mb: u32) -> (Arc<dyn Dataset>, Files) {
        let spec = self.spec(cache_mb);
        let (pinned, server) = self.serve(&spec);
        let files = Files::new(Some(pinned), Arc::default()).with_block_server(server);
        let splits = files
            .for_training()
            .open(spec.data.as_ref().unwrap(), None, None);
        (splits.unwrap().train, files)
    }

    /// The share of the training data that was fetched since the last call.
    fn take_fetched_share(&self) -> f64 {
        let reads = self.bucket.take_reads().into_iter();
        let reads = reads.filter(|(key, _)| key.starts_with("train") && key.ends_with(".tar"));
        // The cache's probe reads one byte.
        let lengths = reads.map(|(_, range)| range.end - range.start);
        let bytes: u64 = lengths.filter(|length| *length > 1).sum();
        bytes as f64 / (SHARDS * self.bucket.get("train-0.tar").unwrap().len()) as f64
    }

    fn cached_bytes(&self) -> u64 {
        let folders = self
            .folder
            .path()
            .join("blocks")
            .read_dir()
            .unwrap()
            .flatten();
        // Files are deleted before others take their place, so list them before measuring.
        let files = Vec::from_iter(
            folders
                .flat_map(|folder| folder.path().read_dir())
                .flatten()
                .flatten(),
        );
        files
            .iter()
            .flat_map(|file| file.metadata())
            .map(|file| file.len())
            .sum()
    }

    /// The samples and labels of some of 4 data shards, from step `start` of 24.
    fn train(
        &self,
        dataset: &Arc<dyn Dataset>,
        shards: &[u32],
        start: u64,
        cache_mb: u64,
    ) -> Result<Vec<(u64, i64)>, DataError> {
        let plan = EpochPlan::new(SAMPLES as u64, 50, 4).unwrap();
        let transform = Transform::evaluation(dataset.shape(), &[], &[])?;
        let maker = |ordering| BatchMaker::new(Arc::clone(dataset), transform.clone(), ordering);
        let train = maker(SampleOrdering::Shuffled { seed: 7 })?.with_windows(plan);
        let shards = Vec::from_iter(shards.iter().copied().map(ShardIndex));
        let requests = training_requests(
            &plan,
            EpochIndex(0)..EpochIndex(1),
            &shards,
            StepIndex(start),
        );
        let pipeline = Pipeline::start_job(
            train,
            maker(SampleOrdering::Sequential)?,
            None,
            requests,
            2,
            3,
        )?;
        let mut samples = Vec::new();
        while let Some(batch) = pipeline.next().transpose()? {
            samples.extend(batch.samples.into_iter().zip(batch.labels));
            assert!(self.cached_bytes() <= cache_mb * 1_000_000);
        }
        Ok(samples)
    }
}

fn assert_whole_epoch(mut samples: Vec<(u64, i64)>, class_of: fn(usize) -> usize) {
    samples.sort_unstable();
    let expected = (0..SAMPLES).map(|sample| (sample as u64, class_of(sample) as i64));
    assert_eq!(samples, Vec::from_iter(expected));
}

#[test]
fn nodes_fetch_only_their_own_samples_within_a_small_cache() {
    let (node, mut samples) = (Node::new(sorted), Vec::new());
    for shards in [&[0, 2][..], &[1], &[3]] {
        let (dataset, _) = node.open(1);
        node.take_fetched_share();
        samples.extend(node.train(&dataset, shards, 0, 1).unwrap());
        assert!(node.take_fetched_share() < 0.26 * shards.len() as f64);
    }
    assert_whole_epoch(samples, sorted);
    // A block that was being written goes with the cache's last thread.
    eventually("the cache's files are gone", || node.cached_bytes() == 0);
}

#[test]
fn resumed_epoch_has_the_same_samples_and_fetches_no_earlier_ones() {
    let node = Node::new(sorted);
    let whole = node
        .train(&node.open(100).0, &[0, 1, 2, 3], 0, 100)
        .unwrap();
    let (dataset, _) = node.open(2);
    node.take_fetched_share();
    assert_eq!(
        node.train(&dataset, &[0, 1, 2, 3], 18, 2).unwrap(),
        whole[900..]
    );
    assert!(node.take_fetched_share() < 0.26);
}

#[test]
fn shuffled_shards_take_fewer_requests() {
    let node = Node::new(mixed);
    let (dataset, _) = node.open(100);
    node.bucket.take_reads();
    assert_whole_epoch(node.train(&dataset, &[0, 1, 2, 3], 0, 100).unwrap(), mixed);
    assert!(node.bucket.take_reads().len() < SAMPLES / 7);
}

#[test]
fn evaluation_of_sorted_shards_shares_requests_and_fetches_no_more_bytes() {
    let node = Node::new(sorted);
    let (dataset, _) = node.open(100);
    node.bucket.take_reads();
    let maker = || {
        let transform = Transform::evaluation(dataset.shape(), &[], &[]).unwrap();
        BatchMaker::new(Arc::clone(&dataset), transform, SampleOrdering::Sequential).unwrap()
    };
    let requests = evaluation_requests(SAMPLES as u64, 2, &[ShardIndex(1)], 50);
    let pipeline = Pipeline::start_job(maker(), maker(), None, requests, 2, 3).unwrap();
    let mut labels = Vec::new();
    while let Some(batch) = pipeline.next() {
        labels.extend(batch.unwrap().labels);
    }
    let expected = (SAMPLES / 2..SAMPLES).map(|sample| sorted(sample) as i64);
    assert_eq!(labels, Vec::from_iter(expected));
    let reads = node.bucket.take_reads();
    // A reader may get ahead of the announcement of its blocks.
    assert!(reads.len() < SAMPLES / 8, "{}", reads.len());
    let bytes: u64 = reads.iter().map(|(_, range)| range.end - range.start).sum();
    assert!(bytes as usize <= SHARDS / 2 * node.bucket.get("train-0.tar").unwrap().len());
}

#[test]
fn small_blocks_share_requests_if_the_cache_holds_the_data() {
    let node = Node::new(sorted);
    let run = |cache_mb: u32| {
        let (dataset, _) = node.open(cache_mb);
        node.bucket.take_reads();
        let samples = node.train(&dataset, &[0, 1, 2, 3], 0, cache_mb.into());
        let reads = node.bucket.take_reads();
        let bytes: u64 = reads.iter().map(|(_, range)| range.end - range.start).sum();
        (samples.unwrap(), reads.len(), bytes)
    };
    let (expected, single_requests, needed_bytes) = run(20);
    let (samples, requests, bytes) = run(100);
    assert_eq!((samples, bytes), (expected, needed_bytes));
    assert!(requests < single_requests * 3 / 4, "{requests}");

    let (dataset, _) = node.open(100);
    node.take_fetched_share();
    node.train(&dataset, &[0, 2], 0, 100).unwrap();
    assert!(node.take_fetched_share() < 0.51);
}

#[test]
fn changed_or_vanished_shard_is_named() {
    let node = Node::new(sorted);
    let (dataset, _) = node.open(100);
    node.bucket.put("train-0.tar", shard(0, mixed));
    node.bucket.delete("train-1.tar");
    for (sample, expected) in [
        (0, "s3://data/train-0.tar has changed"),
        (SHARD_SAMPLES, "s3://data/train-1.tar"),
    ] {
        let error = dataset.get(sample, None).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    node.bucket.put("train-1.tar", shard(1, sorted));
    assert_eq!(dataset.get(SHARD_SAMPLES, None).unwrap().label, Some(0));
}

#[test]
fn objects_that_were_written_later_are_named_if_they_belong_to_the_data() {
    let node = Node::new(sorted);
    let data = DataSource::new(&node.spec(1), Path::new("/")).unwrap();
    let began = SystemTime::now();
    assert!(data.objects_written_after(began).unwrap().is_empty());
    for name in ["train-3.tar", "train-notes.txt", "other.tar"] {
        node.bucket.put(name, Vec::new());
    }
    let objects = data.objects_written_after(began).unwrap();
    assert_eq!(Vec::from_iter(objects), ["s3://data/train-3.tar"]);
}

fn assert_read_waits_during(outage: Outage, expected_reason: &str) {
    let node = Node::new(sorted);
    let (dataset, files) = node.open(100);
    node.bucket.set_outage(Some(outage));
    let reader = std::thread::spawn(move || dataset.get(SAMPLES - 1, None).unwrap().label);
    let has_reason = |reason: String| reason.contains(expected_reason);
    eventually("the read is stalled, with its reason", || {
        assert!(!reader.is_finished());
        files.is_store_stalled() && files.wait_reason().is_some_and(has_reason)
    });
    node.bucket.set_outage(None);
    assert_eq!(reader.join().unwrap(), Some(3));
    assert!(!files.is_store_stalled());
}

#[test]
fn read_waits_for_an_unavailable_store_and_says_why() {
    assert_read_waits_during(Outage::Unavailable, "503");
}

#[test]
fn read_waits_for_new_keys_and_says_why() {
    assert_read_waits_during(Outage::ExpiredToken, "ExpiredToken");
}

#[test]
fn silent_store_stalls_a_read_before_any_request_has_failed() {
    assert_read_waits_during(Outage::Silent, "downloading");
}

fn resident_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let mut lines = status.lines();
    let line = lines.find(|line| line.starts_with("RssAnon")).unwrap();
    let kibibytes = line.split_whitespace().nth(1).unwrap();
    kibibytes.parse::<u64>().unwrap() << 10
}

#[test]
fn replies_that_nobody_reads_take_little_memory_and_block_no_other_reader() {
    const BYTES: usize = 32 << 20;
    const CONNECTIONS: usize = 64;
    let node = Node::new(sorted);
    let mut large = shard(0, sorted);
    large.resize(BYTES, 0);
    node.bucket.put("train-0.tar", large.clone());
    let (_, server) = node.serve(&node.spec(100));
    let bytes = 0..BYTES as u64;
    let address = Address {
        block: Block {
            object: "s3://data/train-0.tar".into(),
            bytes: bytes.clone(),
            encoding: Encoding::Plain,
        },
        part: Part::Span {
            image_bytes: bytes.end,
            span: bytes,
            crc: None,
        },
    };
    let client = super::BlockClient::new(server.socket(), Arc::default());
    assert!(client.read(address.clone()).unwrap() == large);

    let before = resident_bytes();
    let request = json!({"Read": address}).to_string();
    let length = (request.len() as u32).to_le_bytes();
    let frame = [&[0], &length[..], request.as_bytes()].concat();
    let _connections = [(); CONNECTIONS].map(|()| {
        let mut connection = UnixStream::connect(server.socket()).unwrap();
        connection.write_all(&frame).unwrap();
        connection.read_exact(&mut [0; 5]).unwrap();
        connection
    });
    // Other tests allocate in this process too.
    let growth = resident_bytes().saturating_sub(before);
    assert!(growth < (CONNECTIONS * BYTES / 2) as u64, "{growth}");
    assert!(client.read(address).unwrap() == large);
}

#[test]
fn wait_for_the_store_can_be_interrupted() {
    let node = Node::new(sorted);
    let (dataset, files) = node.open(1);
    node.bucket.set_outage(Some(Outage::Unavailable));
    let check: Arc<super::WaitCheck> = Arc::new(|store_wait| match store_wait {
        Some(_) => Err("stop".to_owned()),
        None => Ok(()),
    });
    files.set_wait_check(&check);
    let result = node.train(&dataset, &[0], 0, 1);
    assert!(matches!(result, Err(DataError::Interrupted(_))));
}

#[test]
fn missing_object_is_told_from_a_failure_of_the_disk() {
    let node = Node::new(sorted);
    let (dataset, files) = node.open(1);
    std::fs::remove_dir_all(node.folder.path().join("blocks")).unwrap();
    assert!(dataset.get(SAMPLES / 2, None).is_err() && !files.has_failed_object());
    node.bucket.delete("train-7.tar");
    assert!(dataset.get(SAMPLES - 1, None).is_err() && files.has_failed_object());
}

#[test]
fn index_files_of_many_shards_are_found_by_a_listing() {
    let node = Node::new(mixed);
    let path = node.folder.path().join("shard.tar");
    let bytes = shard(0, mixed);
    std::fs::write(&path, &bytes).unwrap();
    write_index_file(&path).unwrap();
    let index = std::fs::read(path.with_added_extension("index")).unwrap();
    for name in (SHARDS..20).map(|number| format!("train-{number}.tar")) {
        node.bucket.put(&name, bytes.clone());
        node.bucket.put(&format!("{name}.index"), index.clone());
    }
    // A request for this absent file would fail.
    node.bucket.limit_outages_to("train-0.tar.index");
    node.bucket.set_outage(Some(Outage::ExpiredToken));
    assert_eq!(node.open(1).0.len(), 20 * SHARD_SAMPLES);
    let scanned = node.take_fetched_share();
    assert!((0.9..1.1).contains(&scanned), "{scanned}");
}

#[test]
fn index_files_save_the_scan_and_a_stale_one_is_detected() {
    let node = Node::new(sorted);
    for number in 0..SHARDS {
        let path = node.folder.path().join("shard.tar");
        std::fs::write(&path, shard(number, sorted)).unwrap();
        write_index_file(&path).unwrap();
        let index = std::fs::read(path.with_added_extension("index")).unwrap();
        node.bucket.put(&format!("train-{number}.tar.index"), index);
    }
    node.bucket.put("train-0.tar", shard(0, mixed));
    let (dataset, _) = node.open(100);
    assert_eq!(node.take_fetched_share(), 0.0);
    assert_eq!(
        dataset.get(SAMPLES - 1, None).unwrap().pixels.to_bytes()[0],
        3
    );
    let error = dataset.get(1, None).unwrap_err().to_string();
    assert!(
        error.contains("delete s3://data/train-0.tar.index"),
        "{error}"
    );
}

#[test]
fn counts_of_timm_save_the_scan_unless_the_shards_are_sorted() {
    for (class_of, scanned) in [
        (mixed as fn(usize) -> usize, 0.1..0.13),
        (sorted, 0.99..1.13),
    ] {
        let node = Node::new(class_of);
        node.put_info([SHARD_SAMPLES; SHARDS]);
        let (dataset, _) = node.open(100);
        assert!(scanned.contains(&node.take_fetched_share()));
        assert_whole_epoch(
            node.train(&dataset, &[0, 1, 2, 3], 0, 100).unwrap(),
            class_of,
        );
    }
}

#[test]
fn wrong_count_of_timm_is_named() {
    let node = Node::new(mixed);
    node.put_info([150, 149, 150, 150, 150, 150, 150, 150]);
    let error = node.open(100).0.get(150, None).unwrap_err().to_string();
    assert!(
        error.contains("150 images, but _info.json says 149"),
        "{error}"
    );
}

#[test]
fn cache_smaller_than_the_windows_still_works_if_a_block_fits() {
    let node = Node::new(mixed);
    node.put_info([SHARD_SAMPLES; SHARDS]);
    let train = |cache_mb| node.train(&node.open(cache_mb).0, &[0, 1], 23, cache_mb.into());
    assert_eq!(train(2).unwrap(), train(100).unwrap());
    let too_small = node
        .open(100)
        .1
        .open(&node.spec(1).data.unwrap(), None, None);
    let error = too_small.err().unwrap().to_string();
    assert!(error.contains("raise data.cache_mb"), "{error}");
}

/// For each data shard, the blocks and samples that it gets in an epoch. Each block has 1 MB.
fn epoch_order(
    block_samples: &[usize],
    window_blocks: u32,
    plan: EpochPlan,
    epoch: u32,
) -> Vec<Vec<(usize, u64)>> {
    let block_of = Vec::from_iter(
        (0..)
            .zip(block_samples)
            .flat_map(|(block, samples)| vec![block; *samples]),
    );
    let address = |block: &usize| {
        let block = Block {
            object: block.to_string().into(),
            bytes: 0..1_000_000,
            encoding: Encoding::Loose,
        };
        SampleRun::from(Address::item(&block, 0))
    };
    let order = WindowOrder::new(
        Blocks::new(block_of.iter().map(address), Some(window_blocks)).into(),
        plan,
        1,
    );
    let of_shard = |shard| {
        let mut samples = Vec::new();
        for request in training_requests(
            &plan,
            EpochIndex(epoch)..EpochIndex(epoch + 1),
            &[ShardIndex(shard)],
            StepIndex(0),
        ) {
            samples.extend(
                request
                    .positions
                    .clone()
                    .map(|position| order.sample_at(&request, position).0),
            );
        }
        samples
            .into_iter()
            .map(|sample| (block_of[sample as usize], sample))
            .collect()
    };
    (0..plan.data_shards()).map(of_shard).collect()
}

#[test]
fn order_is_frozen_and_differs_between_epochs() {
    let plan = EpochPlan::new(24, 7, 2).unwrap();
    let samples = |epoch| {
        Vec::from_iter(
            epoch_order(&[3; 8], 2, plan, epoch)[1]
                .iter()
                .map(|(_, sample)| *sample),
        )
    };
    assert_eq!(samples(0), [15, 20, 17, 18, 16, 19, 1, 0, 9, 10, 2, 11]);
    assert_ne!(samples(0), samples(1));
}

#[test]
fn full_batches_leave_out_other_samples_in_each_pass() {
    let plan = EpochPlan::with_full_batches(23, 6, 2).unwrap();
    let mut seen = BTreeSet::new();
    for pass in 0..8 {
        let samples = BTreeSet::from_iter(epoch_order(&[23], 1, plan, pass).concat());
        assert_eq!(samples.len(), 18);
        seen.extend(samples);
    }
    assert_eq!(seen.len(), 23);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn epoch_has_each_sample_once_and_few_blocks_in_use_at_a_time(
        blocks in prop::collection::vec(1..12_usize, 10..40),
        (window, batch, shards) in (1..6_u32, 1..50_u64, 1..6_u32),
    ) {
        let total = blocks.iter().sum::<usize>() as u64;
        let order = epoch_order(&blocks, window, EpochPlan::new(total, batch, shards).unwrap(), 3);
        let mut samples = Vec::from_iter(order.iter().flatten().map(|(_, sample)| *sample));
        samples.sort_unstable();
        assert_eq!(samples, Vec::from_iter(0..total));
        let used = |part: &[(usize, u64)]| BTreeSet::from_iter(part.iter().map(|(block, _)| *block));
        let fetched: usize = order.iter().map(|shard| used(shard).len()).sum();
        assert!(fetched < blocks.len() + shards as usize);
        for shard in &order {
            let (before, after) = shard.split_at(shard.len() / 2);
            assert!(used(before).intersection(&used(after)).count() <= window as usize);
        }
    }
}
