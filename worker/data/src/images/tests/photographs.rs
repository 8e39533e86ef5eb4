//! JPEG files of which only a part is decoded, at a reduced size, or once for all epochs.

use convoy_common::order::SplitMix64;
use image::metadata::Orientation;
use jpeg_encoder::{ColorType, Encoder, SamplingFactor};

use super::*;
use crate::Transform;
use crate::images::view::{Decoded, Purpose};

/// Smooth, and different in every corner.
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

pub(super) fn subsampled(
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

fn cropping(root: &Path, share: f64) -> DataSpec {
    let mut spec = spec(root.to_path_buf(), Some(root.to_path_buf()));
    spec.augment.random_resized_crop = Some([share, 1.0]);
    spec
}

fn cropping_view(share: f64) -> View {
    let spec = cropping(Path::new("/train"), share);
    View::of(images(&mut spec.clone()), &spec)
}

fn draws(position: u32) -> Option<Draws> {
    Some(Draws::of(1, 2, StepIndex(3), position.into()))
}

#[test]
fn reduced_crop_of_a_turned_photograph_shows_what_the_whole_one_shows() {
    let (view, image) = (cropping_view(0.1), gradient((203, 141)));
    for orientation in 1..=8 {
        let bytes = held(&image, orientation);
        let mut upright = image.clone();
        upright.apply_orientation(Orientation::from_exif(orientation).unwrap());
        let (upright, whole) = (
            upright.into_rgb8().into(),
            view.decode(&bytes, Purpose::Training).unwrap(),
        );
        assert!(
            10 * whole.bytes() < Decoded::bytes(&upright),
            "it is reduced"
        );
        for position in 0..12 {
            let found = view.of_file(&bytes, draws(position)).unwrap();
            assert_eq!(found, view.of_decoded(&whole, draws(position)).unwrap());
            let expected = view.of_decoded(&upright, draws(position)).unwrap();
            let plain = Transform::evaluation(view.shape(), &[0.0; 3], &[1.0; 3]).unwrap();
            let pairs = plain
                .normalised(&found)
                .into_iter()
                .zip(plain.normalised(&expected));
            let off = pairs
                .map(|(found, expected)| (found - expected).abs())
                .fold(0.0, f32::max);
            assert!(off < 0.04, "orientation {orientation}, {position}: {off}");
        }
    }
}

#[test]
fn reduction_shifts_nothing_where_the_sides_are_no_multiples_of_a_block() {
    let corner = |x, y| [if x < 120 && y < 130 { 255 } else { 0 }].into();
    let (view, image) = (
        cropping_view(1.0),
        image::GrayImage::from_fn(257, 257, corner),
    );
    let plain = Transform::evaluation(view.shape(), &[0.0; 3], &[1.0; 3]).unwrap();
    let mean =
        |pixels| plain.normalised(&pixels).iter().sum::<f32>() / view.shape().values() as f32;
    for orientation in 1..=8 {
        let mut upright = DynamicImage::from(image.clone());
        let found = mean(view.of_file(&held(&upright, orientation), None).unwrap());
        upright.apply_orientation(Orientation::from_exif(orientation).unwrap());
        let expected = mean(view.of_decoded(&upright.into_rgb8().into(), None).unwrap());
        assert!(
            (found - expected).abs() < 0.004,
            "{orientation}: {found}, {expected}"
        );
    }
}

/// Or workers that have the image in their cache would train on other pixels than the rest.
#[test]
fn crop_of_a_damaged_file_has_the_pixels_or_the_error_of_the_whole_one() {
    let (image, mut noise) = (gradient((90, 110)).into_rgb8(), SplitMix64::new(3));
    let files = [
        subsampled(&image, |_| {}),
        subsampled(&image, |encoder| encoder.set_restart_interval(4)),
        subsampled(&image, |encoder| encoder.set_progressive(true)),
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
        let whole = view.decode(&bytes, Purpose::Training);
        let expected = whole.and_then(|whole| view.of_decoded(&whole, draws(position)));
        assert!(
            view.of_file(&bytes, draws(position)) == expected,
            "{position}"
        );
        decoded += u32::from(expected.is_ok());
    }
    assert!((300..600).contains(&decoded), "{decoded}");
}

#[test]
fn photograph_keeps_twice_the_pixels_that_are_seen_and_all_that_the_smallest_crop_needs() {
    let bytes = encoded(&gradient((160, 80)), ImageFormat::Jpeg);
    let width = |share, purpose| {
        cropping_view(share)
            .decode(&bytes, purpose)
            .unwrap()
            .into_rgb()
            .width()
    };
    assert_eq!(width(0.01, Purpose::Evaluation), 40);
    assert_eq!(width(0.5, Purpose::Training), 40);
    assert_eq!(width(0.05, Purpose::Training), 80);
    assert_eq!(width(0.01, Purpose::Training), 160);
    assert_eq!(width(0.5, Purpose::Original), 160);
}

#[test]
fn cache_keeps_what_fits_and_changes_no_pixel() {
    let folder = TempDir::new().unwrap();
    for (index, name) in (1..).zip(["a/1.jpg", "a/2.jpg", "b/1.jpg", "b/2.jpg"]) {
        write(folder.path(), name, &held(&gradient((50, 40)), 2 * index));
    }
    let spec = cropping(folder.path(), 0.01);
    // Each has 6,000 bytes.
    let [plain, cached] = [0, 15_000].map(|bytes| {
        Files::default()
            .with_image_cache(bytes)
            .open(&spec, None, None)
            .unwrap()
            .train
    });
    for (position, index) in (0..20).zip((0..4).cycle()) {
        let [expected, found] =
            [&plain, &cached].map(|set| set.get(index, draws(position)).unwrap().pixels);
        assert_eq!(found, expected, "{position}");
    }
    fs::remove_dir_all(folder.path()).unwrap();
    let is_kept = [0, 1, 2, 3].map(|index| cached.get(index, draws(0)).is_ok());
    assert_eq!(is_kept, [true, true, false, false]);
    assert!(plain.get(0, draws(0)).is_err());
}

#[test]
fn pixels_become_planes_whatever_their_number() {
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
            .of_image(&image, None)
            .unwrap();
        let expected = [0, 100, 200].map(|base| Vec::from_iter(base..base + width as u8));
        assert_eq!(planes, expected.concat());
    }
}

#[test]
fn inks_and_grey_become_their_colours() {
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
        let found = decode(&bytes).unwrap()[(3, 3)].0;
        let is_close = found
            .iter()
            .zip(expected)
            .all(|(found, expected)| found.abs_diff(expected) <= 2);
        assert!(is_close, "{colour:?}: {found:?}");
    }
}
