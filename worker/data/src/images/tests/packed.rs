//! Images in archives and tables.

use std::io::Write as _;

use tar::{Builder, Header};

use super::*;

pub(super) fn pack(path: &Path, files: &[(&str, Vec<u8>)]) {
    let mut archive = Builder::new(fs::File::create(path).unwrap());
    for (name, bytes) in files {
        let mut header = Header::new_gnu();
        header.set_size(bytes.len() as u64);
        archive.append_data(&mut header, name, &bytes[..]).unwrap();
    }
    archive.finish().unwrap();
}

fn png(colour: Rgb<u8>) -> Vec<u8> {
    encoded(&plain(colour), ImageFormat::Png)
}

/// Two shards with two samples each, labelled by number.
fn shards(folder: &Path) {
    for number in 0..2 {
        let label = |class: u32| class.to_string().into_bytes();
        let samples = [
            ("0.png", png(RED)),
            ("0.cls", label(0)),
            ("._0.png", vec![1]),
            ("1.json", b"{\"label\": 1}".to_vec()),
            ("1.png", png(BLUE)),
        ];
        pack(&folder.join(format!("train-000{number}.tar")), &samples);
    }
}

fn opened(train: PathBuf, test: PathBuf) -> Splits {
    open(&spec(train, Some(test)), None).unwrap()
}

fn labels(split: &dyn Dataset) -> Vec<Option<u32>> {
    (0..split.len())
        .map(|index| split.get(index, None).unwrap().label)
        .collect()
}

#[test]
fn shards_are_found_by_folder_pattern_and_numbers() {
    let folder = tempfile::tempdir().unwrap();
    shards(folder.path());
    let path = |name: &str| folder.path().join(name);
    for name in ["", "train-*.tar", "train-{0000..0001}.tar"] {
        let splits = opened(path(name), path("train-0000.tar"));
        assert_eq!(labels(&*splits.train), [0, 1, 0, 1].map(Some), "{name}");
        assert_eq!(splits.test.len(), 2);
        assert_eq!(splits.train.class_names(), ["0", "1"]);
        let red = splits.train.get(0, None).unwrap();
        assert!(
            red.pixels.to_bytes()[0] > 190,
            "{:?}",
            &red.pixels.to_bytes()[..3]
        );
    }
    fs::write(path("classes.txt"), "\u{feff}red\r\nblue \r\n\r\n").unwrap();
    let splits = opened(path(""), path("train-0001.tar"));
    assert_eq!(splits.train.class_names(), ["red", "blue"]);
    fs::write(path("classes.txt"), "<!DOCTYPE html>\n<html>\n</html>\n").unwrap();
    let splits = opened(path(""), path("train-0001.tar"));
    assert_eq!(splits.train.class_names(), ["0", "1"]);
}

#[test]
fn packed_folders_of_classes_are_their_labels() {
    let folder = tempfile::tempdir().unwrap();
    let archive = folder.path().join("photos.tar");
    let files = [
        ("photos/red/a.png", png(RED)),
        ("photos/blue/deep/b.png", png(BLUE)),
        ("photos/README.txt", b"photos".to_vec()),
    ];
    pack(&archive, &files);
    let splits = opened(archive.clone(), archive);
    assert_eq!(splits.train.class_names(), ["blue", "red"]);
    assert_eq!(labels(&*splits.train), [Some(1), Some(0)]);
}

#[track_caller]
fn refused(path: PathBuf, expected: &str) {
    let error = open(&spec(path, None), None).err().unwrap().to_string();
    assert!(error.contains(expected), "{error}");
}

#[test]
fn archives_that_cannot_be_used_are_told_with_the_cure() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name);
    shards(folder.path());
    refused(path("train-{0000..0002}.tar"), "there is no");
    refused(path("valid-*.tar"), "there is no such file or folder");
    fs::write(path("packed.tar"), [0x1f, 0x8b, 8, 0]).unwrap();
    refused(path("packed.tar"), "gunzip it first");
    fs::write(path("photos.ZIP"), b"PK\x03\x04").unwrap();
    refused(path("photos.ZIP"), "it is no whole zip archive");
    fs::write(path("photos.7z"), b"7z").unwrap();
    refused(path("photos.7z"), "unpack this archive");
    let whole = fs::read(path("train-0000.tar")).unwrap();
    fs::write(path("cut.tar"), &whole[..600]).unwrap();
    refused(path("cut.tar"), "cut off");
    fs::write(path("text.tar"), "x".repeat(2_000)).unwrap();
    refused(path("text.tar"), "it is no tar archive");
    pack(&path("bare.tar"), &[("a.png", png(RED))]);
    refused(path("bare.tar"), "beside each other");
    fs::remove_file(path("train-0001.tar")).unwrap();
    fs::rename(path("train-0000.tar"), path("val-0.tar")).unwrap();
    for other in ["packed.tar", "cut.tar", "text.tar"] {
        fs::remove_file(path(other)).unwrap();
    }
    fs::rename(path("bare.tar"), path("train-0.tar")).unwrap();
    refused(path(""), "\"train*.tar\", \"val*.tar\"");
}

/// Both are written by `testdata/tables.py`.
pub(super) const TABLE: &str = include_str!("../../../testdata/images.hex");
pub(super) const MANIFEST: &str = include_str!("../../../testdata/manifest.hex");

pub(super) fn bytes(hexadecimal: &str) -> Vec<u8> {
    let digits: Vec<u8> = hexadecimal
        .chars()
        .filter_map(|digit| digit.to_digit(16))
        .map(|digit| digit as u8)
        .collect();
    digits
        .chunks(2)
        .map(|pair| 16 * pair[0] + pair[1])
        .collect()
}

#[test]
fn tables_of_hugging_face_are_unpacked_once() {
    let folder = tempfile::tempdir().unwrap();
    let table = folder.path().join("data/train-00000-of-00001.parquet");
    fs::create_dir(table.parent().unwrap()).unwrap();
    fs::write(&table, bytes(TABLE)).unwrap();
    for _ in 0..2 {
        let splits = opened(folder.path().to_path_buf(), table.clone());
        assert_eq!(splits.train.class_names(), ["red", "blue"]);
        assert_eq!(labels(&*splits.train), [0, 1, 1].map(Some));
    }
    let unpacked = table.with_file_name("train-00000-of-00001.parquet.tar");
    let before = fs::metadata(&unpacked).unwrap().modified().unwrap();
    opened(table.clone(), table.clone());
    assert_eq!(fs::metadata(&unpacked).unwrap().modified().unwrap(), before);
    let mut file = fs::File::create(&table).unwrap();
    file.write_all(&bytes(TABLE)[..200]).unwrap();
    refused(table, "can't be used");
}

#[test]
fn manifest_may_be_a_parquet_file() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("metadata.parquet"), bytes(MANIFEST)).unwrap();
    for (name, colour) in [("a.png", RED), ("b.png", BLUE)] {
        fs::write(folder.path().join(name), png(colour)).unwrap();
    }
    let here = folder.path().to_path_buf();
    let splits = opened(here.clone(), here);
    assert_eq!(splits.train.class_names(), ["blue", "red"]);
    assert_eq!(labels(&*splits.train), [Some(1), Some(0)]);
}

#[test]
fn packed_images_are_the_same_images_and_smaller_where_that_is_wanted() {
    let folder = tempfile::tempdir().unwrap();
    let (photos, out) = (folder.path().join("photos"), folder.path().join("packed"));
    two_classes(&photos.join("train"));
    two_classes(&photos.join("val"));
    let packing = |shard_bytes, longest_side| crate::Packing {
        shard_bytes,
        longest_side,
    };
    let told = std::cell::Cell::new(0);
    let pack = |out: &Path, packing| {
        crate::pack(&recognised(&photos), out, packing, &|| {
            told.set(told.get() + 1)
        })
    };
    let splits = pack(&out, packing(1, None)).unwrap();
    assert_eq!(told.get(), 40);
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
    let packed = open(&recognised(&out).into(), None).unwrap();
    assert_eq!(packed.train.class_names(), ["blue", "red"]);
    for index in 0..20 {
        let sample = packed.train.get(index, None).unwrap();
        let is_red = sample.pixels.to_bytes()[0] > 128;
        assert_eq!(sample.label, Some(u32::from(is_red)));
    }
    let error = pack(&out, packing(1 << 30, Some(10)))
        .unwrap_err()
        .to_string();
    assert!(error.contains("name another folder"), "{error}");
    let out = folder.path().join("smaller");
    pack(&out, packing(1 << 30, Some(10))).unwrap();
    let splits = opened(out.join("train-000000.tar"), out.join("test-*.tar"));
    assert_eq!(splits.train.len(), 20);
}
