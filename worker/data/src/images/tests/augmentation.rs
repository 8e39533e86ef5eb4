//! Tests every augmentation on every dataset format.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;

use convoy_common::ids::{EpochIndex, ShardIndex};
use convoy_common::task::Task;
use serde_json::{Value, json};

use super::*;
use crate::batch::Buffers;
use crate::synthetic::{write_cifar10_dataset, write_idx_dataset};
use crate::{BatchMaker, BatchRequest, SampleOrdering, Split, Transform, open_for};

fn sample_rng(position: u64) -> SampleRng {
    SampleRng::new(1, 2, StepIndex(3), position)
}

/// Every augmentation that applies to a single image.
fn all_augmentations() -> Value {
    json!({
        "crop_padding": 2, "flip": true, "random_resized_crop": [0.3, 1.0], "vertical_flip": true,
        "color_jitter": [0.4, 0.4, 0.4, 0.1], "grayscale": 0.5, "rotation": 30.0,
        "gaussian_blur": 0.5, "autocontrast": 0.5, "equalize": 0.5, "rand_augment": [2, 9],
        "trivial_augment_wide": true,
    })
}

/// A small dataset in each format: IDX, CIFAR, class folders, an archive, a table, and a task.
fn formats(root: &Path) -> [(DataSpec, Option<Task>); 6] {
    let gradient = image::RgbImage::from_fn(60, 40, |x, y| {
        Rgb([4 * x as u8, 6 * y as u8, (x + y) as u8])
    });
    let png = encode_image(&gradient.into(), ImageFormat::Png);
    let mask = image::GrayImage::from_fn(60, 40, |x, y| [u8::from(x > y)].into());
    let mask = encode_image(&mask.into(), ImageFormat::Png);
    let classes = ["folders/a/0.png", "folders/b/0.png"];
    for name in [classes, ["task/images/0.png", "task/clean/0.png"]].concat() {
        write(root, name, &png);
    }
    write(root, "task/masks/0.png", &mask);
    write(root, "task/labels/0.txt", b"0 0.4 0.5 0.3 0.4");
    write(root, "a.parquet", &packed::from_hex(packed::TABLE));
    let archive = classes.map(|name| (name, png.clone()));
    packed::write_tar(&root.join("a.tar"), &archive);
    let task = json!({"inputs": [{"name": "again", "kind": "view"}], "targets": [
        {"name": "mask", "kind": "mask"},
        {"name": "boxes", "kind": "boxes", "length": 1, "nms_iou": 0.5},
        {"name": "clean", "kind": "image"},
    ]});
    let task = Task {
        images: [3, 20, 30],
        classes: 2,
        ..serde_json::from_value(task).unwrap()
    };
    let spec_at = |name| {
        let mut spec = spec(root.join(name), Some(root.join(name)));
        images_mut(&mut spec).image_size = Some(24);
        spec
    };
    let idx = write_idx_dataset(&root.join("idx"), 4, 4, 28, 2, 1).unwrap();
    let cifar = write_cifar10_dataset(&root.join("cifar"), 10, 4, 2, 1).unwrap();
    [
        (idx.data_spec(), None),
        (cifar, None),
        (spec_at("folders"), None),
        (spec_at("a.tar"), None),
        (spec_at("a.parquet"), None),
        (spec_at("task"), Some(task)),
    ]
}

/// For each of 16 steps, the digest of the images and targets of a training batch of one sample.
fn digests((spec, task): &(DataSpec, Option<Task>), augment: &Value) -> Vec<[u8; 32]> {
    let spec = DataSpec {
        augment: serde_json::from_value(augment.clone()).unwrap(),
        ..spec.clone()
    };
    let train = open_for(&spec, None, task.as_ref()).unwrap().train;
    let transform = match task {
        Some(_) => Transform::evaluation(train.shape(), &spec.mean, &spec.std),
        None => Transform::training(train.shape(), &spec.mean, &spec.std, &spec.augment, 7),
    };
    let ordering = SampleOrdering::Shuffled { seed: 7 };
    let maker = BatchMaker::new(train, transform.unwrap(), ordering).unwrap();
    let digest = |step| {
        let request = BatchRequest {
            split: Split::Train,
            epoch: EpochIndex(0),
            step: StepIndex(step),
            shard: ShardIndex(0),
            positions: 0..1,
        };
        let batch = maker.make(request, Buffers::default(), &AtomicBool::new(false));
        let batch = batch.unwrap();
        let values = batch.images.iter().chain(batch.fields.iter().flatten());
        let bytes: Vec<u8> = values.flat_map(|value| value.to_le_bytes()).collect();
        blake3::hash(&bytes).into()
    };
    (0..16).map(digest).collect()
}

/// If these digests change, bump `NUMERICS_VERSION`: resumed jobs would get different results.
#[test]
fn batches_are_bit_identical_to_earlier_releases() {
    let root = TempDir::new().unwrap();
    let formats = formats(root.path());
    let short_hashes = |formats: &[(DataSpec, Option<Task>)], augment: Value| {
        let hashes = formats
            .iter()
            .map(|format| blake3::hash(digests(format, &augment).as_flattened()));
        Vec::from_iter(hashes.map(|hash| hash.to_hex()[..8].to_owned())).join(" ")
    };
    let actual = [
        short_hashes(&formats, json!({})),
        short_hashes(&formats, json!({"crop_padding": 2, "flip": true})),
        short_hashes(&formats[2..], all_augmentations()),
    ];
    let golden = [
        "ed8f57f9 41067cf1 1aac4f98 1aac4f98 a10fcd33 8d1fdbd6",
        "17e33094 fc19e7ed 340324f4 340324f4 9c545731 c213ea5a",
        "1a00775e 1a00775e 244b305a 57b08aa9",
    ];
    assert_eq!(actual, golden);
}

#[test]
fn every_augmentation_varies_images_deterministically_in_every_format() {
    let root = TempDir::new().unwrap();
    let [idx, cifar, folders, archive, _solid_parquet, task] = formats(root.path());
    for format in [idx, cifar, folders, archive, task] {
        let plain = digests(&format, &json!({}));
        assert!(plain.iter().all(|digest| *digest == plain[0]));
        for (key, value) in all_augmentations().as_object().unwrap() {
            let augment = json!({key: value});
            let changed = digests(&format, &augment);
            assert_eq!(changed, digests(&format, &augment));
            let varies = changed.iter().any(|digest| *digest != changed[0]);
            let is_grey_already = key == "grayscale" && format.0.mean.len() == 1;
            assert_eq!(varies, !is_grey_already, "{key}, {:?}", format.0.files);
        }
    }
}

#[test]
fn vertical_flip_reverses_the_rows() {
    let root = TempDir::new().unwrap();
    for (mut spec, task) in formats(root.path()) {
        spec.augment.vertical_flip = true;
        let train = open_for(&spec, None, task.as_ref()).unwrap().train;
        let ImageShape { height, width, .. } = train.shape();
        let pixels = |rng| train.get(0, rng).unwrap().pixels.to_bytes().into_owned();
        let plain = pixels(None);
        let planes = plain.chunks(height * width);
        let rows: Vec<_> = planes.flat_map(|plane| plane.chunks(width).rev()).collect();
        let pixels: BTreeSet<_> = (0..20)
            .map(|position| pixels(Some(sample_rng(position))))
            .collect();
        assert!(pixels == [rows.concat(), plain].into(), "{:?}", spec.files);
    }
}

#[test]
fn raw_images_of_any_shape_are_augmented_with_their_channels_aligned() {
    let augment: AugmentSpec = serde_json::from_value(all_augmentations()).unwrap();
    for (channels, height, width) in [(1, 1, 1), (2, 1, 9), (3, 9, 2), (4, 5, 7)] {
        let shape = ImageShape {
            channels,
            height,
            width,
        };
        let view = View::raw(shape, augment.clone());
        let plane: Vec<u8> = (0..height * width).map(|offset| 7 * offset as u8).collect();
        for position in 0..50 {
            let pixels = view.render_planes(&plane.repeat(channels), &sample_rng(position));
            assert_eq!(pixels, pixels[..plane.len()].repeat(channels));
        }
    }
}
