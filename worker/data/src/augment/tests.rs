//! Each change beside torchvision's.
//!
//! ```python
//! image = Image.fromarray(numpy.array([[[(6 * x + y) % 256, x * y // 7 + 30, 200 - 3 * x - 2 * y] for x in range(40)] for y in range(40)], "uint8"))
//! def weighed(image): v = numpy.asarray(image).astype("int64").flatten(); return (v * (numpy.arange(v.size) % 251 + 1)).sum()
//! weighed(torchvision.transforms.functional.equalize(image))
//! ```

use convoy_common::ids::StepIndex;

use super::*;

const SIDE: usize = 40;

fn slope() -> Vec<u8> {
    let pixel = |y: usize, x: usize| [(6 * x + y) % 256, x * y / 7 + 30, 200 - 3 * x - 2 * y];
    let row = |y| (0..SIDE).flat_map(move |x| pixel(y, x));
    (0..SIDE).flat_map(row).map(|value| value as u8).collect()
}

fn weighed(pixels: &[u8]) -> u64 {
    let weights = (1..=251).cycle();
    let values = pixels.iter().zip(weights);
    values
        .map(|(value, weight)| u64::from(*value) * weight)
        .sum()
}

#[track_caller]
fn check(expected: u64, change: impl Fn(&mut Canvas)) {
    let mut image = Canvas::new(slope(), SIDE);
    change(&mut image);
    let found = weighed(&image.pixels);
    // A pixel whose place lies on an edge may be taken for its neighbour.
    assert!(
        found.abs_diff(expected) <= expected / 100_000,
        "{found} instead of {expected}"
    );
}

#[test]
fn images_are_moved_as_torchvision_moves_them() {
    check(63_215_314, |_| {});
    check(56_749_379, |it| it.rotate(20.0));
    check(57_366_833, |it| it.shear_x(0.3));
    check(55_965_848, |it| it.shear_y(-0.2));
    check(49_743_613, |it| it.translate([5.0, -3.0]));
}

#[test]
fn colours_are_changed_as_torchvision_changes_them() {
    check(87_610_644, |it| colours::brighten(&mut it.pixels, 1.45));
    check(60_862_672, |it| colours::saturate(&mut it.pixels, 0.4));
    check(63_622_334, |it| colours::add_contrast(&mut it.pixels, 1.45));
    check(58_732_512, |it| levels::posterize(&mut it.pixels, 4));
    check(47_784_490, |it| levels::solarize(&mut it.pixels, 100.0));
    check(63_900_185, |it| levels::autocontrast(&mut it.pixels));
    check(79_218_194, |it| levels::equalize(&mut it.pixels));
}

#[test]
fn images_are_blurred_and_sharpened_as_torchvision_does() {
    check(63_219_817, |it| filters::sharpen(&mut it.pixels, SIDE, 1.9));
    check(63_174_075, |it| filters::sharpen(&mut it.pixels, SIDE, 0.1));
    check(63_362_781, |it| filters::blur(&mut it.pixels, SIDE, 1.3));
}

#[test]
fn colours_change_as_torchvisions_do() {
    let pixels = [[200_u8, 40, 20], [10, 30, 220], [128, 128, 128]].concat();
    let changed = |color_jitter, grayscale| {
        let spec = AugmentSpec {
            color_jitter,
            grayscale,
            ..AugmentSpec::default()
        };
        let mut image = Canvas::new(pixels.clone(), 3);
        apply(&mut image, &spec, &mut Draws::of(1, 2, StepIndex(3), 5));
        image.pixels
    };
    let jittered = |strengths| changed(Some(strengths), 0.0);
    assert_eq!(jittered([0.0; 4]), pixels);
    let hue = jittered([0.0, 0.0, 0.0, 0.5]);
    assert_ne!(hue, pixels);
    for (before, after) in pixels.chunks(3).zip(hue.chunks(3)) {
        let ends = |pixel: &[u8]| (pixel.iter().max().copied(), pixel.iter().min().copied());
        assert_eq!(
            ends(before),
            ends(after),
            "a turn of the hue keeps the brightest and the darkest value"
        );
    }
    let grey = changed(None, 1.0);
    // PIL.Image.new("RGB", (1, 1), (200, 40, 20)).convert("L").getpixel((0, 0)), and so on.
    assert_eq!(grey, [[86; 3], [46; 3], [128; 3]].concat());
}
