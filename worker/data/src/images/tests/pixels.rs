//! Levels, bands and transparency, from the file to the network.

use convoy_common::spec::{Interpolation, PixelsSpec};
use image::{GrayImage, ImageBuffer, Luma, RgbImage, Rgba, RgbaImage};

use super::*;
use crate::images::{jpeg, view::View};
use crate::synthetic::tiff;
use crate::{ImageReader, Layout, Pixels, Transform};

const SIZE: (u16, u16) = (8, 8);
const GREY: [(u16, &[u16]); 2] = [(262, &[1]), (277, &[1])];

/// A TIFF file with these bytes in each pixel.
fn flat(pixel: &[u8], entries: &[(u16, &[u16])]) -> Vec<u8> {
    tiff(SIZE, &pixel.repeat(64), entries)
}

fn grey(pixel: &[u8], bits: u16, format: u16) -> Vec<u8> {
    flat(pixel, &[GREY[0], GREY[1], (258, &[bits]), (339, &[format])])
}

fn sixteen(level: u16) -> Vec<u8> {
    let image = ImageBuffer::from_pixel(8, 8, Luma([level]));
    encoded(&DynamicImage::ImageLuma16(image), ImageFormat::Png)
}

fn floats(colour: [f32; 3]) -> Vec<u8> {
    flat(
        &colour.map(f32::to_le_bytes).concat(),
        &[(258, &[32]), (339, &[3])],
    )
}

fn bands(values: &[u8]) -> Vec<u8> {
    let count = values.len() as u16;
    flat(
        values,
        &[(277, &[count]), (338, &vec![0; values.len() - 3])],
    )
}

/// Its first pixel has this alpha, and its second the opposite.
fn drawing(level: u8, alpha: u8) -> Vec<u8> {
    let pixel = |x, _| Rgba([level, level, level, if x == 0 { alpha } else { !alpha }]);
    encoded(&RgbaImage::from_fn(8, 8, pixel).into(), ImageFormat::Png)
}

/// A class for each file, with `convoy new`'s keys for a network of so many channels.
fn guessed(files: &[Vec<u8>], channels: usize) -> (TempDir, DataSpec, String) {
    let folder = TempDir::new().unwrap();
    for (class, bytes) in files.iter().enumerate() {
        write(folder.path(), &format!("c{class}/0.tif"), bytes);
    }
    let task = Task::classifier([channels, 8, 8], 0);
    let found = Files::default().recognise(folder.path(), &task, &Choices::default());
    let found = found.unwrap();
    let mut data = spec(folder.path().into(), Some(folder.path().into()));
    (images(&mut data).pixels, images(&mut data).resize) = (found.images.pixels, Some(8));
    let channels = vec![0.0; channels];
    (data.std, data.mean) = (vec![1.0; channels.len()], channels);
    (folder, data, found.notes.join("\n"))
}

#[track_caller]
fn assert_close(found: &[f32], expected: &[f32], name: &str) {
    let is_close = |(found, expected): (&f32, &f32)| (found - expected).abs() < 1e-6;
    let is_equal = found.len() == expected.len() && found.iter().zip(expected).all(is_close);
    assert!(is_equal, "{name}: {found:?}, not {expected:?}");
}

/// A name, the files, and all channels of the first pixel of each.
type Case = (&'static str, Vec<Vec<u8>>, Vec<f32>);

fn cases() -> [Case; 11] {
    let of = |white: f32, values: &[f32]| Vec::from_iter(values.iter().map(|one| one / white));
    let float = |value: f32| grey(&value.to_le_bytes(), 32, 3);
    let signed = |value: i16| grey(&value.to_le_bytes(), 16, 2);
    let packed = |row: [u8; 3]| tiff(SIZE, &row.repeat(32), &[GREY[0], GREY[1], (258, &[12])]);
    [
        (
            "12 bits in 16",
            [900, 1000, 1001, 1100].map(sixteen).to_vec(),
            of(4095.0, &[900.0, 1000.0, 1001.0, 1100.0]),
        ),
        (
            "16 bits",
            [1000, 1001, 65535].map(sixteen).to_vec(),
            of(65535.0, &[1000.0, 1001.0, 65535.0]),
        ),
        (
            "a narrow range",
            [29_000, 30_500].map(sixteen).to_vec(),
            vec![0.0, 0.75],
        ),
        (
            "packed 12 bits",
            vec![packed([0x3e, 0x83, 0xe8]), packed([0xff; 3])],
            vec![1000.0 / 4095.0, 1.0],
        ),
        ("signed", [-1000, 500].map(signed).to_vec(), vec![0.0, 0.75]),
        (
            "grey floats",
            [0.25, 0.250_01, 0.9, f32::NAN, f32::MIN]
                .map(float)
                .to_vec(),
            vec![0.25, 0.250_01, 0.9, 0.0, 0.0],
        ),
        (
            "colour floats",
            vec![floats([244.0, 5.0, 6.5]), floats([5.0; 3])],
            of(255.0, &[244.0, 5.0, 6.5, 5.0, 5.0, 5.0]),
        ),
        (
            "four bands",
            vec![bands(&[1, 2, 3, 4]), bands(&[1, 2, 3, 9])],
            of(255.0, &[1.0, 2.0, 3.0, 4.0, 1.0, 2.0, 3.0, 9.0]),
        ),
        ("16 bands", vec![bands(&[51; 16]); 2], vec![0.2; 32]),
        (
            "black on transparent",
            vec![drawing(0, 0), drawing(0, 255)],
            vec![1.0, 0.0],
        ),
        (
            "white on transparent",
            vec![drawing(255, 0), drawing(255, 255)],
            vec![0.0, 1.0],
        ),
    ]
}

#[test]
fn new_finds_the_keys_that_bring_every_level_and_band_to_the_network() {
    for (name, files, expected) in cases() {
        let (_folder, data, notes) = guessed(&files, expected.len() / files.len());
        assert!(notes.contains("(data.pixels."), "{name}: {notes}");
        let (splits, warnings) = Files::default().inspect(&data, None, None, true).unwrap();
        assert_eq!(warnings, [""; 0], "{name}");
        let shape = splits.test.shape();
        let transform = Transform::evaluation(shape, &data.mean, &data.std).unwrap();
        let reader = ImageReader::new(&image_input(&data, shape).unwrap()).unwrap();
        let first_pixel = |index| {
            let values = transform.normalised(&splits.test.get(index, None).unwrap().pixels);
            assert_eq!(
                reader.read(&splits.test.path(index).unwrap()).unwrap(),
                values
            );
            values.into_iter().step_by(64)
        };
        let found = Vec::from_iter((0..files.len()).flat_map(first_pixel));
        assert_close(&found, &expected, name);
    }
}

#[test]
fn spec_without_keys_keeps_its_pixels_and_is_warned_of_what_it_loses() {
    let cases = [
        (
            sixteen(1000),
            4,
            "16-bit values from 1000 to 1000, and are reduced to 8 bits",
        ),
        (
            floats([5.0, 6.0, 244.0]),
            255,
            "set data.pixels.value_range = [0.0, 255.0]",
        ),
        (
            bands(&[7; 6]),
            7,
            "--channels 6, and set data.pixels.bands = [1, 2, 3, 4, 5, 6]",
        ),
        (drawing(0, 0), 0, "set data.pixels.background = \"#ffffff\""),
    ];
    for (file, level, warning) in cases {
        let (_folder, mut data, _) = guessed(&[file.clone(), file], 3);
        *images(&mut data).pixels = PixelsSpec::default();
        let (splits, warnings) = Files::default().inspect(&data, None, None, true).unwrap();
        assert!(
            matches!(&warnings[..], [one] if one.contains(warning)),
            "{warnings:?}"
        );
        assert_eq!(
            splits.test.get(0, None).unwrap().pixels,
            vec![level; 3 * 64].into()
        );
    }
    let (_folder, _, notes) = guessed(&vec![bands(&[7; 4]); 2], 3);
    assert!(
        notes.contains("export a network with --channels 4"),
        "{notes}"
    );
}

#[test]
fn outliers_and_further_pages_are_warned_of() {
    let mut paged = grey(&[7], 8, 1);
    let directory = u32::from_le_bytes(paged[4..8].try_into().unwrap()) as usize;
    let next = directory + 2 + 12 * usize::from(paged[directory]);
    paged[next] = 8;
    let levels = [100, 200, 250, 300, 65_535].map(sixteen);
    for (files, warning) in [
        (&levels[..], "set it to [200, 300]"),
        (&[paged.clone(), paged], "several pages"),
    ] {
        let (_folder, data, _) = guessed(files, 3);
        let warnings = Files::default().inspect(&data, None, None, true).unwrap().1;
        assert!(warnings.concat().contains(warning), "{warnings:?}");
    }
}

#[test]
fn tiff_files_of_every_layout_show_the_same_image() {
    let colour = |x: u32, y: u32| [(x + 20 * (y % 2)) as u8, y as u8 % 2, 7];
    let expected = RgbImage::from_fn(20, 18, |x, y| colour(x, y).into());
    let places =
        |width: u32, height: u32| (0..height).flat_map(move |y| (0..width).map(move |x| (x, y)));
    let tile = |n: u32| {
        places(16, 16).map(move |(x, y)| colour(n % 2 * 16 + x, n / 2 % 2 * 16 + y)[n as usize / 4])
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
    let indexes = Vec::from_iter(places(20, 18).map(|(x, y)| colour(x, y)[0]));
    let entry = |n: u32| 257 * u16::from(colour(n % 256 % 20, n % 256 / 20)[n as usize / 256]);
    let map = Vec::from_iter((0..768).map(entry));
    let turned = Vec::from_iter(places(18, 20).map(|(x, y)| colour(19 - y, x)[0]));
    let palette = [(262, &[3][..]), (277, &[1]), (320, &map)];
    let files = [
        tiff((20, 18), &Vec::from_iter((0..12).flat_map(tile)), &tiles),
        tiff((20, 18), &indexes, &palette),
        tiff((18, 20), &turned, &[&palette[..], &[(274, &[6])]].concat()),
    ];
    for (number, file) in files.iter().enumerate() {
        assert!(decode(file).unwrap() == expected, "{number}");
    }
    assert_eq!(
        decode(&grey(&0.2_f32.to_le_bytes(), 32, 3)).unwrap()[(0, 0)].0,
        [51; 3]
    );
}

#[test]
fn floats_are_scaled_and_moved_as_bytes_are() {
    let colour = |x: u32, y: u32| {
        Rgb([
            (40 + 4 * x) as u8,
            (40 + 5 * y) as u8,
            (90 + x * y % 50) as u8,
        ])
    };
    let file = encoded(&RgbImage::from_fn(40, 30, colour).into(), ImageFormat::Png);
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
            let keys = PixelsSpec {
                bands,
                ..PixelsSpec::default()
            };
            let view = View::whole([3, 12, 16], filter, augment.clone(), keys);
            let draws = || Draws::of(1, 2, StepIndex(3), position);
            let pixels = view.of_file(&file, Some(draws())).unwrap();
            assert_eq!(matches!(pixels, Pixels::Floats(_)), view.has_floats());
            let transform = Transform::training(view.shape(), &[], &[], &augment, 1).unwrap();
            let mut values = vec![0.0; pixels.len()];
            let transform = transform.in_layout(layout);
            transform.apply_to(&pixels, StepIndex(3), position, &mut values);
            // As a task gets it, with a second image.
            let image = view.decode(&file, view::Purpose::Training).unwrap();
            let (first, placement) = view.placed(&image, Some(&mut draws())).unwrap();
            assert_eq!(view.beside(&image, &placement).unwrap(), first);
            let plain = Transform::evaluation(view.shape(), &[], &[]).unwrap();
            [values, plain.normalised(&first)].concat()
        });
        // Bytes are rounded after each of two passes.
        let is_close = |(byte, float): (&f32, &f32)| (byte - float).abs() < 1.5 / 255.0 / 0.224;
        assert!(bytes.iter().zip(&floats).all(is_close), "{position}");
    }
}

#[test]
fn jpeg_that_is_cut_before_its_end_mark_is_found_and_still_decoded() {
    let image = RgbImage::from_fn(70, 50, |x, y| {
        Rgb([(x * y) as u8, (7 * x) as u8, (9 * y) as u8])
    });
    let files = [
        encoded(&image.clone().into(), ImageFormat::Jpeg),
        encoded(
            &DynamicImage::from(image.clone()).grayscale(),
            ImageFormat::Jpeg,
        ),
        photographs::subsampled(&image, |encoder| encoder.set_restart_interval(5)),
    ];
    for whole in files {
        assert!(!jpeg::lacks_blocks(&whole));
        for lost in [5, 100, whole.len() / 3] {
            let cut = [&whole[..whole.len() - lost], &[0xff, 0xd9]].concat();
            let (_folder, data, _) = guessed(&[whole.clone(), cut], 3);
            let test = open(&data, None).unwrap().test;
            assert_eq!(
                [0, 1].map(|index| test.is_truncated(index)),
                [false, true],
                "{lost}"
            );
            assert!(test.get(1, None).is_ok());
        }
    }
}

#[test]
fn blank_pages_are_read_and_too_many_pixels_are_refused_by_the_header() {
    let png = |side: u32, rows: usize| {
        let mut bytes = Vec::new();
        let mut encoder = png::Encoder::new(&mut bytes, side, side);
        encoder.set_color(png::ColorType::Indexed);
        encoder.set_depth(png::BitDepth::One);
        encoder.set_palette(vec![255, 255, 255, 0, 0, 0]);
        let mut writer = encoder.write_header().unwrap();
        match rows {
            0 => writer.write_chunk(png::chunk::IDAT, &[0x78, 0x9c]).unwrap(),
            _ => writer.write_image_data(&vec![0; rows * rows / 8]).unwrap(),
        }
        drop(writer);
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
        encoded(&slide.into(), ImageFormat::WebP),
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
fn packing_scales_down_only_what_jpeg_can_hold() {
    let opaque = RgbaImage::from_pixel(8, 8, Rgba([9, 9, 9, 255]));
    let kept = [sixteen(1000), bands(&[7; 4]), drawing(0, 0)];
    let (folder, mut data, _) = guessed(
        &[&kept[..], &[encoded(&opaque.into(), ImageFormat::Png)]].concat(),
        3,
    );
    let packing = Packing {
        shard_bytes: 1 << 20,
        longest_side: Some(4),
    };
    let into = TempDir::new_in(folder.path().parent().unwrap()).unwrap();
    let splits = pack(images(&mut data), into.path(), packing, &|| {}).unwrap();
    assert_eq!(splits[0].unscaled, 3);
    let shard = fs::read(into.path().join("train-000000.tar")).unwrap();
    assert!(
        kept.iter()
            .all(|file| shard.windows(file.len()).any(|bytes| bytes == file))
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
        for (order, turn) in [
            (1, std::convert::identity as fn(u8) -> u8),
            (2, u8::reverse_bits),
        ] {
            let byte = |bits: &[u8]| {
                (0..)
                    .zip(bits)
                    .map(|(at, bit)| (bit - b'0') << (7 - at))
                    .sum()
            };
            let code = Vec::from_iter(bits.as_bytes().chunks(8).map(byte).map(turn));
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
