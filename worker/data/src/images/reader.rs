//! Image files for a model that was trained.

use std::path::{Path, PathBuf};

use convoy_common::spec::{DataFiles, DataSpec, ImagesSpec, Interpolation, MasksSpec, PixelsSpec};
use convoy_common::trained::ImageInput;

use super::error::ImagesError;
use super::located::Located;
use super::view::View;
use super::{classified, decode, folders};
use crate::batch::Split;
use crate::dataset::ImageShape;
use crate::error::DataError;
use crate::files::Files;
use crate::normalisation;
use crate::transform::Transform;

/// What a model that is trained on these images takes; none for images that are no squares.
#[must_use]
pub fn image_input(spec: &DataSpec, shape: ImageShape) -> Option<ImageInput> {
    let (size, resize, interpolation) = match &spec.files {
        DataFiles::Images(images) => (images.image_size(), images.resize(), images.interpolation),
        DataFiles::Idx(_) | DataFiles::Cifar10 { .. } | DataFiles::Cifar100 { .. } => {
            let side = u32::try_from(shape.width).ok();
            let side = side.filter(|_| shape.width == shape.height)?;
            (side, side, Interpolation::default())
        }
    };
    let (mean, std) = normalisation::mean_and_std(shape, &spec.mean, &spec.std);
    let (pixels, masks) = match &spec.files {
        DataFiles::Images(images) => ((*images.pixels).clone(), (*images.masks).clone()),
        DataFiles::Idx(_) | DataFiles::Cifar10 { .. } | DataFiles::Cifar100 { .. } => {
            (PixelsSpec::default(), MasksSpec::default())
        }
    };
    Some(ImageInput {
        size,
        resize,
        letterbox: matches!(&spec.files, DataFiles::Images(images) if images.letterbox),
        interpolation,
        mean,
        std,
        pixels,
        masks,
    })
}

/// Reads image files as a model takes them.
pub struct ImageReader {
    view: View,
    transform: Transform,
    /// An image in an archive is named as if that were a folder.
    files: Files,
}

impl ImageReader {
    /// For a model that takes this.
    ///
    /// # Errors
    /// If it has no usable mean and deviation for each channel.
    pub fn new(input: &ImageInput) -> Result<Self, DataError> {
        let view = View::plain(input);
        let transform = Transform::evaluation(view.shape(), &input.mean, &input.std)?;
        Ok(Self {
            view,
            transform,
            files: Files::default().with_archives(true),
        })
    }

    /// Of what [`ImageReader::read`] gives.
    #[must_use]
    pub fn shape(&self) -> ImageShape {
        self.view.shape()
    }

    /// The values of an image, plane by plane.
    ///
    /// # Errors
    /// Why the file can't be read, or is no image.
    pub fn read(&self, path: &Path) -> Result<Vec<f32>, String> {
        let bytes = self.files.scope(|| decode::read(path));
        let bytes = bytes.map_err(|error| error.to_string())?;
        let pixels = self.view.of_file(&bytes, None)?;
        Ok(self.transform.normalised(&pixels))
    }
}

/// All image files that `path` names: itself, or those in a folder and below it, by name.
///
/// # Errors
/// If there is nothing, or a folder can't be read.
pub fn image_files(path: &Path) -> Result<Vec<PathBuf>, ImagesError> {
    if path.is_dir() {
        let images = folders::images_within(path)?;
        return Ok(images.iter().map(|image| path.join(image)).collect());
    }
    match path.exists() {
        true => Ok(vec![path.to_path_buf()]),
        false => Err(ImagesError::Missing {
            key: "IMAGE",
            path: path.to_path_buf(),
        }),
    }
}

/// The images of a split of `spec`, with the indexes of their classes.
///
/// # Errors
/// If they can't be found, or are of other classes.
pub fn labelled_images(
    spec: &ImagesSpec,
    split: Split,
    classes: &[String],
) -> Result<Vec<(PathBuf, u32)>, ImagesError> {
    let located = Located::new(spec)?;
    let (files, _) = classified(&located, split, Some(classes))?;
    let (files, _) = files.split(located.foreign_shares(split));
    let images = (0..files.len()).map(|index| (files.path(index), files.label(index)));
    Ok(images.collect())
}
