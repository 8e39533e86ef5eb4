//! Tests of shards and index files as people make them.

use super::*;
use crate::raw::parse_shard;

/// The samples without their URLs, and the notes. Both must be the same for a local copy.
fn read(shards: &[Vec<u8>]) -> Result<(Value, String), String> {
    let node = Node::new(sorted);
    for (number, shard) in shards.iter().enumerate() {
        node.bucket.put(&format!("odd-{number}.tar"), shard.clone());
    }
    let read = |train: String| {
        let data = node.try_open_raw(json!({"train": train}));
        let data = data.map_err(|error| error.to_string())?;
        let samples = (0..data.fingerprint().train_samples).map(|index| {
            let mut sample = unpickle(&data.sample(Split::Train, index).unwrap().pickle);
            sample.as_object_mut().unwrap().remove("__url__").unwrap();
            sample
        });
        Ok((Value::from_iter(samples), data.notes().join("\n")))
    };
    let local = node.local("");
    let from_disk: Result<_, String> = read(format!("{local}odd-*.tar"));
    let streamed = read(url("odd-*.tar"));
    let as_streamed = from_disk.map(|(samples, notes)| (samples, notes.replace(&local, &url(""))));
    assert_eq!(as_streamed.as_ref().ok(), streamed.as_ref().ok());
    streamed
}

#[track_caller]
fn check(members: &[(&str, &str)], expected: &Value, note: &str) {
    let (samples, notes) = read(&[tar_with(members)]).unwrap();
    assert_eq!(samples, *expected);
    assert!(
        notes.contains(note) && notes.is_empty() == note.is_empty(),
        "{notes}"
    );
}

#[track_caller]
fn check_error(shard: Vec<u8>, expected: &str) {
    let error = read(&[shard]).unwrap_err();
    assert!(
        error.contains("odd-") && error.contains(expected),
        "{error}"
    );
}

#[test]
fn members_of_a_sample_may_be_in_any_order_and_junk_is_ignored() {
    let long = format!("v1.0/{}", "b".repeat(200));
    let (mask, image) = (format!("{long}.seg.png"), format!("{long}.jpg"));
    let members = [
        ("a.JPG", "1"),
        ("._a.jpg", "macOS"),
        ("a.seg.png", "2"),
        ("README", "text"),
        ("__meta__/b.txt", "text"),
        (mask.as_str(), ""),
        (image.as_str(), "4"),
    ];
    let expected = json!([
        {"__key__": "a", "jpg": "1", "seg.png": "2"},
        {"__key__": long, "jpg": "4", "seg.png": ""},
    ]);
    check(&members, &expected, "");
}

#[test]
fn scattered_members_are_joined_but_a_reused_key_is_another_sample() {
    let members = [
        ("a.jpg", "1"),
        ("b.jpg", "2"),
        ("b.txt", "3"),
        ("a.txt", "4"),
    ];
    let expected = json!([
        {"__key__": "a", "jpg": "1", "txt": "4"},
        {"__key__": "b", "jpg": "2", "txt": "3"},
    ]);
    check(&members, &expected, "the key \"a\" are not adjacent");
    let expected = json!([
        {"__key__": "a", "txt": "1"}, {"__key__": "b", "txt": "2"}, {"__key__": "a", "txt": "3"},
    ]);
    check(
        &[("a.txt", "1"), ("b.txt", "2"), ("a.txt", "3")],
        &expected,
        "",
    );
}

#[test]
fn missing_members_and_keys_with_dots_are_read_and_named() {
    let expected = json!([{"__key__": "a", "jpg": "1", "txt": "2"}, {"__key__": "b", "jpg": "3"}]);
    let note = "\"txt\" is missing from 1 of its 2 samples, such as \"b\"";
    check(
        &[("a.jpg", "1"), ("a.txt", "2"), ("b.jpg", "3")],
        &expected,
        note,
    );
    let expected = json!([{"__key__": "cat", "1.jpg": "1", "2.jpg": "2"}]);
    let note = "a key ends at the first dot, so the sample \"cat\" has a member \"1.jpg\"";
    check(&[("cat.1.jpg", "1"), ("cat.2.jpg", "2")], &expected, note);
}

#[test]
fn empty_shards_are_named_and_skipped_unless_all_are_empty() {
    let shards = [Vec::new(), tar_with(&[("a.txt", "1")]), tar_with(&[])];
    let (samples, notes) = read(&shards).unwrap();
    assert_eq!(samples, json!([{"__key__": "a", "txt": "1"}]));
    assert_eq!(notes.matches("it has no samples").count(), 2, "{notes}");
    check_error(tar_with(&[]), "data.train has no samples");
}

#[test]
fn unreadable_shards_name_the_cause() {
    let shard = tar_with(&[("a.txt", &"1".repeat(2_000))]);
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(&shard).unwrap();
    check_error(gzip.finish().unwrap(), "compressed with gzip");
    check_error(shard[..1_024].to_vec(), "truncated");
    check_error(b"<html>".repeat(200), "not a tar archive");
    check_error(
        tar_with(&[("a.txt", "1"), ("a.TXT", "2")]),
        "\"a.txt\" twice",
    );
}

#[test]
fn shard_that_would_be_read_in_part_is_refused() {
    let shard = tar_with(&[("a.txt", "1"), ("b.txt", "2")]);
    check_error(shard.repeat(2), "concatenated archives");
    check_error(shard[..1_024].to_vec(), "probably truncated");
}

#[test]
fn all_listed_urls_are_read_although_they_have_a_query() {
    let spec = Node::new(sorted).raw_spec(json!({
        "train": "http://[::1]/a-{0..1}.tar?download=1::http://[::1]/a-3.tar?role=a::b",
    }));
    let expected = [
        "http://[::1]/a-{0..1}.tar?download=1",
        "http://[::1]/a-3.tar?role=a::b",
    ];
    assert_eq!(spec.data_locations(), expected.map(Path::new));
}

#[test]
fn shards_of_one_name_in_several_folders_are_all_read() {
    let node = Node::new(sorted);
    let names = ["part=0/data.tar", "part=1/data.tar"];
    for name in names {
        node.bucket.put(name, tar_with(&[("a.txt", name)]));
    }
    let data = node.open_raw(json!({"train": names.map(url).join("::")}));
    for (index, name) in (0..).zip(names) {
        let sample = data.sample(Split::Train, index).unwrap();
        assert_eq!(unpickle(&sample.pickle)["txt"], name);
    }
}

#[test]
fn deeply_nested_schema_is_refused_without_overflowing_the_stack() {
    // Version 1, and a list of 2^17 groups, each of which has the next as its only child.
    let mut footer = b"\x15\x02\x19\xfc\x80\x80\x08".to_vec();
    footer.extend(b"\x48\x01a\x15\x02\x00".repeat(1 << 17));
    let length = (footer.len() as u32).to_le_bytes();
    let file = [&b"PAR1"[..], &footer[..], &length[..], &b"PAR1"[..]].concat();
    let error = parse_shard("a.parquet", &file, None).unwrap_err();
    assert!(error.to_string().contains("more than 64 deep"), "{error}");
}

#[test]
fn many_nested_columns_side_by_side_are_read() {
    let columns = (0..100).map(|number| (format!("column{number}"), json!({"values": [number]})));
    let row: Value = columns.collect();
    let file = parquet_file(std::slice::from_ref(&row), &json!({})).unwrap();
    let rows = parse_shard("a.parquet", &file, None).unwrap();
    assert_eq!(unpickle(&rows[0]), row);
}

#[test]
fn rows_have_only_the_selected_columns() {
    let node = node();
    let data = node.open_raw(json!({"train": url(TABLES)}));
    let columns = ["objects", "caption"].map(str::to_owned);
    let selected = data.select_columns(Split::Train, |_| Ok::<_, ()>(Some(columns.to_vec())));
    selected.unwrap();
    let mut expected = row(2);
    expected.as_object_mut().unwrap().remove("image");
    let sample = data.sample(Split::Train, 2).unwrap();
    assert_eq!(unpickle(&sample.pickle), expected);
}

#[test]
fn columns_that_are_not_selected_are_not_downloaded() {
    let node = node();
    let fetched_bytes = |columns: Option<Vec<String>>| {
        let data = node.open_raw(json!({"train": url(TABLES)}));
        let selected = data.select_columns(Split::Train, |_| Ok::<_, ()>(columns.clone()));
        selected.unwrap();
        node.bucket.take_reads();
        let plan = plan_for(&data, Batching::EverySample);
        let all = collect(&batches(&data, plan, &ALL_SHARDS, 0));
        let samples = all.iter().flat_map(|batch| &batch.samples);
        let numbers = std::collections::BTreeSet::from_iter(samples.map(number_in));
        assert_eq!(numbers.len(), SHARDS * SHARD_SAMPLES);
        let reads = node.bucket.take_reads().into_iter();
        reads.map(|(_, range)| range.end - range.start).sum::<u64>()
    };
    let selected = fetched_bytes(Some(vec!["objects".to_owned()]));
    let whole = fetched_bytes(None);
    assert!(4 * selected < whole, "{selected} of {whole} bytes");
}

#[test]
fn folder_must_have_one_split_in_one_format() {
    let node = Node::new(sorted);
    let error = |train: String| {
        let opened = node.try_open_raw(json!({"train": train}));
        opened.err().unwrap().to_string()
    };
    assert!(error(url("")).contains("several splits"));
    assert!(error(url("train-*.tar::s3://data/train-1.tar")).contains("names it twice"));
    node.bucket.delete("test-0.tar");
    let table = parquet_file(&[row(0)], &json!({})).unwrap();
    node.bucket.put("train-0.parquet", table);
    assert!(error(node.local("")).contains("both tar shards and Parquet files"));
}

#[test]
fn outdated_index_file_is_ignored_or_named_and_never_misread() {
    let node = Node::new(sorted);
    let members = [("a.txt", "1"), ("b.txt", "2"), ("b.cls", "3")];
    node.bucket.put("odd.tar", tar_with(&members));
    node.write_raw_indexes();
    let index = node.bucket.get("odd.tar.raw.index").unwrap();
    let same_size = tar_with(&[("a.txt", "1"), ("b.txt", "2"), ("c.txt", "3")]);
    let error = parse_shard("odd.tar", &same_size, Some(&index)).unwrap_err();
    assert!(error.to_string().contains("--raw --force"), "{error}");

    let samples = || {
        node.open_raw(json!({"train": url("odd.tar")}))
            .estimated_samples(Split::Train)
    };
    node.bucket.put("odd.tar", tar_with(&members[..1]));
    assert_eq!(samples(), 1);
    node.bucket.put("odd.tar", same_size);
    node.bucket
        .put("odd.tar.raw.index", index[..index.len() / 2].to_vec());
    assert_eq!(samples(), 3);
}

#[test]
fn index_file_that_hides_a_whole_shard_is_named() {
    let node = Node::new(sorted);
    let shard = tar_with(&[("a.txt", "1")]);
    let index = json!({"raw": {"is_scan": true, "bytes": shard.len(), "runs": []}});
    node.bucket.put("odd-0.tar", shard.clone());
    node.bucket.put("odd-1.tar", shard);
    node.bucket
        .put("odd-1.tar.raw.index", index.to_string().into_bytes());
    let notes = node.open_raw(json!({"train": url("odd-*.tar")})).notes();
    assert!(notes.concat().contains("lists no samples"), "{notes:?}");
}

proptest! {
    #[test]
    fn runs_parsed_alone_have_the_members_that_the_scan_found(
        names in prop::collection::vec("[a-e]\\.[x-z]", 0..12),
    ) {
        let members = Vec::from_iter(names.iter().map(|name| (name.as_str(), name.as_str())));
        match parse_shard("a.tar", &tar_with(&members), None) {
            Ok(samples) => {
                // Two entries of each sample are its key and its URL.
                let count = |sample: &Vec<u8>| unpickle(sample).as_object().unwrap().len() - 2;
                prop_assert_eq!(samples.iter().map(count).sum::<usize>(), names.len());
            }
            Err(error) => prop_assert!(error.to_string().contains("twice in a row"), "{}", error),
        }
    }
}
