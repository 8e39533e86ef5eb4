//! Tests `data.lazy_index`.

use super::*;
use crate::Splits;
use crate::stream::counted::CountedShard;
use crate::stream::{ExistingIndexes, IndexKind, write_indexes};

type ArchiveFiles = Vec<(String, Vec<u8>)>;

/// Each shard has 12 parts.
fn lazy_node(class_of: fn(usize) -> usize, rearrange: fn(&mut ArchiveFiles)) -> Node {
    let mut node = Node::new(class_of);
    node.data_keys = json!({"lazy_index": true, "shuffle_mb": 8});
    for key in node.bucket.keys() {
        node.rewrite(&key, rearrange);
    }
    node.write_indexes("s3://data");
    node.bucket.take_reads();
    node
}

impl Node {
    fn rewrite(&self, key: &str, rearrange: fn(&mut ArchiveFiles)) {
        let mut files = files_in(&self.bucket.get(key).unwrap());
        rearrange(&mut files);
        let mut archive = tar::Builder::new(Vec::new());
        for (name, content) in files {
            append(&mut archive, &name, &content).unwrap();
        }
        self.bucket.put(key, archive.into_inner().unwrap());
    }

    fn take_index_reads(&self) -> Vec<String> {
        let mut reads = self.bucket.take_reads();
        reads.retain(|(key, range)| {
            key.starts_with("train") && key.ends_with(".index") && range.end > 1
        });
        Vec::from_iter(reads.into_iter().map(|(key, _)| key))
    }

    fn pinning_error(&self) -> String {
        let store = Store::new(self.folder.path().into(), None);
        let listed = self.source().list(
            None,
            Delivery::InPlace,
            &store,
            &Stamps::default(),
            &Arc::default(),
        );
        listed.unwrap_err().to_string()
    }
}

#[test]
fn index_of_a_shard_is_read_once_and_only_when_its_samples_are() {
    let node = lazy_node(sorted, |_| {});
    let (dataset, _) = node.open(100);
    dataset.index_hash().unwrap();
    assert_eq!(node.take_index_reads(), ["train-0.tar.index"]);
    assert_eq!(dataset.get(SAMPLES - 1, None).unwrap().label, Some(3));
    assert_eq!(node.take_index_reads(), ["train-7.tar.index"]);
    assert_whole_epoch(node.train(&dataset, &[0, 1, 2, 3], 0, 100).unwrap(), sorted);
    assert_eq!(node.take_index_reads().len(), SHARDS - 1);
}

#[test]
fn parts_have_the_samples_of_the_full_index_wherever_labels_stand() {
    let label_first: fn(&mut ArchiveFiles) = |files| files.chunks_mut(2).for_each(<[_]>::reverse);
    let long_names: fn(&mut ArchiveFiles) = |files| {
        for (name, _) in files {
            name.insert_str(0, &"long".repeat(40));
        }
    };
    let labels_last: fn(&mut ArchiveFiles) =
        |files| files.sort_by_key(|(name, _)| name.ends_with(".cls"));
    for (rearrange, is_lazy) in [
        (label_first, true),
        (long_names, true),
        (labels_last, false),
    ] {
        let mut node = lazy_node(sorted, rearrange);
        let (lazy, _) = node.open(100);
        assert_eq!(lazy.as_streamed().unwrap().has_deferred_labels(), is_lazy);
        node.take_fetched_share();
        assert_whole_epoch(node.train(&lazy, &[0, 1, 2, 3], 0, 100).unwrap(), sorted);
        assert!(node.take_fetched_share() < 1.05);
        node.data_keys = json!({});
        let (full, _) = node.open(100);
        assert_ne!(lazy.index_hash().unwrap(), full.index_hash().unwrap());
        for index in (0..SAMPLES).step_by(7) {
            let sample = |dataset: &dyn Dataset| format!("{:?}", dataset.get(index, None).unwrap());
            assert_eq!(sample(&*lazy), sample(&*full));
        }
    }
}

#[test]
fn shard_with_a_missing_or_damaged_index_is_scanned_and_has_the_same_samples() {
    let node = lazy_node(mixed, |_| {});
    let expected = node.train(&node.open(100).0, &[1], 0, 100).unwrap();
    let (dataset, _) = node.open(100);
    node.bucket.delete("train-1.tar.index");
    node.bucket.put("train-2.tar.index", b"{".into());
    node.bucket.put("train-3.tar.index", Vec::new());
    assert_eq!(node.train(&dataset, &[1], 0, 100).unwrap(), expected);
    assert_whole_epoch(node.train(&dataset, &[0, 1, 2, 3], 0, 100).unwrap(), mixed);
}

#[test]
fn stale_index_of_the_right_size_is_named_and_its_cure_works() {
    let node = lazy_node(mixed, |_| {});
    node.rewrite("train-2.tar", |files| {
        files[0].1.resize(4_096, 0);
        files[200].1.resize(12_288, 0);
    });
    let (dataset, _) = node.open(100);
    let sample = 2 * SHARD_SAMPLES + 50;
    let address = "s3://data/train-2.tar";
    let error = dataset.get(sample, None).unwrap_err().to_string();
    assert!(
        error.contains(&format!("convoy data index --force {address}")),
        "{error}"
    );
    let environment = node.source().environment();
    write_indexes(
        Path::new(address),
        IndexKind::Images,
        ExistingIndexes::Replace,
        &environment,
        &Arc::default(),
    )
    .unwrap();
    assert_eq!(
        dataset.get(sample, None).unwrap().label,
        Some(mixed(sample) as u32)
    );
}

#[test]
fn read_of_an_index_waits_for_the_store() {
    for outage in [Outage::Unavailable, Outage::ExpiredToken] {
        let node = lazy_node(sorted, |_| {});
        let (dataset, files) = node.open(100);
        node.bucket.set_outage(Some(outage));
        let reader = std::thread::spawn(move || dataset.get(SAMPLES - 1, None).unwrap().label);
        eventually("the read names the outage", || {
            assert!(!reader.is_finished());
            files
                .wait_reason()
                .is_some_and(|reason| reason.contains("can't be read"))
        });
        node.bucket.set_outage(None);
        assert_eq!(reader.join().unwrap(), Some(3));
    }
}

fn shards_by_split(splits: &Splits) -> Vec<BTreeSet<String>> {
    let shards = |(_, split): (_, &dyn Dataset)| {
        let paths = (0..split.len()).map(|index| split.path(index).unwrap());
        BTreeSet::from_iter(paths.map(|path| path.parent().unwrap().display().to_string()))
    };
    splits.named().map(shards).collect()
}

#[test]
fn shares_take_the_same_whole_shards_with_any_kind_of_index() {
    let mut node = lazy_node(mixed, |_| {});
    node.data_keys =
        json!({"lazy_index": true, "test": null, "test_share": 0.3, "validation_share": 0.3});
    let open = |files: &Files| {
        shards_by_split(
            &files
                .open(&node.spec(100).data.unwrap(), None, None)
                .unwrap(),
        )
    };
    let (train, files) = node.open(100);
    assert!(train.as_streamed().unwrap().has_deferred_labels());
    let expected = open(&files.for_training());
    assert_eq!(expected.iter().flatten().count(), SHARDS);
    assert_eq!(BTreeSet::from_iter(expected.iter().flatten()).len(), SHARDS);

    // `convoy evaluate` lists all samples with their labels.
    node.bucket.delete("_info.json");
    let (_, files) = node.open(100);
    assert_eq!(open(&files), expected);
    assert_eq!(open(&files.for_training()), expected);

    for number in SHARDS..SHARDS + 3 {
        node.bucket
            .put(&format!("train-{number}.tar"), shard(number, mixed));
    }
    let grown = open(&node.open(100).1);
    assert!(
        expected
            .iter()
            .zip(grown)
            .all(|(before, after)| before.is_subset(&after))
    );
}

#[test]
fn share_is_refused_for_sorted_shards_and_for_too_few() {
    let mut node = lazy_node(sorted, |_| {});
    node.data_keys = json!({"lazy_index": true, "test": null, "test_share": 0.3});
    assert!(node.pinning_error().contains("sorted by class"));
    node.data_keys["train"] = "s3://data/test-0.tar".into();
    assert!(node.pinning_error().contains("too few shards for a"));
}

#[test]
fn written_counts_have_the_number_of_classes() {
    let node = lazy_node(sorted, |_| {});
    let mut spec = node.spec(100);
    spec.model.classes = None;
    node.serve(&spec);
    assert_eq!(node.take_index_reads(), ["train-0.tar.index"]);
}

#[test]
fn counts_that_lack_an_added_shard_or_are_invalid_get_a_warning() {
    let node = lazy_node(sorted, |_| {});
    node.bucket.put("train-8.tar", shard(8, mixed));
    let warnings = node.write_indexes("s3://data").warnings;
    assert!(warnings.concat().contains("does not list train-8.tar"));
    node.bucket.put("_info.json", b"{,}".into());
    let warnings = node.write_indexes("s3://data").warnings;
    assert!(warnings.concat().contains("is not JSON"));
    node.bucket.delete("_info.json");
    node.write_indexes("s3://data");
    assert_eq!(node.write_indexes("s3://data").warnings, [""; 0]);
}

#[test]
fn counts_without_parts_keep_their_released_format() {
    let json = br#"{"counted":{"bytes":4096,"images":2,"classes":3}}"#;
    let index = crate::stream::ShardIndex::parse(Path::new("a.tar"), json).unwrap();
    assert_eq!(index.to_json(), json);
}

proptest! {
    #[test]
    fn each_image_has_one_place_in_one_part(images in 1..300_usize, part_bytes in 1..1_000_000_u64) {
        let shard = CountedShard { bytes: 3_000 * images as u64, images, classes: 2, parts: None };
        let shard = shard.with_rounded_size().divided(part_bytes);
        prop_assert!(shard.is_consistent());
        let mut image = 0;
        for run in (0..shard.block_count()).map(|number| shard.run((), number)) {
            for item in 0..run.samples as usize {
                let address = shard.address(Path::new("a.tar"), image);
                prop_assert_eq!(address.block.encoding, run.encoding);
                prop_assert!(matches!(address.part, Part::Item(found) if found == item));
                image += 1;
            }
        }
        prop_assert_eq!(image, images);
    }
}
