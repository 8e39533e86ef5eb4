//! Compares each augmentation with torchvision's, by a checksum. The expected values were computed
//! like this:
//!
//! ```python
//! image = Image.fromarray(numpy.array([[[(6 * x + y) % 256, x * y // 7 + 30, 200 - 3 * x - 2 * y] for x in range(40)] for y in range(40)], "uint8"))
//! def weighed(image): v = numpy.asarray(image).astype("int64").flatten(); return (v * (numpy.arange(v.size) % 251 + 1)).sum()
//! weighed(torchvision.transforms.functional.equalize(image))
//! ```

use convoy_common::ids::StepIndex;

use super::*;

const SIDE: usize = 40;

fn gradient_image() -> Vec<u8> {
    let pixel = |y: usize, x: usize| [(6 * x + y) % 256, x * y / 7 + 30, 200 - 3 * x - 2 * y];
    let row = |y| (0..SIDE).flat_map(move |x| pixel(y, x));
    (0..SIDE).flat_map(row).map(|value| value as u8).collect()
}

fn checksum(pixels: &[u8]) -> u64 {
    let weights = (1..=251).cycle();
    let values = pixels.iter().zip(weights);
    values
        .map(|(value, weight)| u64::from(*value) * weight)
        .sum()
}

#[track_caller]
fn check(expected: u64, augment: impl Fn(&mut Canvas)) {
    let mut image = Canvas::new(gradient_image(), SIDE);
    augment(&mut image);
    let actual = checksum(&image.pixels);
    // Allow for rounding: a source coordinate on a pixel boundary may select the neighbour.
    assert!(
        actual.abs_diff(expected) <= expected / 100_000,
        "{actual} instead of {expected}"
    );
}

#[test]
fn geometric_transforms_match_torchvision() {
    check(63_215_314, |_| {});
    check(56_749_379, |image| image.rotate(20.0));
    check(57_366_833, |image| image.shear_x(0.3));
    check(55_965_848, |image| image.shear_y(-0.2));
    check(49_743_613, |image| image.translate([5.0, -3.0]));
}

#[test]
fn colour_adjustments_match_torchvision() {
    check(87_610_644, |image| {
        colours::adjust_brightness(&mut image.pixels, 1.45)
    });
    check(60_862_672, |image| {
        colours::adjust_saturation(&mut image.pixels, 0.4)
    });
    check(63_622_334, |image| {
        colours::adjust_contrast(&mut image.pixels, 1.45)
    });
    check(58_732_512, |image| levels::posterize(&mut image.pixels, 4));
    check(47_784_490, |image| {
        levels::solarize(&mut image.pixels, 100.0)
    });
    check(63_900_185, |image| levels::autocontrast(&mut image.pixels));
    check(79_218_194, |image| levels::equalize(&mut image.pixels));
}

#[test]
fn blur_and_sharpen_match_torchvision() {
    check(63_219_817, |image| {
        filters::sharpen(&mut image.pixels, SIDE, 1.9)
    });
    check(63_174_075, |image| {
        filters::sharpen(&mut image.pixels, SIDE, 0.1)
    });
    check(63_362_781, |image| {
        filters::blur(&mut image.pixels, SIDE, 1.3)
    });
}

#[test]
fn color_jitter_and_grayscale_match_torchvision() {
    let pixels = [[200_u8, 40, 20], [10, 30, 220], [128, 128, 128]].concat();
    let augmented = |color_jitter, grayscale| {
        let spec = AugmentSpec {
            color_jitter,
            grayscale,
            ..AugmentSpec::default()
        };
        let mut image = Canvas::new(pixels.clone(), 3);
        apply(
            &mut image,
            &spec,
            &mut SampleRng::new(1, 2, StepIndex(3), 5),
        );
        image.pixels
    };
    let jittered = |strengths| augmented(Some(strengths), 0.0);
    assert_eq!(jittered([0.0; 4]), pixels);
    let hue = jittered([0.0, 0.0, 0.0, 0.5]);
    assert_ne!(hue, pixels);
    for (before, after) in pixels.chunks(3).zip(hue.chunks(3)) {
        let extremes = |pixel: &[u8]| (pixel.iter().max().copied(), pixel.iter().min().copied());
        assert_eq!(
            extremes(before),
            extremes(after),
            "a turn of the hue keeps the brightest and the darkest value"
        );
    }
    let grey = augmented(None, 1.0);
    // PIL.Image.new("RGB", (1, 1), (200, 40, 20)).convert("L").getpixel((0, 0)), and so on.
    assert_eq!(grey, [[86; 3], [46; 3], [128; 3]].concat());
}
