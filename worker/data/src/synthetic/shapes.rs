//! Generates a test dataset of coloured rectangles on noise, with boxes, masks or labels.

use std::fmt::Write;
use std::path::Path;
use std::{fs, io};

use convoy_common::order::SplitMix64;
use convoy_common::spec::TaskName;
use image::{GrayImage, Luma, Rgb, RgbImage};

/// Image width and height. They are swapped for every fourth image.
const SIZE: (u32, u32) = (64, 48);
const CLASSES: [(&str, [u8; 3]); 2] = [("green", [30, 220, 30]), ("red", [220, 30, 30])];

/// Writes `train` and `test` folders with the given numbers of images, labelled for `task`. Each
/// image has a green rectangle in its left half, a red one in its right half, or both.
///
/// # Errors
/// If a file can't be written.
pub fn write_shapes(folder: &Path, task: TaskName, [train, test]: [u32; 2]) -> io::Result<()> {
    let mut rng = SplitMix64::new(7);
    for (split, count) in [("train", train), ("test", test)] {
        let path = |name: String| {
            let path = folder.join(split).join(name);
            fs::create_dir_all(path.parent().unwrap_or(folder)).map(|()| path)
        };
        let mut table = "file_name,labels\n".to_owned();
        for index in 0..count {
            let Example {
                image,
                mask,
                boxes,
                names,
            } = Example::generate(index, &mut rng);
            image
                .save(path(format!("images/{index}.png"))?)
                .map_err(io::Error::other)?;
            let _ = writeln!(table, "images/{index}.png,{}", names.join(";"));
            match task {
                TaskName::Detection => fs::write(path(format!("labels/{index}.txt"))?, boxes)?,
                TaskName::Segmentation => mask
                    .save(path(format!("masks/{index}.png"))?)
                    .map_err(io::Error::other)?,
                TaskName::Classification | TaskName::MultiLabel => {}
            }
        }
        if !task.is_dense() {
            fs::write(path("metadata.csv".to_owned())?, table)?;
        }
    }
    match task {
        TaskName::Detection => fs::write(folder.join("classes.txt"), "green\nred\n"),
        TaskName::Classification | TaskName::MultiLabel | TaskName::Segmentation => Ok(()),
    }
}

struct Example {
    image: RgbImage,
    /// 0 is the background.
    mask: GrayImage,
    /// The content of a YOLO label file.
    boxes: String,
    names: Vec<&'static str>,
}

impl Example {
    fn generate(index: u32, rng: &mut SplitMix64) -> Self {
        let (width, height) = if index % 4 == 3 {
            (SIZE.1, SIZE.0)
        } else {
            SIZE
        };
        let mut random_below = |bound: u32| (rng.draw() % u64::from(bound)) as u32;
        let mut example = Self {
            image: RgbImage::from_fn(width, height, |_, _| Rgb([100 + random_below(40) as u8; 3])),
            mask: GrayImage::new(width, height),
            boxes: String::new(),
            names: Vec::new(),
        };
        // Of every three images, the first lacks class 0, the second class 1, and the third
        // has both.
        for (class, (name, colour)) in (0..).zip(CLASSES).filter(|(class, _)| index % 3 != *class) {
            let (w, h) = (12 + random_below(10), 12 + random_below(20));
            let left = class * width / 2 + random_below(width / 2 - w);
            let top = random_below(height - h);
            for (x, y) in (left..left + w).flat_map(|x| (top..top + h).map(move |y| (x, y))) {
                example.image[(x, y)] = Rgb(colour);
                example.mask[(x, y)] = Luma([class as u8 + 1]);
            }
            // YOLO wants the centre and size as fractions. Half pixels keep the centre an integer.
            let fraction =
                |half_pixels: u32, side: u32| f64::from(half_pixels) / f64::from(2 * side);
            let (x, y) = (fraction(2 * left + w, width), fraction(2 * top + h, height));
            let (w, h) = (fraction(2 * w, width), fraction(2 * h, height));
            let _ = writeln!(example.boxes, "{class} {x} {y} {w} {h}");
            example.names.push(name);
        }
        example
    }
}
