//! Coloured rectangles on noise, with their boxes, masks and labels.

use std::fmt::Write;
use std::path::Path;
use std::{fs, io};

use convoy_common::order::SplitMix64;
use convoy_common::spec::TaskName;
use image::{GrayImage, Luma, Rgb, RgbImage};

/// Width and height of three in four images; the others are upright.
const SIZE: (u32, u32) = (64, 48);
const CLASSES: [(&str, [u8; 3]); 2] = [("green", [30, 220, 30]), ("red", [220, 30, 30])];

/// Writes `train` and `test`, with so many images and the labels of one task. An image has a green
/// rectangle in its left half, a red one in its right half, or both.
///
/// # Errors
/// If the disk does not take them.
pub fn write_shapes(folder: &Path, task: TaskName, [train, test]: [u32; 2]) -> io::Result<()> {
    let mut draws = SplitMix64::new(7);
    for (split, count) in [("train", train), ("test", test)] {
        let path = |name: String| {
            let path = folder.join(split).join(name);
            fs::create_dir_all(path.parent().unwrap_or(folder)).map(|()| path)
        };
        let mut table = "file_name,labels\n".to_owned();
        for index in 0..count {
            let Scene {
                image,
                mask,
                boxes,
                names,
            } = Scene::draw(index, &mut draws);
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

struct Scene {
    image: RgbImage,
    /// 0 is the background.
    mask: GrayImage,
    /// As YOLO writes them.
    boxes: String,
    names: Vec<&'static str>,
}

impl Scene {
    fn draw(index: u32, draws: &mut SplitMix64) -> Self {
        let (width, height) = if index % 4 == 3 {
            (SIZE.1, SIZE.0)
        } else {
            SIZE
        };
        let mut below = |bound: u32| (draws.draw() % u64::from(bound)) as u32;
        let mut scene = Self {
            image: RgbImage::from_fn(width, height, |_, _| Rgb([100 + below(40) as u8; 3])),
            mask: GrayImage::new(width, height),
            boxes: String::new(),
            names: Vec::new(),
        };
        for (class, (name, colour)) in (0..).zip(CLASSES).filter(|(class, _)| index % 3 != *class) {
            let (across, down) = (12 + below(10), 12 + below(20));
            let left = class * width / 2 + below(width / 2 - across);
            let top = below(height - down);
            for (x, y) in (left..left + across).flat_map(|x| (top..top + down).map(move |y| (x, y)))
            {
                scene.image[(x, y)] = Rgb(colour);
                scene.mask[(x, y)] = Luma([class as u8 + 1]);
            }
            let share = |halves: u32, side: u32| f64::from(halves) / f64::from(2 * side);
            let (x, y) = (
                share(2 * left + across, width),
                share(2 * top + down, height),
            );
            let (across, down) = (share(2 * across, width), share(2 * down, height));
            let _ = writeln!(scene.boxes, "{class} {x} {y} {across} {down}");
            scene.names.push(name);
        }
        scene
    }
}
