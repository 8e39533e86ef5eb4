//! Fuzz targets for IDX and CIFAR dataset files, opened the way a job opens them.

use std::fs;
use std::io::Write;
use std::path::Path;

use convoy_common::spec::{DataFiles, DataSpec};
use convoy_data::synthetic::{
    IdxFiles, write_cifar10_dataset, write_cifar100_dataset, write_idx_dataset,
};
use convoy_data::{Dataset, open};
use flate2::Compression;
use flate2::write::GzEncoder;

use crate::script;

const CLASSES: u32 = 4;

/// An IDX input has several parts (see [`script`]). These kinds select the file that a part is
/// written to.
const IMAGES: u8 = 0;
const LABELS: u8 = 1;
const IMAGES_GZ: u8 = 2;

/// Uses the same files for the train and test splits.
pub(crate) fn fuzz_idx(bytes: &[u8]) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = |name: &str| folder.path().join(name);
    let mut images = path("images");
    for (kind, content) in script::parts(bytes) {
        let file = match kind % 3 {
            IMAGES => path("images"),
            LABELS => path("labels"),
            _gz => path("images.gz"),
        };
        fs::write(&file, content).expect("a file");
        if kind % 3 == IMAGES_GZ {
            images = file;
        }
    }
    let labels = path("labels");
    let files = IdxFiles {
        train_images: images.clone(),
        train_labels: labels.clone(),
        test_images: images,
        test_labels: labels,
    };
    open_and_check(&files.data_spec());
}

fn open_and_check(spec: &DataSpec) {
    match open(spec, Some(CLASSES)) {
        Ok(splits) => {
            assert_samples_valid(&*splits.train);
            assert_samples_valid(&*splits.test);
        }
        Err(error) => assert!(!error.to_string().is_empty()),
    }
}

fn assert_samples_valid(dataset: &dyn Dataset) {
    assert!(!dataset.is_empty());
    for index in 0..dataset.len() {
        let sample = dataset.get(index, None).expect("a sample below the length");
        assert_eq!(sample.pixels.len(), dataset.shape().values());
        assert!(
            sample.label.is_some_and(|label| label < CLASSES),
            "{:?}",
            sample.label
        );
    }
    assert!(dataset.get(dataset.len(), None).is_err());
}

pub(crate) fn idx_seeds() -> Vec<Vec<u8>> {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let files = write_idx_dataset(folder.path(), 5, 2, 8, CLASSES, 1).expect("a small dataset");
    let images = read(&files.train_images);
    let labels = read(&files.train_labels);
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(&images).expect("memory");
    let images_gz = encoder.finish().expect("memory");
    let input = |parts: &[(u8, &[u8])]| {
        let mut bytes = Vec::new();
        parts
            .iter()
            .for_each(|(kind, content)| script::add(&mut bytes, *kind, content));
        bytes
    };
    // Variants: images with an explicit channel dimension, and 32-bit labels.
    let images_with_channel = [
        &[0, 0, 8, 4],
        &images[4..16],
        &1u32.to_be_bytes(),
        &images[16..],
    ]
    .concat();
    let wide_labels = labels[8..].iter().flat_map(|label| [0, 0, 0, *label]);
    let wide_labels = [0, 0, 12, 1]
        .iter()
        .chain(&labels[4..8])
        .copied()
        .chain(wide_labels);
    let wide_labels: Vec<u8> = wide_labels.collect();
    vec![
        input(&[(LABELS, &wide_labels), (IMAGES, &images_with_channel)]),
        input(&[(LABELS, &labels), (IMAGES, &images)]),
        input(&[(LABELS, &labels), (IMAGES_GZ, &images_gz)]),
        // A .gz file with a decompressed copy already next to it.
        input(&[
            (LABELS, &labels),
            (IMAGES, &images),
            (IMAGES_GZ, &images_gz),
        ]),
    ]
}

fn read(path: &Path) -> Vec<u8> {
    fs::read(path).expect("a file that was just written")
}

const CIFAR_10: [&str; 6] = [
    "data_batch_1.bin",
    "data_batch_2.bin",
    "data_batch_3.bin",
    "data_batch_4.bin",
    "data_batch_5.bin",
    "test_batch.bin",
];
const CIFAR_100: [&str; 2] = ["train.bin", "test.bin"];

/// Uses the input as the content of every CIFAR-10 and CIFAR-100 file.
pub(crate) fn fuzz_cifar(bytes: &[u8]) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let write = |name: &str| fs::write(folder.path().join(name), bytes).expect("a file");
    CIFAR_10.into_iter().chain(CIFAR_100).for_each(write);
    let folder = folder.path().to_owned();
    let formats = [
        DataFiles::Cifar10 {
            folder: folder.clone(),
        },
        DataFiles::Cifar100 { folder },
    ];
    for files in formats {
        open_and_check(&DataSpec {
            files,
            mean: vec![0.5; 3],
            std: vec![0.5; 3],
            augment: Default::default(),
        });
    }
}

pub(crate) fn cifar_seeds() -> Vec<Vec<u8>> {
    let folder = tempfile::tempdir().expect("a temporary folder");
    write_cifar10_dataset(folder.path(), 5, 1, CLASSES, 1).expect("a small dataset");
    write_cifar100_dataset(folder.path(), 2, 1, CLASSES, 1).expect("a small dataset");
    [CIFAR_10[0], CIFAR_100[0]]
        .map(|name| read(&folder.path().join(name)))
        .to_vec()
}
