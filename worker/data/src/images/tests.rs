//! Tests of class folders and image decoding, and the helpers shared by all image dataset tests.

mod augmentation;
mod jpeg_decoding;
mod manifests;
mod packed;
mod pixels;
mod public_api;
mod remote;

use std::fs;
use std::io::Cursor;
use std::path::{Path, PathBuf};

use convoy_common::ids::StepIndex;
use convoy_common::spec::{AugmentSpec, DataFiles, DataSpec, ImagesSpec, OnBroken};
use image::{DynamicImage, ImageFormat, Rgb};
use tempfile::TempDir;

use super::decode::decode;
use super::view::View;
use super::*;
use crate::Dataset;
use crate::{ImageShape, SampleRng, Splits, open};

const RED: Rgb<u8> = Rgb([200, 40, 20]);
const BLUE: Rgb<u8> = Rgb([10, 30, 220]);

fn solid_image(colour: Rgb<u8>) -> DynamicImage {
    image::RgbImage::from_pixel(20, 16, colour).into()
}

fn encode_image(image: &DynamicImage, format: ImageFormat) -> Vec<u8> {
    let mut bytes = Cursor::new(Vec::new());
    image.write_to(&mut bytes, format).unwrap();
    bytes.into_inner()
}

fn write(folder: &Path, name: &str, bytes: &[u8]) {
    let path = folder.join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, bytes).unwrap();
}

/// Writes ten red and ten blue images in class folders.
fn write_two_classes(folder: &Path) {
    for number in 0..10 {
        for (class, colour) in [("red", RED), ("blue", BLUE)] {
            let png = encode_image(&solid_image(colour), ImageFormat::Png);
            write(folder, &format!("{class}/{number}.png"), &png);
        }
    }
}

fn spec(train: PathBuf, test: Option<PathBuf>) -> DataSpec {
    let images = ImagesSpec {
        image_size: Some(8),
        ..ImagesSpec::new(train, test)
    };
    DataSpec {
        files: DataFiles::Images(images),
        mean: Vec::new(),
        std: Vec::new(),
        augment: AugmentSpec::default(),
    }
}

fn images_mut(spec: &mut DataSpec) -> &mut ImagesSpec {
    let DataFiles::Images(images) = &mut spec.files else {
        unreachable!("`spec` makes no other");
    };
    images
}

#[track_caller]
fn open_error(spec: &DataSpec) -> String {
    open(spec, None).err().unwrap().to_string()
}

/// Names of the classes, and how many training samples each has.
fn class_counts(splits: &Splits) -> Vec<(String, usize)> {
    let train = &splits.train;
    let labels: Vec<_> = (0..train.len())
        .map(|index| train.get(index, None).unwrap().label.unwrap())
        .collect();
    let count = |label| labels.iter().filter(|other| **other == label).count();
    (0..)
        .zip(train.class_names())
        .map(|(label, name)| (name.clone(), count(label)))
        .collect()
}

#[test]
fn class_folders_ignore_hidden_and_non_image_files() {
    let folder = TempDir::new().unwrap();
    let root = folder.path().join("archive/photos");
    write_two_classes(&root);
    let jpeg = encode_image(&solid_image(RED), ImageFormat::Jpeg);
    for name in ["red/10.JPG", "red/more/11.jpeg"] {
        write(&root, name, &jpeg);
    }
    for name in [
        ".DS_Store",
        "Thumbs.db",
        "readme.txt",
        "red/.hidden.png",
        "red/notes.txt",
        "__MACOSX/red/._1.png",
        ".cache/x.png",
    ] {
        write(&root, name, b"no image");
    }
    fs::create_dir(root.join("empty")).unwrap();
    let test = folder.path().join("test");
    write_two_classes(&test);
    let splits = open(&spec(folder.path().join("archive"), Some(test)), None).unwrap();
    let named = |name: &str, count| (name.to_owned(), count);
    assert_eq!(class_counts(&splits), [named("blue", 10), named("red", 12)]);
    assert_eq!((splits.train.classes(), splits.test.len()), (2, 20));
}

#[test]
fn test_share_is_stable_when_files_are_added() {
    let folder = TempDir::new().unwrap();
    write_two_classes(folder.path());
    let mut spec = spec(folder.path().to_path_buf(), None);
    images_mut(&mut spec).test_share = Some(0.5);
    let files = || {
        let Splits { train, test, .. } = open(&spec, None).unwrap();
        let paths = |set: &dyn Dataset| Vec::from_iter((0..set.len()).map(|index| set.path(index)));
        (paths(&*train), paths(&*test))
    };
    let (train, test) = files();
    assert_eq!(train.len() + test.len(), 20);
    assert!((5..=15).contains(&test.len()), "{}", test.len());
    let png = encode_image(&solid_image(RED), ImageFormat::Png);
    write(folder.path(), "red/another.png", &png);
    let (new_train, new_test) = files();
    assert!(train.iter().all(|path| new_train.contains(path)));
    assert!(test.iter().all(|path| new_test.contains(path)));
}

#[test]
fn all_formats_and_pixel_types_decode_to_the_same_image() {
    let image = solid_image(RED);
    let assert_decodes_to_red = |bytes: &[u8], tolerance: u8| {
        let decoded = decode(bytes).unwrap();
        assert_eq!(decoded.dimensions(), (20, 16));
        for (actual, expected) in decoded.get_pixel(9, 9).0.iter().zip(RED.0) {
            assert!(
                actual.abs_diff(expected) <= tolerance,
                "{:?}",
                decoded.get_pixel(9, 9)
            );
        }
    };
    for format in [
        ImageFormat::Png,
        ImageFormat::Bmp,
        ImageFormat::Tiff,
        ImageFormat::WebP,
    ] {
        assert_decodes_to_red(&encode_image(&image, format), 0);
    }
    assert_decodes_to_red(&encode_image(&image, ImageFormat::Gif), 8);
    assert_decodes_to_red(&encode_image(&image, ImageFormat::Jpeg), 3);
    for kind in [
        DynamicImage::from(image.to_rgba8()),
        image.to_rgb16().into(),
        image.to_rgba16().into(),
    ] {
        assert_decodes_to_red(&encode_image(&kind, ImageFormat::Png), 0);
    }
    let grey = decode(&encode_image(&image.to_luma16().into(), ImageFormat::Png)).unwrap();
    let [red, green, blue] = grey.get_pixel(0, 0).0;
    assert!(red == green && green == blue);
}

/// Encodes a JPEG with the given EXIF orientation (tag 0x0112).
fn jpeg_with_orientation(image: &DynamicImage, orientation: u8) -> Vec<u8> {
    let plain = encode_image(image, ImageFormat::Jpeg);
    let mut exif = b"Exif\0\0MM\0\x2a\0\0\0\x08\0\x01\x01\x12\0\x03\0\0\0\x01\0".to_vec();
    exif.extend([orientation, 0, 0, 0, 0, 0, 0]);
    let length = u16::try_from(exif.len() + 2).unwrap().to_be_bytes();
    [&plain[..2], &[0xff, 0xe1], &length, &exif, &plain[2..]].concat()
}

#[test]
fn exif_orientation_is_applied() {
    let mut image = image::RgbImage::from_pixel(32, 16, BLUE);
    for x in 0..16 {
        (0..16).for_each(|y| image.put_pixel(x, y, RED));
    }
    let upright = decode(&jpeg_with_orientation(&image.into(), 6)).unwrap();
    assert_eq!(upright.dimensions(), (16, 32));
    assert!(upright.get_pixel(8, 4).0[0] > 150, "left is up now");
    assert!(upright.get_pixel(8, 28).0[2] > 150);
}

#[test]
fn test_images_are_centre_cropped_unless_already_the_right_size() {
    let folder = TempDir::new().unwrap();
    write_two_classes(folder.path());
    // The left half is white, as is a border that the 14-pixel centre crop removes.
    let mut image = image::RgbImage::from_pixel(16, 16, BLUE);
    for (x, y, pixel) in image.enumerate_pixels_mut() {
        if x < 8 || y == 0 || y == 15 || x == 15 {
            *pixel = Rgb([255; 3]);
        }
    }
    let png = encode_image(&image.clone().into(), ImageFormat::Png);
    write(folder.path(), "test/red/a.png", &png);
    let train = folder.path().to_path_buf();
    let test = Some(folder.path().join("test"));
    let mut spec = spec(train, test);
    let result = open(&spec, None);
    // `test` is inside the training folder, so it also counts as a class.
    assert!(result.is_ok());
    images_mut(&mut spec).image_size = Some(14);
    images_mut(&mut spec).resize = Some(16);
    let pixels = |spec: &DataSpec| {
        let splits = open(spec, None).unwrap();
        splits
            .test
            .get(0, None)
            .unwrap()
            .pixels
            .to_bytes()
            .into_owned()
    };
    let red_plane: Vec<u8> = pixels(&spec)[..14 * 14].to_vec();
    let expected = |x: usize| if x < 7 { 255 } else { 10 };
    assert_eq!(
        red_plane,
        (0..14 * 14)
            .map(|offset| expected(offset % 14))
            .collect::<Vec<_>>()
    );
    images_mut(&mut spec).image_size = Some(16);
    let whole = pixels(&spec);
    for channel in 0..3 {
        let plane: Vec<u8> = image.pixels().map(|pixel| pixel.0[channel]).collect();
        assert_eq!(whole[channel * 256..][..256], plane);
    }
}

#[test]
fn invalid_class_folders_are_rejected_with_a_hint() {
    let folder = TempDir::new().unwrap();
    let spec_at = |name: &str| spec(folder.path().join(name), None);
    let png = encode_image(&solid_image(RED), ImageFormat::Png);
    write(folder.path(), "flat/1.png", &png);
    assert!(open_error(&spec_at("flat")).contains("one folder per class, or write a metadata.csv"));
    write_two_classes(&folder.path().join("both/train"));
    write_two_classes(&folder.path().join("both/val"));
    let error = open_error(&spec_at("both"));
    assert!(
        error.contains("folder holds the splits \"train\", \"val\""),
        "{error}"
    );
    write(folder.path(), "none/a/readme.txt", b"");
    assert!(open_error(&spec_at("none")).contains("there are no images in it"));
    write(folder.path(), "one/a/1.png", &png);
    assert!(open_error(&spec_at("one")).contains("all images are of the class \"a\""));
    assert!(open_error(&spec_at("nowhere")).contains("there is no such file or folder"));
    let train = folder.path().join("both/train");
    write_two_classes(&folder.path().join("other"));
    write(folder.path(), "other/green/1.png", &png);
    let error = open_error(&spec(train.clone(), Some(folder.path().join("other"))));
    let expected = "the class \"green\" does not occur in the training data; the classes are \"blue\", \"red\"";
    assert!(error.contains(expected), "{error}");
    let three_classes = spec(folder.path().join("other"), None);
    let error = open(&three_classes, Some(2)).err().unwrap().to_string();
    assert!(
        error.contains("has 3 classes, but model.classes = 2"),
        "{error}"
    );
}

#[test]
fn decode_error_describes_what_the_file_contains() {
    let jpeg = encode_image(&solid_image(RED), ImageFormat::Jpeg);
    let truncated = &jpeg[..jpeg.len() - 20];
    let cases: [(&[u8], &str); 6] = [
        (b"\0\0\0\x18ftypheic\0\0\0\0", "convert it to JPEG"),
        (b"", "the file is empty"),
        (b"<html><title>Sign in</title></html>", "Sign in"),
        (
            b"version https://git-lfs.github.com/spec/v1\nsize 7\n",
            "LFS",
        ),
        (truncated, "the file is truncated"),
        (&[7; 100], "it is not an image of a known format"),
    ];
    for (bytes, expected) in cases {
        let error = decode(bytes).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    assert!(decode(&jpeg_with_orientation(&solid_image(RED), 1)).is_ok());
}

#[test]
fn broken_image_fails_the_job_or_is_a_sample_without_a_label() {
    let folder = TempDir::new().unwrap();
    write_two_classes(folder.path());
    let test = Some(folder.path().to_path_buf());
    let mut spec = spec(folder.path().to_path_buf(), test);
    write(
        folder.path(),
        "blue/0.png",
        b"\x89PNG\r\n\x1a\n and nothing else",
    );
    let first_sample = |spec: &DataSpec| {
        let splits = open(spec, None).unwrap();
        let sample = splits.train.get(0, None);
        sample.map(|sample| {
            (
                sample.label,
                sample.pixels.to_bytes().iter().all(|byte| *byte == 0),
            )
        })
    };
    let error = first_sample(&spec).unwrap_err().to_string();
    assert!(
        error.contains("blue/0.png") && error.contains("data.on_broken"),
        "{error}"
    );
    images_mut(&mut spec).on_broken = OnBroken::Skip;
    assert_eq!(first_sample(&spec).unwrap(), (None, true));
}
