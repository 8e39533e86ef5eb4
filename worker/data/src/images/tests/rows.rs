//! Crops of which only their own rows are decoded.

use convoy_common::order::SplitMix64;

use super::*;
use crate::images::pack::jpeg;
use crate::images::rows::Rows;

/// Soft shapes with noise.
fn photograph((width, height): (u32, u32)) -> Vec<u8> {
    let mut noise = SplitMix64::new(7);
    let pixel = |place: u32| {
        let (x, y) = (place % width, place / width);
        let [noise, ..] = noise.draw().to_le_bytes();
        let shape = |x: u32, y: u32| (x * x / 90 + 3 * y + u32::from(noise) / 4) as u8;
        [shape(x, y), shape(y, x), shape(x + y, y)]
    };
    (0..width * height).flat_map(pixel).collect()
}

fn view(augment: AugmentSpec) -> View {
    let mut spec = spec("/train".into(), None);
    spec.augment = augment;
    View::of(images(&mut spec.clone()), &spec)
}

#[test]
fn crop_has_the_pixels_that_a_whole_image_gives_it() {
    let crops = view(AugmentSpec {
        random_resized_crop: Some([0.05, 1.0]),
        flip: true,
        ..AugmentSpec::default()
    });
    let mut shorter = 0;
    for size in [(100, 300), (301, 203), (64, 64), (17, 400)] {
        let bytes = jpeg(&photograph(size), size).unwrap();
        let whole = decode(&bytes).unwrap();
        assert_eq!(Rows::of(&bytes).unwrap().size(), size);
        for position in 0..100 {
            let draws = || Some(Draws::of(1, 2, StepIndex(3), position));
            let expected = crops.of_image(&whole, draws()).unwrap();
            assert!(
                crops.of_file(&bytes, draws()).unwrap() == expected.into(),
                "{size:?}, {position}"
            );
        }
        let rows = Rows::of(&bytes).unwrap();
        let (cut, first) = rows.cut(size.1 / 2..size.1 / 2 + 1);
        shorter += u32::from(first > 0 && 2 * cut.len() < bytes.len());
    }
    assert_eq!(shorter, 3, "all but the smallest");
}

#[test]
fn other_images_are_decoded_whole() {
    let image = DynamicImage::from(image::RgbImage::new(40, 40));
    for format in [ImageFormat::Jpeg, ImageFormat::Png] {
        assert!(Rows::of(&encoded(&image, format)).is_none());
    }
    let bytes = jpeg(&photograph((40, 60)), (40, 60)).unwrap();
    for length in 0..bytes.len() {
        assert!(Rows::of(&bytes[..length]).is_none(), "{length}");
    }
}
