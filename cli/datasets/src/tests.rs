//! The helpers that this crate's tests share.

mod layouts;
mod masks;
mod mistakes;
mod packing;
mod pixels;
mod placement;
mod splits;
mod uploads;

use std::fs;
use std::io::Cursor;
use std::path::{Path, PathBuf};

use convoy_common::diagnostic::Diagnostic;
use convoy_common::ids::StepIndex;
use convoy_common::spec::{AugmentSpec, DataFiles, DataSpec, ImagesSpec};
use convoy_common::task::Task;
use convoy_data::{DataError, Dataset, Files, ImageShape, SampleRng, Split, image_input, open};
use image::{DynamicImage, ImageFormat, Rgb};
use tempfile::TempDir;

use crate::*;

const RED: Rgb<u8> = Rgb([200, 40, 20]);

const BLUE: Rgb<u8> = Rgb([10, 30, 220]);

fn text(messages: &[Diagnostic]) -> String {
    Vec::from_iter(messages.iter().map(Diagnostic::render)).join("\n")
}

fn solid_image(colour: Rgb<u8>) -> DynamicImage {
    image::RgbImage::from_pixel(20, 16, colour).into()
}

fn encode_image(image: &DynamicImage, format: ImageFormat) -> Vec<u8> {
    let mut bytes = Cursor::new(Vec::new());
    image.write_to(&mut bytes, format).unwrap();
    bytes.into_inner()
}

fn write(folder: &Path, name: &str, bytes: &[u8]) {
    let path = folder.join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, bytes).unwrap();
}

/// Writes ten red and ten blue images in class folders.
fn write_two_classes(folder: &Path) {
    for number in 0..10 {
        for (class, colour) in [("red", RED), ("blue", BLUE)] {
            let png = encode_image(&solid_image(colour), ImageFormat::Png);
            write(folder, &format!("{class}/{number}.png"), &png);
        }
    }
}

fn spec(train: PathBuf, test: Option<PathBuf>) -> DataSpec {
    let images = ImagesSpec {
        image_size: Some(8),
        ..ImagesSpec::new(train, test)
    };
    DataSpec {
        files: DataFiles::Images(images),
        mean: Vec::new(),
        std: Vec::new(),
        augment: AugmentSpec::default(),
    }
}

fn images_mut(spec: &mut DataSpec) -> &mut ImagesSpec {
    let DataFiles::Images(images) = &mut spec.files else {
        unreachable!("`spec` makes no other");
    };
    images
}

fn recognised_spec(path: &Path) -> ImagesSpec {
    let task = Task::classifier([3, 8, 8], 0);
    let found = crate::recognise(&Files::default(), path, &task, &LayoutChoices::default());
    found.unwrap().images
}
