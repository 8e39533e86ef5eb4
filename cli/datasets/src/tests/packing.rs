//! Tests packing images into shards.

use convoy_data::Splits;

use super::*;

fn open_splits(train: PathBuf, test: PathBuf) -> Splits {
    open(&spec(train, Some(test)), None).unwrap()
}

#[test]
fn packed_shards_can_be_read_back_with_and_without_downscaling() {
    let folder = tempfile::tempdir().unwrap();
    let (photos, out) = (folder.path().join("photos"), folder.path().join("packed"));
    write_two_classes(&photos.join("train"));
    write_two_classes(&photos.join("val"));
    let options = |shard_bytes, longest_side| crate::PackOptions {
        shard_bytes,
        longest_side,
    };
    let progress = std::cell::Cell::new(0);
    let pack = |out: &Path, options| {
        crate::pack(&recognised_spec(&photos), out, options, &|| {
            progress.set(progress.get() + 1)
        })
    };
    let splits = pack(&out, options(1, None)).unwrap();
    assert_eq!(progress.get(), 40);
    assert_eq!(
        splits
            .iter()
            .map(crate::PackedSplit::images)
            .collect::<Vec<_>>(),
        [20, 20]
    );
    let info: serde_json::Value =
        serde_json::from_slice(&fs::read(out.join("_info.json")).unwrap()).unwrap();
    assert_eq!(info["splits"]["train"]["num_samples"], 20);
    let first = &info["splits"]["test"]["filenames"][0];
    assert_eq!(first, "test-000000.tar");
    let packed = open(&recognised_spec(&out).into(), None).unwrap();
    assert_eq!(packed.train.class_names(), ["blue", "red"]);
    for index in 0..20 {
        let sample = packed.train.get(index, None).unwrap();
        let is_red = sample.pixels.to_bytes()[0] > 128;
        assert_eq!(sample.label, Some(u32::from(is_red)));
    }
    let error = pack(&out, options(1 << 30, Some(10)))
        .unwrap_err()
        .to_string();
    assert!(error.contains("choose another folder"), "{error}");
    let out = folder.path().join("smaller");
    pack(&out, options(1 << 30, Some(10))).unwrap();
    let splits = open_splits(out.join("train-000000.tar"), out.join("test-*.tar"));
    assert_eq!(splits.train.len(), 20);
}

#[test]
fn failed_packing_leaves_no_shard_and_no_index() {
    let folder = tempfile::tempdir().unwrap();
    let (photos, out) = (folder.path().join("photos"), folder.path().join("packed"));
    write_two_classes(&photos.join("train"));
    write_two_classes(&photos.join("val"));
    write(&photos, "val/red/0.png", b"broken");
    let options = PackOptions {
        shard_bytes: 1 << 30,
        longest_side: None,
    };
    pack(&recognised_spec(&photos), &out, options, &|| {}).unwrap_err();
    assert_eq!(out.read_dir().unwrap().count(), 0);
}
