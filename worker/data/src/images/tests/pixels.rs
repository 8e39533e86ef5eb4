//! Tests the decoding of unusual, damaged and very large images.

use convoy_common::spec::{Interpolation, PixelsSpec};
use image::{GrayImage, Luma, RgbImage};

use super::*;
use crate::images::jpeg;
use crate::images::view::View;
use crate::synthetic::tiff;
use crate::{Layout, Pixels, Transform};

const SIZE: (u16, u16) = (8, 8);

/// TIFF tags and their values: PhotometricInterpretation (262) and SamplesPerPixel (277).
const GREY: [(u16, &[u16]); 2] = [(262, &[1]), (277, &[1])];

/// A TIFF file with these bytes in each pixel.
fn solid_tiff(pixel: &[u8], entries: &[(u16, &[u16])]) -> Vec<u8> {
    tiff(SIZE, &pixel.repeat(64), entries)
}

fn grey_tiff(pixel: &[u8], bits: u16, format: u16) -> Vec<u8> {
    solid_tiff(pixel, &[GREY[0], GREY[1], (258, &[bits]), (339, &[format])])
}

#[test]
fn all_tiff_layouts_decode_to_the_same_image() {
    let colour = |x: u32, y: u32| [(x + 20 * (y % 2)) as u8, y as u8 % 2, 7];
    let expected = RgbImage::from_fn(20, 18, |x, y| colour(x, y).into());
    let coordinates =
        |width: u32, height: u32| (0..height).flat_map(move |y| (0..width).map(move |x| (x, y)));
    let tile = |n: u32| {
        coordinates(16, 16)
            .map(move |(x, y)| colour(n % 2 * 16 + x, n / 2 % 2 * 16 + y)[n as usize / 4])
    };
    let offsets = Vec::from_iter((0..12).map(|n| 8 + 256 * n));
    let tiles: [(u16, &[u16]); 7] = [
        (273, &[]),
        (279, &[]),
        (284, &[2]),
        (322, &[16]),
        (323, &[16]),
        (324, &offsets),
        (325, &[256; 12]),
    ];
    let indexes = Vec::from_iter(coordinates(20, 18).map(|(x, y)| colour(x, y)[0]));
    let entry = |n: u32| 257 * u16::from(colour(n % 256 % 20, n % 256 / 20)[n as usize / 256]);
    let map = Vec::from_iter((0..768).map(entry));
    let rotated = Vec::from_iter(coordinates(18, 20).map(|(x, y)| colour(19 - y, x)[0]));
    let palette = [(262, &[3][..]), (277, &[1]), (320, &map)];
    let files = [
        tiff((20, 18), &Vec::from_iter((0..12).flat_map(tile)), &tiles),
        tiff((20, 18), &indexes, &palette),
        tiff((18, 20), &rotated, &[&palette[..], &[(274, &[6])]].concat()),
    ];
    for (number, file) in files.iter().enumerate() {
        assert!(decode(file).unwrap() == expected, "{number}");
    }
    assert_eq!(
        decode(&grey_tiff(&0.2_f32.to_le_bytes(), 32, 3)).unwrap()[(0, 0)].0,
        [51; 3]
    );
}

#[test]
fn float_images_are_augmented_like_8_bit_images() {
    let colour = |x: u32, y: u32| {
        Rgb([
            (40 + 4 * x) as u8,
            (40 + 5 * y) as u8,
            (90 + x * y % 50) as u8,
        ])
    };
    let file = encode_image(&RgbImage::from_fn(40, 30, colour).into(), ImageFormat::Png);
    let augment = AugmentSpec {
        random_resized_crop: Some([0.1, 1.0]),
        vertical_flip: true,
        rotation: 30.0,
        crop_padding: 3,
        flip: true,
        ..AugmentSpec::default()
    };
    let kinds = [
        (Interpolation::Bilinear, Layout::Nchw),
        (Interpolation::Bicubic, Layout::Nhwc),
    ];
    for (position, (filter, layout)) in (0..20).zip(kinds.into_iter().cycle()) {
        let [bytes, floats] = [vec![], vec![1, 2, 3]].map(|bands| {
            let pixels_spec = PixelsSpec {
                bands,
                ..PixelsSpec::default()
            };
            let view = View::uncropped([3, 12, 16], filter, augment.clone(), pixels_spec);
            let rng = || SampleRng::new(1, 2, StepIndex(3), position);
            let pixels = view.render_file(&file, Some(rng())).unwrap();
            assert_eq!(matches!(pixels, Pixels::Floats(_)), view.has_floats());
            let transform = Transform::training(view.shape(), &[], &[], &augment, 1).unwrap();
            let mut values = vec![0.0; pixels.len()];
            let transform = transform.with_layout(layout);
            transform.apply_pixels(&pixels, StepIndex(3), position, &mut values);
            // The path for tasks, where a second image gets the same placement.
            let image = view.decode(&file, view::DecodePurpose::Training).unwrap();
            let (first, placement) = view.render_placed(&image, Some(&mut rng())).unwrap();
            assert_eq!(view.render_paired(&image, &placement).unwrap(), first);
            let evaluation = Transform::evaluation(view.shape(), &[], &[]).unwrap();
            [values, evaluation.normalised(&first)].concat()
        });
        // The 8-bit path rounds after each of two resampling passes.
        let is_close = |(byte, float): (&f32, &f32)| (byte - float).abs() < 1.5 / 255.0 / 0.224;
        assert!(bytes.iter().zip(&floats).all(is_close), "{position}");
    }
}

#[test]
fn truncated_jpeg_with_an_end_marker_is_detected_and_still_decoded() {
    let image = RgbImage::from_fn(70, 50, |x, y| {
        Rgb([(x * y) as u8, (7 * x) as u8, (9 * y) as u8])
    });
    let files = [
        encode_image(&image.clone().into(), ImageFormat::Jpeg),
        encode_image(
            &DynamicImage::from(image.clone()).grayscale(),
            ImageFormat::Jpeg,
        ),
        jpeg_decoding::subsampled_jpeg(&image, |encoder| encoder.set_restart_interval(5)),
    ];
    for intact in files {
        assert!(!jpeg::lacks_blocks(&intact));
        for lost_bytes in [5, 100, intact.len() / 3] {
            let truncated = [&intact[..intact.len() - lost_bytes], &[0xff, 0xd9]].concat();
            let folder = TempDir::new().unwrap();
            write(folder.path(), "a/0.jpg", &intact);
            write(folder.path(), "b/0.jpg", &truncated);
            let data = spec(folder.path().into(), Some(folder.path().into()));
            let test = open(&data, None).unwrap().test;
            assert_eq!(
                [0, 1].map(|index| test.is_truncated(index)),
                [false, true],
                "{lost_bytes}"
            );
            assert!(test.get(1, None).is_ok());
        }
    }
}

#[test]
fn blank_pages_decode_and_oversized_images_are_rejected_from_their_header() {
    let png = |side: u32, rows: usize| {
        let mut bytes = Vec::new();
        let mut encoder = png::Encoder::new(&mut bytes, side, side);
        encoder.set_color(png::ColorType::Indexed);
        encoder.set_depth(png::BitDepth::One);
        encoder.set_palette(vec![255, 255, 255, 0, 0, 0]);
        let mut layout_case = encoder.write_header().unwrap();
        match rows {
            0 => layout_case
                .write_chunk(png::chunk::IDAT, &[0x78, 0x9c])
                .unwrap(),
            _ => layout_case
                .write_image_data(&vec![0; rows * rows / 8])
                .unwrap(),
        }
        drop(layout_case);
        bytes
    };
    // In Group 4, a row that equals the one above is a single bit; two end-of-line codes follow.
    let fax = [GREY[1], (262, &[0]), (258, &[1]), (259, &[4])];
    let slide = GrayImage::from_pixel(1800, 1800, Luma([255]));
    let pages = [
        png(1800, 1800),
        tiff(
            (3000, 3000),
            &[&[0xff; 375][..], &[0, 0x10, 1, 0]].concat(),
            &fax,
        ),
        encode_image(&slide.into(), ImageFormat::WebP),
    ];
    for page in pages {
        assert!(page.len() < 8_000, "{}", page.len());
        assert_eq!(decode(&page).unwrap()[(1799, 1799)].0, [255; 3]);
    }
    let reason = decode(&png(30_000, 0)).unwrap_err();
    assert!(
        reason.contains("30000x30000 pixels") && reason.contains("360000000"),
        "{reason}"
    );
}

#[test]
fn fax_codes_of_group_3_are_decoded() {
    // Two rows of two white, three black and three white pixels.
    let (row, eol) = ("0111101000", "000000000001");
    for (compression, options, bits) in [
        (2, 0, format!("{row}000000{row}")),
        (3, 0, format!("{eol}{row}{eol}{row}")),
        (3, 1, format!("{eol}1{row}{eol}0111")),
    ] {
        for (order, reorder) in [
            (1, std::convert::identity as fn(u8) -> u8),
            (2, u8::reverse_bits),
        ] {
            let byte = |bits: &[u8]| {
                (0..)
                    .zip(bits)
                    .map(|(offset, bit)| (bit - b'0') << (7 - offset))
                    .sum()
            };
            let code = Vec::from_iter(bits.as_bytes().chunks(8).map(byte).map(reorder));
            let entries: [(u16, &[u16]); 6] = [
                (258, &[1]),
                (259, &[compression]),
                (262, &[0]),
                (266, &[order]),
                (277, &[1]),
                (292, &[options]),
            ];
            let file = |rows| crate::synthetic::tiff((8, rows), &code, &entries);
            let grey = Vec::from_iter(decode(&file(2)).unwrap().pixels().map(|pixel| pixel[0]));
            assert_eq!(grey, [255, 255, 0, 0, 0, 255, 255, 255].repeat(2));
            assert!(decode(&file(3)).is_err());
        }
    }
}
