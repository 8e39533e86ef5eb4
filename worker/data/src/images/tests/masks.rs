//! Masks as people have them, and the keys that read them.

use convoy_common::spec::{MasksSpec, Stem, TaskName};
use convoy_common::task::{Field, FieldKind, MISSING};
use convoy_common::trained::TrainedModel;
use image::{GrayImage, Luma, RgbImage, Rgba, RgbaImage};

use super::*;
use crate::{TaskDataset, open_for, synthetic};

const COLOURS: [[u8; 3]; 4] = [[0, 0, 0], [250, 50, 83], [61, 245, 61], [51, 21, 255]];
const WIDTH: u32 = 64;
const HEIGHT: u32 = 16;

/// Stripes of 16 columns, which begin with the class `shift`.
fn class(x: u32, shift: u32, classes: u32) -> u8 {
    ((x / 16 + shift) % classes) as u8
}

fn grey(format: ImageFormat, value: impl Fn(u32) -> u8) -> Vec<u8> {
    let image = GrayImage::from_fn(WIDTH, HEIGHT, |x, _| Luma([value(x)]));
    // GIF's encoder takes only colours.
    match format == ImageFormat::Gif {
        true => encoded(&DynamicImage::from(image).into_rgba8().into(), format),
        false => encoded(&image.into(), format),
    }
}

fn coloured(format: ImageFormat, shift: u32) -> Vec<u8> {
    let colour = |x, _| COLOURS[usize::from(class(x, shift, 4))].into();
    encoded(&RgbImage::from_fn(WIDTH, HEIGHT, colour).into(), format)
}

/// The indexes are the same in every file, and the palette is shifted.
fn own_palette(shift: u32) -> Vec<u8> {
    let (mut bytes, mut palette) = (Vec::new(), COLOURS);
    palette.rotate_left(shift as usize);
    let mut encoder = png::Encoder::new(&mut bytes, WIDTH, HEIGHT);
    encoder.set_color(png::ColorType::Indexed);
    encoder.set_palette(palette.concat());
    let indexes = Vec::from_iter((0..WIDTH * HEIGHT).map(|at| class(at % WIDTH, 0, 4)));
    encoder
        .write_header()
        .unwrap()
        .write_image_data(&indexes)
        .unwrap();
    bytes
}

fn in_alpha(shift: u32) -> Vec<u8> {
    let pixel = |x, _| Rgba([0, 0, 0, 255 * class(x, shift, 2)]);
    encoded(
        &RgbaImage::from_fn(WIDTH, HEIGHT, pixel).into(),
        ImageFormat::Png,
    )
}

fn soft(shift: u32) -> Vec<u8> {
    let blur = |x: u32| {
        if x % 16 < 8 {
            100 - 12 * (x % 16) as u8
        } else {
            0
        }
    };
    grey(ImageFormat::Png, |x| {
        (255 * class(x, shift, 2)).abs_diff(blur(x))
    })
}

fn levels(format: ImageFormat, step: u8, shift: u32) -> Vec<u8> {
    grey(format, |x| step * class(x, shift, 4))
}

struct Case {
    _folder: TempDir,
    task: Task,
    data: DataSpec,
}

impl Case {
    /// Two samples, with `convoy new`'s keys.
    fn new(classes: u32, mask: fn(u32) -> Vec<u8>, label_map: &str) -> Self {
        let folder = TempDir::new().unwrap();
        for shift in 0..2 {
            let (root, bytes) = (folder.path(), mask(shift));
            let ending = image::guess_format(&bytes).unwrap().extensions_str()[0];
            let image = grey(ImageFormat::Png, |x| (3 * x) as u8);
            write(root, &format!("images/{shift}.png"), &image);
            write(root, &format!("masks/{shift}.{ending}"), &bytes);
        }
        if !label_map.is_empty() {
            write(folder.path(), "labelmap.txt", label_map.as_bytes());
        }
        let (name, kind) = ("mask".to_owned(), FieldKind::Mask { ignore: Some(255) });
        let task = Task {
            images: [3, HEIGHT as usize, WIDTH as usize],
            classes,
            targets: vec![Field { name, kind }],
            ..Task::default()
        };
        let found = Files::default().recognise(folder.path(), &task, &Choices::default());
        let mut found = found.unwrap().images;
        (found.test, found.folders[1]) = (Some(found.train.clone()), found.folders[0].clone());
        let data = found.into();
        Self {
            _folder: folder,
            task,
            data,
        }
    }

    /// The first row of each mask.
    fn rows(&self) -> Result<Vec<Vec<f32>>, String> {
        let splits = open_for(&self.data, None, Some(&self.task));
        rows(&*splits.map_err(|error| error.to_string())?.test)
    }
}

fn rows(dataset: &dyn Dataset) -> Result<Vec<Vec<f32>>, String> {
    let row = |index| Ok(dataset.get(index, None)?.fields[0][..WIDTH as usize].to_vec());
    let rows: Result<_, DataError> = (0..2).map(row).collect();
    rows.map_err(|error| error.to_string())
}

fn expected(classes: u32, value: impl Fn(u8) -> f32) -> Result<Vec<Vec<f32>>, String> {
    let row = |shift| {
        (0..WIDTH)
            .map(|x| value(class(x, shift, classes)))
            .collect()
    };
    Ok(vec![row(0), row(1)])
}

/// The classes, the file for each shift, and what a spec without keys is told.
type Kinds = [(u32, fn(u32) -> Vec<u8>, &'static str); 16];

const KINDS: Kinds = [
    (4, |shift| levels(ImageFormat::Png, 1, shift), ""),
    (4, |shift| levels(ImageFormat::Tiff, 1, shift), ""),
    (4, |shift| levels(ImageFormat::Bmp, 1, shift), ""),
    (4, |shift| levels(ImageFormat::Gif, 1, shift), ""),
    (4, |shift| levels(ImageFormat::WebP, 1, shift), ""),
    (4, palette_tiff, ""),
    (
        4,
        |shift| levels(ImageFormat::Png, 85, shift),
        "its values are 0, 85, 170, 255",
    ),
    (
        4,
        |shift| levels(ImageFormat::Jpeg, 85, shift),
        "does not keep values exactly",
    ),
    (
        4,
        |shift| coloured(ImageFormat::Png, shift),
        "colours: \"#000000\", \"#3315ff\"",
    ),
    (
        4,
        |shift| coloured(ImageFormat::Bmp, shift),
        "data.masks.palette",
    ),
    (
        4,
        |shift| coloured(ImageFormat::Jpeg, shift),
        "data.masks.palette",
    ),
    (4, own_palette, "the palettes of the masks disagree"),
    (2, in_alpha, "data.masks.alpha = true"),
    (2, soft, "data.masks.threshold = 128"),
    (
        2,
        |shift| grey(ImageFormat::Jpeg, |x| 255 * class(x, shift, 2)),
        "set data.masks.",
    ),
    (
        2,
        |shift| grey(ImageFormat::Png, |x| 255 * class(x, shift, 2)),
        "data.masks.levels = [0, 255]",
    ),
];

fn palette_tiff(shift: u32) -> Vec<u8> {
    let indexes = Vec::from_iter((0..WIDTH * HEIGHT).map(|at| class(at % WIDTH, shift, 4)));
    let map = Vec::from_iter((0..768).map(|at| 257 * u16::from(COLOURS[at % 4][at / 256])));
    let entries = [(262, &[3][..]), (277, &[1]), (320, &map)];
    synthetic::tiff((WIDTH as u16, HEIGHT as u16), &indexes, &entries)
}

#[test]
fn new_finds_the_keys_of_each_kind_of_mask_and_a_spec_without_them_is_given_the_cure() {
    for (number, (classes, mask, cure)) in KINDS.into_iter().enumerate() {
        let mut case = Case::new(classes, mask, "");
        let keys = std::mem::take(&mut *images(&mut case.data).masks);
        assert_eq!(
            keys == MasksSpec::default(),
            cure.is_empty(),
            "{number}: {keys:?}"
        );
        let inspected = Files::default().inspect(&case.data, None, Some(&case.task), true);
        let warnings = inspected.map(|(_, warnings)| warnings.concat());
        let said = warnings.unwrap_or_default() + &case.rows().err().unwrap_or_default();
        assert!(
            said.contains(cure) && said.is_empty() == cure.is_empty(),
            "{number}: {said}"
        );
        *images(&mut case.data).masks = keys;
        assert_eq!(case.rows(), expected(classes, f32::from), "{number}");
    }
}

#[test]
fn label_map_orders_the_colours_and_those_that_it_lacks_are_ignored() {
    let map = "background:0,0,0::\nplum:51,21,255::\napple:250,50,83::\n";
    let mut case = Case::new(3, |shift| coloured(ImageFormat::Png, shift), map);
    let classes = |stripe| [0.0, 2.0, MISSING, 1.0][usize::from(stripe)];
    assert_eq!(case.rows(), expected(4, classes));
    images(&mut case.data).masks.ignore.clear();
    let reason = case.rows().unwrap_err();
    assert!(
        reason.contains("data.masks.palette lacks: \"#3df53d\""),
        "{reason}"
    );
}

#[test]
fn classes_of_each_kind_of_mask_are_counted_without_a_network() {
    for (number, (classes, mask, _)) in KINDS.into_iter().enumerate() {
        let mut case = Case::new(classes, mask, "");
        let (known, choices) = (images(&mut case.data), Choices::default());
        let found =
            Files::default().recognise_task(known.root.as_ref().unwrap(), None, None, &choices);
        let (found, data) = found.unwrap();
        assert_eq!(
            (data.unwrap().classes, &found.images.masks),
            (classes, &known.masks),
            "{number}"
        );
    }
}

#[test]
fn value_that_is_ignored_is_no_class_and_white_is_one_unless_ones_were_seen() {
    let check = |mask: fn(u32) -> Vec<u8>, named, expected: (u32, Option<u16>, &[u16])| {
        let (mut case, choices) = (Case::new(4, mask, ""), Choices::default());
        let root = images(&mut case.data).root.clone().unwrap();
        let (found, data) = Files::default()
            .recognise_task(&root, Some(TaskName::Segmentation), named, &choices)
            .unwrap();
        let data = data.unwrap();
        assert_eq!(
            (
                data.classes,
                data.ignore_index,
                &found.images.masks.levels[..]
            ),
            expected
        );
    };
    check(
        |shift| levels(ImageFormat::Png, 85, shift),
        Some(255),
        (3, Some(255), &[0, 85, 170]),
    );
    check(
        |shift| levels(ImageFormat::Png, 1, shift),
        Some(3),
        (3, Some(3), &[]),
    );
    check(
        |_| grey(ImageFormat::Png, |x| class(x, 0, 2)),
        None,
        (2, Some(255), &[]),
    );
    check(|_| grey(ImageFormat::Png, |_| 0), None, (2, None, &[]));
}

#[test]
fn list_of_classes_may_end_with_the_ignored_value() {
    let mut case = Case::new(
        4,
        |shift| levels(ImageFormat::Png, 1, shift),
        "sky\nroad\ncar\nvoid\n",
    );
    (case.task.classes, case.task.targets[0].kind) = (3, FieldKind::Mask { ignore: Some(3) });
    let train = open_for(&case.data, None, Some(&case.task)).unwrap().train;
    assert_eq!(train.class_names(), ["sky", "road", "car"]);
}

#[test]
fn trained_model_reads_masks_by_the_palette_of_its_training() {
    let mut case = Case::new(4, |shift| coloured(ImageFormat::Png, shift), "");
    images(&mut case.data).masks.palette.reverse();
    let shape = ImageShape {
        channels: 3,
        height: 8,
        width: 8,
    };
    let model = TrainedModel {
        network: None,
        stem: Stem::default(),
        task: None,
        classes: ["0", "1", "2", "3"].map(str::to_owned).to_vec(),
        images: image_input(&case.data, shape).unwrap(),
    };
    let spec = images(&mut case.data);
    *spec.masks = MasksSpec::default();
    let dataset = TaskDataset::for_model(spec, Split::Test, case.task, &model).unwrap();
    assert_eq!(rows(&dataset), expected(4, |class| f32::from(3 - class)));
}

#[test]
fn masks_with_their_one_object_at_index_0_are_read_by_colour() {
    fn mask(shift: u32) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut encoder = png::Encoder::new(&mut bytes, WIDTH, HEIGHT);
        encoder.set_color(png::ColorType::Indexed);
        encoder.set_palette([COLOURS[1 + shift as usize], COLOURS[0]].concat());
        let indexes = Vec::from_iter((0..WIDTH * HEIGHT).map(|at| u8::from(at % WIDTH > 7)));
        encoder
            .write_header()
            .unwrap()
            .write_image_data(&indexes)
            .unwrap();
        bytes
    }
    let rows = Case::new(3, mask, "").rows().unwrap();
    assert_eq!([rows[0][0], rows[1][0], rows[0][9]], [1.0, 2.0, 0.0]);
}

#[test]
fn trained_model_takes_the_colours_of_a_label_map_by_name() {
    let map = "background:0,0,0::\nplum:51,21,255::\nlime:61,245,61::\napple:250,50,83::\n";
    let mut case = Case::new(4, |shift| coloured(ImageFormat::Png, shift), map);
    let shape = ImageShape {
        channels: 3,
        height: 8,
        width: 8,
    };
    let model = TrainedModel {
        network: None,
        stem: Stem::default(),
        task: None,
        classes: ["background", "apple", "lime", "plum"]
            .map(str::to_owned)
            .to_vec(),
        images: image_input(&case.data, shape).unwrap(),
    };
    let dataset = TaskDataset::for_model(images(&mut case.data), Split::Test, case.task, &model);
    assert_eq!(rows(&dataset.unwrap()), expected(4, f32::from));
}
