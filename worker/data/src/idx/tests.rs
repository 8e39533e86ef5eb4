use std::path::{Path, PathBuf};

use convoy_common::spec::DataSpec;
use proptest::prelude::*;
use tempfile::TempDir;

use super::*;
use crate::splits::open;
use crate::synthetic::{FileCompression, IdxFiles, SyntheticDataset, write_idx_dataset};

const CLASSES: u32 = 4;

/// 12 training and 8 test images of 8 x 8 pixels.
fn small_dataset(folder: &Path) -> IdxFiles {
    write_idx_dataset(folder, 12, 8, 8, CLASSES, 5).unwrap()
}

/// Writes a valid dataset, modifies it, and returns the error from opening it.
fn error_after(change: impl FnOnce(&IdxFiles)) -> String {
    let folder = tempfile::tempdir().unwrap();
    let files = small_dataset(folder.path());
    change(&files);
    open_error(&files.data_spec(), CLASSES)
}

fn open_error(spec: &DataSpec, classes: u32) -> String {
    match open(spec, Some(classes)) {
        Ok(_) => panic!("opening should fail"),
        Err(error) => error.to_string(),
    }
}

fn change_bytes(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = std::fs::read(path).unwrap();
    change(&mut bytes);
    std::fs::write(path, bytes).unwrap();
}

fn set_bytes(path: &Path, start: usize, new: &[u8]) {
    change_bytes(path, |bytes| {
        bytes[start..start + new.len()].copy_from_slice(new)
    });
}

#[track_caller]
fn assert_contains(error: &str, parts: &[&str]) {
    for part in parts {
        assert!(error.contains(part), "{part:?} is missing from: {error}");
    }
}

#[test]
fn written_samples_are_read_back() {
    let folder = tempfile::tempdir().unwrap();
    let files = small_dataset(folder.path());
    let splits = open(&files.data_spec(), Some(CLASSES)).unwrap();
    let images = std::fs::read(&files.train_images).unwrap();
    assert_eq!((splits.train.len(), splits.test.len()), (12, 8));
    assert_eq!(
        splits.train.shape(),
        ImageShape {
            channels: 1,
            height: 8,
            width: 8
        }
    );
    assert_eq!(splits.train.classes(), CLASSES);
    for index in 0..12 {
        let sample = splits.train.get(index, None).unwrap();
        assert_eq!(
            sample.pixels.to_bytes(),
            &images[16 + 64 * index..16 + 64 * (index + 1)]
        );
        assert_eq!(sample.label, Some(index as u32 % CLASSES));
    }
    assert!(matches!(
        splits.train.get(12, None),
        Err(DataError::NoSuchSample {
            index: 12,
            samples: 12
        })
    ));
}

#[test]
fn missing_file_error_has_the_spec_key_and_a_hint() {
    let error = error_after(|files| std::fs::remove_file(&files.test_labels).unwrap());
    assert_contains(
        &error,
        &[
            "data.test_labels",
            "t10k-labels-idx1-ubyte",
            "does not exist",
            "cargo xtask quickstart",
        ],
    );
}

#[test]
fn folder_instead_of_a_file_is_rejected() {
    let error = error_after(|files| {
        std::fs::remove_file(&files.train_images).unwrap();
        std::fs::create_dir(&files.train_images).unwrap();
    });
    assert_contains(&error, &["data.train_images", "not a regular file"]);
}

#[test]
fn truncated_images_are_reported_with_both_sizes() {
    let error = error_after(|files| change_bytes(&files.train_images, |bytes| bytes.truncate(700)));
    assert_contains(
        &error,
        &["data.train_images", "truncated", "784 bytes", "700"],
    );
}

#[test]
fn truncated_header_is_reported_with_both_sizes() {
    let cut_to = |length| {
        error_after(|files| change_bytes(&files.train_images, |bytes| bytes.truncate(length)))
    };
    assert_contains(&cut_to(15), &["needs 16 bytes, but the file has 15;"]);
    assert_contains(&cut_to(3), &["needs 16 bytes, but the file has 3;"]);
    assert_contains(&cut_to(0), &["needs 16 bytes, but the file has 0;"]);
}

#[test]
fn trailing_bytes_are_rejected() {
    let error = error_after(|files| change_bytes(&files.test_images, |bytes| bytes.push(0)));
    assert_contains(
        &error,
        &[
            "data.test_images",
            "declares 528 bytes, but the file has 529",
        ],
    );
}

#[test]
fn wrong_magic_shows_the_bytes_found() {
    let error = error_after(|files| set_bytes(&files.train_images, 0, b"\x89PNG"));
    assert_contains(&error, &["not an IDX file", "[89, 50, 4e, 47]"]);
}

#[test]
fn gzip_under_a_plain_name_is_recognised() {
    let error = error_after(|files| set_bytes(&files.train_images, 0, &[0x1f, 0x8b, 8, 0]));
    assert_contains(&error, &["gzip-compressed, so add .gz to its name"]);
}

#[test]
fn elements_other_than_bytes_are_rejected() {
    let error = error_after(|files| set_bytes(&files.train_images, 2, &[0x0d]));
    assert_contains(&error, &["IDX type 0x0d"]);
}

/// Replaces the header's `old` dimensions with `new`, keeping the data.
fn set_dimensions(path: &Path, old: usize, new: &[u32]) {
    change_bytes(path, |bytes| {
        let values = bytes.split_off(4 + 4 * old);
        bytes.truncate(3);
        bytes.push(new.len() as u8);
        bytes.extend(new.iter().flat_map(|side| side.to_be_bytes()));
        bytes.extend(values);
    });
}

#[test]
fn channel_dimension_may_come_first_or_last() {
    let folder = tempfile::tempdir().unwrap();
    let values = std::fs::read(small_dataset(folder.path()).train_images).unwrap()[16..].to_vec();
    // The same values are also images of 2 x 8 pixels with 4 channels.
    let planes = |index: usize| values[index % 16 * 4 + index / 16];
    for (shape, channels, first) in [
        ([8, 8, 1], 1, values[..64].to_vec()),
        ([1, 8, 8], 1, values[..64].to_vec()),
        ([4, 2, 8], 4, values[..64].to_vec()),
        ([2, 8, 4], 4, (0..64).map(planes).collect()),
    ] {
        let folder = tempfile::tempdir().unwrap();
        let files = small_dataset(folder.path());
        let dims = |samples: u32| [&[samples][..], &shape[..]].concat();
        set_dimensions(&files.train_images, 3, &dims(12));
        set_dimensions(&files.test_images, 3, &dims(8));
        let mut spec = files.data_spec();
        (spec.mean, spec.std) = (vec![0.5; channels], vec![0.5; channels]);
        let splits = open(&spec, Some(CLASSES)).unwrap();
        let actual = splits.train.shape();
        assert_eq!((actual.channels, actual.values()), (channels, 64));
        assert_eq!(
            splits.train.get(0, None).unwrap().pixels.to_bytes(),
            first,
            "{shape:?}"
        );
    }
    let error = error_after(|files| set_dimensions(&files.train_images, 3, &[1, 8, 12, 8]));
    assert_contains(
        &error,
        &["its samples are 8 x 12 x 8", "channels, which is at most 4"],
    );
}

#[test]
fn labels_are_independent_of_their_integer_type() {
    let folder = tempfile::tempdir().unwrap();
    let files = small_dataset(folder.path());
    let fingerprint = open(&files.data_spec(), Some(CLASSES))
        .unwrap()
        .fingerprint()
        .unwrap();
    let rewrite = |code: u8, columns: Option<u32>, value: fn(u8) -> Vec<u8>| {
        let folder = tempfile::tempdir().unwrap();
        let files = small_dataset(folder.path());
        change_bytes(&files.train_labels, |bytes| {
            let labels = bytes.split_off(8);
            bytes[2] = code;
            if let Some(columns) = columns {
                bytes[3] = 2;
                bytes.extend(columns.to_be_bytes());
            }
            bytes.extend(labels.into_iter().flat_map(value));
        });
        open(&files.data_spec(), Some(CLASSES)).map(|splits| splits.fingerprint().unwrap())
    };
    let i32s = |label: u8| i32::from(label).to_be_bytes().to_vec();
    let qmnist = |label: u8| [[0, 0, 0, label], [0, 0, 9, 9]].concat().repeat(4);
    assert_eq!(rewrite(9, None, |label| vec![label]).unwrap(), fingerprint);
    assert_eq!(
        rewrite(11, None, |label| vec![0, label]).unwrap(),
        fingerprint
    );
    assert_eq!(rewrite(12, None, i32s).unwrap(), fingerprint);
    assert_eq!(
        rewrite(8, Some(1), |label| vec![label]).unwrap(),
        fingerprint
    );
    assert_eq!(rewrite(12, Some(8), qmnist).unwrap(), fingerprint);
    let one_hot = rewrite(8, Some(4), |label| {
        (0..4).map(|index| u8::from(index == label)).collect()
    });
    assert_contains(
        &one_hot.unwrap_err().to_string(),
        &["4 numbers for each sample"],
    );
    let negative = rewrite(9, None, |_| vec![0xff]).unwrap_err().to_string();
    assert_contains(&negative, &["label -1 of sample 0 is out of range"]);
}

#[test]
fn little_endian_header_is_detected() {
    let swap_endianness = |path: &Path, dimensions: usize| {
        change_bytes(path, |bytes| {
            let header = &mut bytes[4..4 + 4 * dimensions];
            for number in header.as_chunks_mut::<4>().0 {
                number.reverse();
            }
        });
    };
    let labels = error_after(|files| swap_endianness(&files.train_labels, 1));
    assert_contains(
        &labels,
        &["data.train_labels", "little-endian", "struct.pack(\">I\""],
    );
    let images = error_after(|files| swap_endianness(&files.test_images, 3));
    assert_contains(&images, &["data.test_images", "little-endian"]);
}

#[test]
fn html_page_instead_of_data_is_detected() {
    let page = "<!DOCTYPE html>\n<html><title>403 Forbidden</title></html>";
    let error = error_after(|files| std::fs::write(&files.train_images, page).unwrap());
    assert_contains(
        &error,
        &["data.train_images", "an HTML page, \"403 Forbidden\""],
    );
}

#[test]
fn swapped_images_and_labels_are_recognised() {
    let folder = tempfile::tempdir().unwrap();
    let mut files = small_dataset(folder.path());
    std::mem::swap(&mut files.train_images, &mut files.train_labels);
    assert_contains(
        &open_error(&files.data_spec(), CLASSES),
        &[
            "data.train_images",
            "1 dimensions, but images have 3",
            "swapped?",
        ],
    );
}

#[test]
fn label_out_of_range_is_reported_with_its_index() {
    let error = error_after(|files| set_bytes(&files.test_labels, 8 + 5, &[4]));
    assert_contains(
        &error,
        &[
            "data.test_labels",
            "label 4 of sample 5",
            "model.classes = 4 allows 0 to 3",
        ],
    );
}

#[test]
fn fewer_labels_than_images_are_rejected() {
    let error = error_after(|files| {
        change_bytes(&files.train_labels, |bytes| {
            bytes.truncate(8 + 11);
            bytes[7] = 11;
        });
    });
    assert_contains(
        &error,
        &[
            "12 images",
            "11 labels",
            "train-images-idx3-ubyte",
            "train-labels-idx1-ubyte",
        ],
    );
}

#[test]
fn empty_split_is_rejected() {
    let error = error_after(|files| {
        change_bytes(&files.test_images, |bytes| {
            bytes.truncate(16);
            bytes[7] = 0;
        });
    });
    assert_contains(&error, &["data.test_images", "holds no samples"]);
}

#[test]
fn empty_and_huge_images_are_rejected() {
    let with_height =
        |height: u32| error_after(|files| set_bytes(&files.train_images, 8, &height.to_be_bytes()));
    assert_contains(&with_height(0), &["0 x 8 pixels"]);
    assert_contains(&with_height(5_000), &["5000 x 8 pixels", "4096 per side"]);
    assert_contains(&with_height(u32::MAX), &["4294967295 x 8 pixels"]);
}

#[test]
fn largest_dimensions_do_not_overflow() {
    let error = error_after(|files| {
        set_bytes(
            &files.train_images,
            4,
            &[0xff, 0xff, 0xff, 0xff, 0, 0, 0x10, 0, 0, 0, 0x10, 0],
        );
    });
    let expected = 16 + u64::from(u32::MAX) * 4_096 * 4_096;
    assert_contains(&error, &["truncated", &expected.to_string(), "784"]);
}

#[test]
fn splits_of_different_shapes_are_rejected() {
    let folder = tempfile::tempdir().unwrap();
    let mut files = small_dataset(&folder.path().join("a"));
    let other = write_idx_dataset(&folder.path().join("b"), 4, 8, 9, CLASSES, 5).unwrap();
    files.test_images = other.test_images;
    assert_contains(
        &open_error(&files.data_spec(), CLASSES),
        &["1 x 8 x 8", "1 x 9 x 9"],
    );
}

#[test]
fn normalisation_with_the_wrong_channel_count_is_rejected() {
    let folder = tempfile::tempdir().unwrap();
    let mut spec = small_dataset(folder.path()).data_spec();
    spec.std = vec![0.2; 3];
    assert_contains(
        &open_error(&spec, CLASSES),
        &["data.std must have one value", "expected 1, got 3"],
    );
}

#[test]
fn fingerprint_is_the_same_for_plain_and_compressed_files() {
    let folder = tempfile::tempdir().unwrap();
    let write = |name: &str, compression| {
        let dataset = SyntheticDataset {
            train_samples: 12,
            test_samples: 8,
            side_px: 8,
            classes: CLASSES,
            seed: 5,
            compression,
        };
        let files = dataset.write(&folder.path().join(name)).unwrap();
        open(&files.data_spec(), Some(CLASSES))
            .unwrap()
            .fingerprint()
            .unwrap()
    };
    let plain = write("plain", FileCompression::Plain);
    assert_eq!(plain, write("gz", FileCompression::Gzip));
    assert_eq!((plain.train_samples, plain.test_samples), (12, 8));
}

#[test]
fn fingerprint_changes_with_labels_and_swapped_splits() {
    let folder = tempfile::tempdir().unwrap();
    let files = small_dataset(folder.path());
    let fingerprint = |spec: &DataSpec| open(spec, Some(CLASSES)).unwrap().fingerprint().unwrap();
    let original = fingerprint(&files.data_spec());
    let mut swapped = files.clone();
    std::mem::swap(&mut swapped.train_images, &mut swapped.test_images);
    std::mem::swap(&mut swapped.train_labels, &mut swapped.test_labels);
    assert_ne!(
        fingerprint(&swapped.data_spec()).index_hash,
        original.index_hash
    );
    set_bytes(&files.train_labels, 8, &[3]);
    assert_ne!(
        fingerprint(&files.data_spec()).index_hash,
        original.index_hash
    );
}

struct FilePair {
    _folder: TempDir,
    images: PathBuf,
    labels: PathBuf,
}

fn write_pair(suffix: &str, images: &[u8], labels: &[u8]) -> FilePair {
    let folder = tempfile::tempdir().unwrap();
    let [images_path, labels_path] =
        ["images", "labels"].map(|name| folder.path().join(format!("{name}{suffix}")));
    std::fs::write(&images_path, images).unwrap();
    std::fs::write(&labels_path, labels).unwrap();
    FilePair {
        _folder: folder,
        images: images_path,
        labels: labels_path,
    }
}

/// Opens the files and reads all samples. Must not panic on any input.
fn open_and_read(files: &FilePair) -> Result<usize, DataError> {
    let images = NamedFile {
        key: "images",
        path: &files.images,
    };
    let labels = NamedFile {
        key: "labels",
        path: &files.labels,
    };
    let dataset = IdxDataset::open(&Files::default(), &images, &labels, Some(10))?;
    for index in 0..dataset.len() {
        let sample = dataset.get(index, None)?;
        assert_eq!(sample.pixels.len(), dataset.shape().values());
        assert!(sample.label.unwrap() < dataset.classes());
    }
    Ok(dataset.len())
}

/// Bytes that often get past the first checks.
fn almost_idx(dimensions: u8) -> impl Strategy<Value = Vec<u8>> {
    let dimension = prop_oneof![8 => 0u32..5, 1 => any::<u32>()];
    let header = proptest::collection::vec(dimension, usize::from(dimensions));
    (
        header,
        proptest::collection::vec(0u8..12, 0..80),
        any::<Option<(u8, u8)>>(),
    )
        .prop_map(move |(header, body, damage)| {
            let mut bytes = vec![0, 0, 8, dimensions];
            bytes.extend(header.iter().flat_map(|dimension| dimension.to_be_bytes()));
            bytes.extend(body);
            if let Some((offset, value)) = damage {
                let offset = usize::from(offset) % bytes.len();
                bytes[offset] = value;
            }
            bytes
        })
}

proptest! {
    #[test]
    fn arbitrary_bytes_never_panic(images: Vec<u8>, labels: Vec<u8>, gz: bool) {
        let _ = open_and_read(&write_pair(if gz { ".gz" } else { "" }, &images, &labels));
    }

    #[test]
    fn damaged_files_never_panic(
        images in almost_idx(3), labels in almost_idx(1), more_images in almost_idx(4), more_labels in almost_idx(2),
    ) {
        let _ = open_and_read(&write_pair("", &images, &labels));
        let _ = open_and_read(&write_pair("", &more_images, &more_labels));
    }

    #[test]
    fn valid_files_of_any_size_open(samples in 1u32..20, height in 1u32..6, width in 1u32..6) {
        let header = [[0, 0, 8, 3], samples.to_be_bytes(), height.to_be_bytes(), width.to_be_bytes()].concat();
        let images = [header, vec![7; (samples * height * width) as usize]].concat();
        let labels = [vec![0, 0, 8, 1], samples.to_be_bytes().to_vec(), vec![9; samples as usize]].concat();
        prop_assert_eq!(open_and_read(&write_pair("", &images, &labels)).unwrap(), samples as usize);
    }
}
