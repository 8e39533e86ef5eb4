//! Each change beside torchvision's.
//!
//! ```python
//! image = Image.fromarray(numpy.array([[[(6 * x + y) % 256, x * y // 7 + 30, 200 - 3 * x - 2 * y] for x in range(40)] for y in range(40)], "uint8"))
//! def weighed(image): v = numpy.asarray(image).astype("int64").flatten(); return (v * (numpy.arange(v.size) % 251 + 1)).sum()
//! weighed(torchvision.transforms.functional.equalize(image))
//! ```

use crate::images::{colours, filters, geometry, levels};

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
fn check(expected: u64, change: impl Fn(&mut [u8])) {
    let mut pixels = slope();
    change(&mut pixels);
    let found = weighed(&pixels);
    // A pixel whose place lies on an edge may be taken for its neighbour.
    assert!(
        found.abs_diff(expected) <= expected / 100_000,
        "{found} instead of {expected}"
    );
}

#[test]
fn images_are_moved_as_torchvision_moves_them() {
    check(63_215_314, |_| {});
    check(56_749_379, |pixels| {
        geometry::Frame::new(SIDE, SIDE).rotate(pixels, 20.0)
    });
    check(57_366_833, |pixels| {
        geometry::Frame::new(SIDE, SIDE).shear_x(pixels, 0.3)
    });
    check(55_965_848, |pixels| {
        geometry::Frame::new(SIDE, SIDE).shear_y(pixels, -0.2)
    });
    check(49_743_613, |pixels| {
        geometry::Frame::new(SIDE, SIDE).translate(pixels, [5.0, -3.0]);
    });
}

#[test]
fn colours_are_changed_as_torchvision_changes_them() {
    check(87_610_644, |pixels| colours::brighten(pixels, 1.45));
    check(60_862_672, |pixels| colours::saturate(pixels, 0.4));
    check(63_622_334, |pixels| colours::add_contrast(pixels, 1.45));
    check(58_732_512, |pixels| levels::posterize(pixels, 4));
    check(47_784_490, |pixels| levels::solarize(pixels, 100.0));
    check(63_900_185, levels::autocontrast);
    check(79_218_194, levels::equalize);
}

#[test]
fn images_are_blurred_and_sharpened_as_torchvision_does() {
    check(63_219_817, |pixels| filters::sharpen(pixels, SIDE, 1.9));
    check(63_174_075, |pixels| filters::sharpen(pixels, SIDE, 0.1));
    check(63_362_781, |pixels| filters::blur(pixels, SIDE, 1.3));
}
