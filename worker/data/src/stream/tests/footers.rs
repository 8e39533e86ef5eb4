//! Tests `data.lazy_index` with Parquet files.

use convoy_common::task::Task;

use super::parquet_writer::parquet_file;
use super::*;
use crate::stream::IndexOptions;

const NAMES: [&str; CLASSES] = ["pear", "apple", "lime", "fig"];

fn table(number: usize, label_of: impl Fn(usize) -> Value, names: &[&str]) -> Vec<u8> {
    let row = |sample: usize| {
        let image = json!({"bytes": grey_png(sample as u8)});
        json!({"image": image, "label": label_of(sample), "shelf": sorted(sample)})
    };
    let rows = Vec::from_iter((number * SHARD_SAMPLES..(number + 1) * SHARD_SAMPLES).map(row));
    let names = Some(names).filter(|names| !names.is_empty());
    parquet_file(&rows, &json!({"label": {"names": names}})).unwrap()
}

fn parquet_node(label_of: fn(usize) -> Value, names: &[&str]) -> Node {
    let mut node = Node::new(mixed);
    for number in 0..SHARDS {
        let key = format!("train-{number}.parquet");
        node.bucket.put(&key, table(number, label_of, names));
    }
    node.bucket.put("test-0.parquet", table(0, label_of, names));
    node.data_keys = json!({
        "train": "s3://data/train-*.parquet", "test": "s3://data/test-0.parquet", "lazy_index": true,
    });
    node
}

fn mixed_label(sample: usize) -> Value {
    mixed(sample).into()
}

/// Returns whether the footers sufficed.
fn assert_same_samples_as_with_a_full_index(node: &mut Node) -> bool {
    node.data_keys["lazy_index"] = false.into();
    let (full, _) = node.open(100);
    node.data_keys["lazy_index"] = true.into();
    let (lazy, _) = node.open(100);
    assert_eq!(lazy.class_names(), full.class_names());
    assert_eq!(lazy.len(), full.len());
    for index in (0..full.len()).step_by(7) {
        let sample = |dataset: &dyn Dataset| format!("{:?}", dataset.get(index, None).unwrap());
        assert_eq!(sample(&*lazy), sample(&*full));
    }
    let is_lazy = lazy.as_streamed().unwrap().has_deferred_labels();
    if is_lazy {
        let epoch = |dataset| node.train(dataset, &[0, 1, 2, 3], 0, 100).unwrap();
        assert_eq!(epoch(&lazy), epoch(&full));
    }
    is_lazy
}

#[test]
fn only_footers_are_read_before_the_first_sample() {
    let node = parquet_node(mixed_label, &NAMES);
    let (dataset, _) = node.open(100);
    dataset.index_hash().unwrap();
    let mut reads = node.bucket.take_reads();
    reads.retain(|(key, _)| key == "train-3.parquet");
    assert_eq!(reads.len(), 2, "the footer's length and itself: {reads:?}");
    assert_whole_epoch(node.train(&dataset, &[0, 1, 2, 3], 0, 100).unwrap(), mixed);
}

#[test]
fn footers_give_the_samples_classes_and_order_of_the_full_index() {
    let mut node = parquet_node(mixed_label, &NAMES);
    assert!(assert_same_samples_as_with_a_full_index(&mut node));
    node.data_keys["layout"] = "parquet".into();
    node.data_keys["labels"] = json!({"columns": {"label": ["shelf"]}});
    assert!(assert_same_samples_as_with_a_full_index(&mut node));
}

#[test]
fn labels_that_are_not_all_class_indexes_get_a_full_index() {
    let from_one: fn(usize) -> Value = |sample| (mixed(sample) + 1).into();
    let texts: fn(usize) -> Value = |sample| NAMES[mixed(sample)].into();
    for label_of in [from_one, texts] {
        let mut node = parquet_node(label_of, &[]);
        assert!(!assert_same_samples_as_with_a_full_index(&mut node));
    }
}

#[test]
fn one_file_with_unlabelled_rows_or_other_classes_gets_its_split_a_full_index() {
    let mut node = parquet_node(mixed_label, &NAMES);
    for odd_file in [
        table(5, |sample| json!(mixed(sample) as i64 - 1), &NAMES),
        table(5, |sample| json!(mixed(sample).checked_sub(1)), &NAMES),
        table(5, mixed_label, &["fig", "lime", "apple", "pear"]),
    ] {
        node.bucket.put("train-5.parquet", odd_file);
        assert!(!assert_same_samples_as_with_a_full_index(&mut node));
    }
}

#[test]
fn share_of_parquet_files_holds_out_the_same_rows_with_the_key() {
    let mut node = parquet_node(mixed_label, &NAMES);
    node.data_keys["test"] = Value::Null;
    assert!(!assert_same_samples_as_with_a_full_index(&mut node));
}

#[test]
fn each_split_below_a_root_is_judged_by_its_own_files() {
    let mut node = parquet_node(mixed_label, &[]);
    let from_one = table(0, |sample| json!(1 + sample % 3), &[]);
    node.bucket.put("train-x.parquet", from_one);
    node.data_keys = json!({
        "root": "s3://data", "layout": "parquet", "train": "train-{0..7}.parquet", "test": "train-x*.parquet",
    });
    assert!(assert_same_samples_as_with_a_full_index(&mut node));
    node.data_keys["train"] = "train-x.parquet".into();
    assert!(!assert_same_samples_as_with_a_full_index(&mut node));
}

#[test]
fn wrong_image_column_is_left_to_the_checks_of_the_full_index() {
    let mut node = parquet_node(mixed_label, &NAMES);
    node.data_keys["layout"] = "parquet".into();
    node.data_keys["labels"] = json!({"image_column": "photo"});
    assert!(!assert_same_samples_as_with_a_full_index(&mut node));
}

#[test]
fn network_that_takes_another_column_is_refused() {
    let node = parquet_node(mixed_label, &NAMES);
    let (_, files) = node.open(100);
    let data = node.spec(100).data.unwrap();
    let mut task = Task::classifier([3, 8, 8], CLASSES as u32);
    task.is_classifier = false;
    let splits = files.for_training().open(&data, None, Some(&task)).unwrap();
    let label = splits.train.get(999, None).unwrap().label;
    assert_eq!(label, Some(mixed(999) as u32));
    task.targets[0].name = "shelf".to_owned();
    let error = files.open(&data, None, Some(&task)).err().unwrap();
    assert!(error.to_string().contains("needs \"shelf\""), "{error}");
}

#[test]
fn check_lists_only_some_of_many_rows_and_estimates_their_number() {
    const FILES: usize = 48;
    let node = parquet_node(mixed_label, &NAMES);
    let file = node.bucket.get("train-0.parquet").unwrap();
    for number in 0..FILES {
        let key = format!("train-{number}.parquet");
        node.bucket.put(&key, file.clone());
    }
    let spec = node.spec(100);
    let options = IndexOptions {
        max_scanned_bytes: Some(u64::MAX),
        ..IndexOptions::from_spec(&spec)
    };
    let files = Files::default().streaming(
        &spec.data_locations(),
        spec.streaming().unwrap(),
        &options,
        &node.source().environment(),
        &Store::new(node.folder.path().into(), None),
    );
    let splits = files.unwrap().open(&spec.data.unwrap(), None, None);
    let train = splits.unwrap().train;
    assert!(train.len() < 4_000);
    let rows = (FILES * SHARD_SAMPLES) as u64;
    assert!(train.estimated_len().abs_diff(rows) <= 1);
    let label = train.get(SHARD_SAMPLES + 11, None).unwrap().label;
    assert_eq!(label, Some(mixed(11) as u32));
}
