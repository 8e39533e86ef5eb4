//! Tests the JPEG fast paths: decoding only a crop, decoding at reduced size, and caching decoded
//! images.

use convoy_common::order::SplitMix64;
use image::metadata::Orientation;
use jpeg_encoder::{ColorType, Encoder, SamplingFactor};

use super::*;
use crate::Transform;
use crate::images::view::{DecodePurpose, DecodedImage};

/// A smooth image with a different colour in each corner.
fn gradient((width, height): (u32, u32)) -> DynamicImage {
    let pixel = |x: u32, y: u32| {
        [
            255 * x / width,
            255 * y / height,
            255 * x * y / width / height,
        ]
    };
    image::RgbImage::from_fn(width, height, |x, y| {
        pixel(x, y).map(|value| value as u8).into()
    })
    .into()
}

pub(super) fn subsampled_jpeg(
    image: &image::RgbImage,
    configure: fn(&mut Encoder<&mut Vec<u8>>),
) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut encoder = Encoder::new(&mut bytes, 90);
    encoder.set_sampling_factor(SamplingFactor::F_2_2);
    configure(&mut encoder);
    let (width, height) = (image.width() as u16, image.height() as u16);
    encoder
        .encode(image, width, height, ColorType::Rgb)
        .unwrap();
    bytes
}

fn cropping_spec(root: &Path, min_scale: f64) -> DataSpec {
    let mut spec = spec(root.to_path_buf(), Some(root.to_path_buf()));
    spec.augment.random_resized_crop = Some([min_scale, 1.0]);
    spec
}

fn cropping_view(min_scale: f64) -> View {
    let spec = cropping_spec(Path::new("/train"), min_scale);
    View::from_spec(images_mut(&mut spec.clone()), &spec)
}

fn sample_rng(position: u32) -> Option<SampleRng> {
    Some(SampleRng::new(1, 2, StepIndex(3), position.into()))
}

#[test]
fn reduced_crop_matches_full_decode_for_every_orientation() {
    let (view, image) = (cropping_view(0.1), gradient((203, 141)));
    for orientation in 1..=8 {
        let bytes = jpeg_with_orientation(&image, orientation);
        let mut upright = image.clone();
        upright.apply_orientation(Orientation::from_exif(orientation).unwrap());
        let (upright, full) = (
            upright.into_rgb8().into(),
            view.decode(&bytes, DecodePurpose::Training).unwrap(),
        );
        assert!(
            10 * full.memory_bytes() < DecodedImage::memory_bytes(&upright),
            "it is reduced"
        );
        for position in 0..12 {
            let actual = view.render_file(&bytes, sample_rng(position)).unwrap();
            assert_eq!(
                actual,
                view.render_decoded(&full, sample_rng(position)).unwrap()
            );
            let expected = view.render_decoded(&upright, sample_rng(position)).unwrap();
            let transform = Transform::evaluation(view.shape(), &[0.0; 3], &[1.0; 3]).unwrap();
            let pairs = transform
                .normalised(&actual)
                .into_iter()
                .zip(transform.normalised(&expected));
            let max_error = pairs
                .map(|(actual, expected)| (actual - expected).abs())
                .fold(0.0, f32::max);
            assert!(
                max_error < 0.04,
                "orientation {orientation}, {position}: {max_error}"
            );
        }
    }
}

#[test]
fn reduction_does_not_shift_images_with_partial_blocks() {
    let corner = |x, y| [if x < 120 && y < 130 { 255 } else { 0 }].into();
    let (view, image) = (
        cropping_view(1.0),
        image::GrayImage::from_fn(257, 257, corner),
    );
    let transform = Transform::evaluation(view.shape(), &[0.0; 3], &[1.0; 3]).unwrap();
    let mean =
        |pixels| transform.normalised(&pixels).iter().sum::<f32>() / view.shape().values() as f32;
    for orientation in 1..=8 {
        let mut upright = DynamicImage::from(image.clone());
        let actual = mean(
            view.render_file(&jpeg_with_orientation(&upright, orientation), None)
                .unwrap(),
        );
        upright.apply_orientation(Orientation::from_exif(orientation).unwrap());
        let expected = mean(
            view.render_decoded(&upright.into_rgb8().into(), None)
                .unwrap(),
        );
        assert!(
            (actual - expected).abs() < 0.004,
            "{orientation}: {actual}, {expected}"
        );
    }
}

/// Otherwise workers that have the image cached would train on different pixels than the others.
#[test]
fn crop_of_a_damaged_file_gives_the_same_pixels_or_error_as_a_full_decode() {
    let (image, mut noise) = (gradient((90, 110)).into_rgb8(), SplitMix64::new(3));
    let files = [
        subsampled_jpeg(&image, |_| {}),
        subsampled_jpeg(&image, |encoder| encoder.set_restart_interval(4)),
        subsampled_jpeg(&image, |encoder| encoder.set_progressive(true)),
    ];
    let (views, mut decoded) = ([0.01, 0.2].map(cropping_view), 0);
    for (position, file) in (0..600).zip(files.iter().cycle()) {
        let (view, mut bytes) = (&views[position as usize % 2], file.clone());
        for _ in 0..position % 5 {
            let [value, is_marker, ..] = noise.draw().to_le_bytes();
            let offset = 1 + noise.draw() as usize % (bytes.len() - 1);
            bytes[offset] = value;
            if is_marker < 64 {
                bytes[offset - 1] = 0xff;
            }
        }
        let full = view.decode(&bytes, DecodePurpose::Training);
        let expected = full.and_then(|full| view.render_decoded(&full, sample_rng(position)));
        assert!(
            view.render_file(&bytes, sample_rng(position)) == expected,
            "{position}"
        );
        decoded += u32::from(expected.is_ok());
    }
    assert!((300..600).contains(&decoded), "{decoded}");
}

#[test]
fn reduction_keeps_twice_the_output_size_and_enough_for_the_smallest_crop() {
    let bytes = encode_image(&gradient((160, 80)), ImageFormat::Jpeg);
    let width = |min_scale, purpose| {
        cropping_view(min_scale)
            .decode(&bytes, purpose)
            .unwrap()
            .into_rgb()
            .width()
    };
    assert_eq!(width(0.01, DecodePurpose::Evaluation), 40);
    assert_eq!(width(0.5, DecodePurpose::Training), 40);
    assert_eq!(width(0.05, DecodePurpose::Training), 80);
    assert_eq!(width(0.01, DecodePurpose::Training), 160);
    assert_eq!(width(0.5, DecodePurpose::Original), 160);
}

#[test]
fn cache_keeps_what_fits_and_changes_no_pixel() {
    let folder = TempDir::new().unwrap();
    for (index, name) in (1..).zip(["a/1.jpg", "a/2.jpg", "b/1.jpg", "b/2.jpg"]) {
        write(
            folder.path(),
            name,
            &jpeg_with_orientation(&gradient((50, 40)), 2 * index),
        );
    }
    let spec = cropping_spec(folder.path(), 0.01);
    // Each decoded image takes 6,000 bytes, so two fit in the cache.
    let [uncached, cached] = [0, 15_000].map(|bytes| {
        Files::default()
            .with_image_cache(bytes)
            .open(&spec, None, None)
            .unwrap()
            .train
    });
    for (position, index) in (0..20).zip((0..4).cycle()) {
        let [expected, actual] =
            [&uncached, &cached].map(|set| set.get(index, sample_rng(position)).unwrap().pixels);
        assert_eq!(actual, expected, "{position}");
    }
    fs::remove_dir_all(folder.path()).unwrap();
    let is_cached = [0, 1, 2, 3].map(|index| cached.get(index, sample_rng(0)).is_ok());
    assert_eq!(is_cached, [true, true, false, false]);
    assert!(uncached.get(0, sample_rng(0)).is_err());
}

#[test]
fn pixels_are_deinterleaved_at_any_width() {
    for width in 1..=9 {
        let image = image::RgbImage::from_fn(width, 1, |x, _| {
            [0, 100, 200].map(|base| base + x as u8).into()
        });
        let shape = crate::ImageShape {
            channels: 3,
            height: 1,
            width: width as usize,
        };
        let planes = View::raw(shape, AugmentSpec::default())
            .render_rgb(&image, None)
            .unwrap();
        let expected = [0, 100, 200].map(|base| Vec::from_iter(base..base + width as u8));
        assert_eq!(planes, expected.concat());
    }
}

#[test]
fn cmyk_and_grey_jpegs_decode_to_rgb() {
    use ColorType::{Cmyk, CmykAsYcck, Luma};
    let orange = [0, 128, 255, 51];
    for (colour, pixel, expected) in [
        (Cmyk, &orange[..], [204, 102, 0]),
        (CmykAsYcck, &orange, [204, 102, 0]),
        (Luma, &[77], [77; 3]),
    ] {
        let mut bytes = Vec::new();
        let encoder = Encoder::new(&mut bytes, 100);
        encoder.encode(&pixel.repeat(64), 8, 8, colour).unwrap();
        let actual = decode(&bytes).unwrap()[(3, 3)].0;
        let is_close = actual
            .iter()
            .zip(expected)
            .all(|(actual, expected)| actual.abs_diff(expected) <= 2);
        assert!(is_close, "{colour:?}: {actual:?}");
    }
}
