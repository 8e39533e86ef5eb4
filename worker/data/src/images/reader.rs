//! Finds and preprocesses image files as input for a trained model.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use convoy_common::spec::{DataFiles, DataSpec, ImagesSpec};
use convoy_common::trained::ImageInput;

use super::error::ImagesError;
use super::listing::Listing;
use super::resolved::ResolvedSpec;
use super::view::View;
use super::{decode, folders, read_classified};
use crate::batch::Split;
use crate::dataset::ImageShape;
use crate::error::DataError;
use crate::files::Files;
use crate::normalisation;
use crate::stream::Blocks;
use crate::stream::block::Address;
use crate::stream::blocks::SampleRun;
use crate::transform::Transform;

/// The preprocessing that a model trained on this data expects. Returns `None` for IDX or CIFAR
/// images that are not square.
#[must_use]
pub fn image_input(spec: &DataSpec, shape: ImageShape) -> Option<ImageInput> {
    let (mean, std) = normalisation::mean_and_std(shape, &spec.mean, &spec.std);
    let images = match &spec.files {
        DataFiles::Images(images) => images,
        DataFiles::Raw(_) => return None,
        DataFiles::Idx(_) | DataFiles::Cifar10 { .. } | DataFiles::Cifar100 { .. } => {
            if shape.width != shape.height {
                return None;
            }
            let side = Some(u32::try_from(shape.width).ok()?);
            &ImagesSpec {
                image_size: side,
                resize: side,
                ..ImagesSpec::new(PathBuf::new(), None)
            }
        }
    };
    Some(ImageInput {
        size: images.image_size(),
        resize: images.resize(),
        letterbox: images.letterbox,
        interpolation: images.interpolation,
        mean,
        std,
        pixels: (*images.pixels).clone(),
        masks: (*images.masks).clone(),
    })
}

/// Reads image files and preprocesses them for a model.
pub struct ImageReader {
    view: View,
    transform: Transform,
    /// Treats archives as folders, so a path can point into an archive.
    files: Files,
    /// Where the images of a streamed split are.
    addresses: HashMap<PathBuf, Address>,
}

impl ImageReader {
    /// Creates a reader for a model that expects `input`.
    ///
    /// # Errors
    /// If `input` lacks a valid mean and standard deviation for each channel.
    pub fn new(input: &ImageInput) -> Result<Self, DataError> {
        let view = View::for_inference(input);
        let transform = Transform::evaluation(view.shape(), &input.mean, &input.std)?;
        Ok(Self {
            view,
            transform,
            files: Files::default().with_archives(true),
            addresses: HashMap::new(),
        })
    }

    /// Like [`labelled_images`]. If the split is streamed, this also connects the reader to the
    /// stream, after which it can read only that split's images.
    ///
    /// # Errors
    /// See [`labelled_images`].
    pub fn open_split(
        &mut self,
        spec: &ImagesSpec,
        split: Split,
        classes: &[String],
    ) -> Result<Vec<(PathBuf, u32)>, ImagesError> {
        let (files, images) = read_split(spec, split, classes)?;
        if let Some(stream) = &files.streamed {
            // Group the images into blocks, and widen each address to the block that contains it.
            let addresses = (0..images.len()).map_while(|index| images.address(stream, index));
            let blocks = Blocks::new(addresses.clone().map(SampleRun::from), None);
            for (index, mut address) in addresses.enumerate() {
                address.block.bytes = blocks.range_with(index);
                self.addresses.insert(images.path(index), address);
            }
            self.files = files;
        }
        Ok(paths_and_labels(&images))
    }

    /// The shape of the images that [`ImageReader::read`] returns.
    #[must_use]
    pub fn shape(&self) -> ImageShape {
        self.view.shape()
    }

    /// Returns the normalised values of an image in CHW order.
    ///
    /// # Errors
    /// If the file can't be read or is not an image.
    pub fn read(&self, path: &Path) -> Result<Vec<f32>, String> {
        let bytes = match self.files.streamed.as_ref().zip(self.addresses.get(path)) {
            Some((stream, address)) => stream.client.read(address.clone()),
            None => decode::read(&self.files, path),
        };
        let bytes = bytes.map_err(|error| error.to_string())?;
        let pixels = self.view.render_file(&bytes, None)?;
        Ok(self.transform.normalised(&pixels))
    }
}

/// Returns `path` if it is a file, or else all images under that folder, sorted by name.
///
/// # Errors
/// If `path` does not exist or a folder can't be read.
pub fn image_files(path: &Path) -> Result<Vec<PathBuf>, ImagesError> {
    if path.is_dir() {
        let images = folders::images_within(&Files::default(), path)?;
        return Ok(images.iter().map(|image| path.join(image)).collect());
    }
    match path.exists() {
        true => Ok(vec![path.to_path_buf()]),
        false => Err(ImagesError::missing("IMAGE", path)),
    }
}

/// The images of a split of `spec`, with the indexes of their classes.
///
/// # Errors
/// If the images can't be found, or one has a class that is not in `classes`.
pub fn labelled_images(
    spec: &ImagesSpec,
    split: Split,
    classes: &[String],
) -> Result<Vec<(PathBuf, u32)>, ImagesError> {
    Ok(paths_and_labels(&read_split(spec, split, classes)?.1))
}

fn read_split(
    spec: &ImagesSpec,
    split: Split,
    classes: &[String],
) -> Result<(Files, Listing), ImagesError> {
    let resolved = ResolvedSpec::for_split(spec, split)?;
    let (images, _) = read_classified(&resolved, split, Some(classes))?;
    let (images, _) = images.split(resolved.held_out_shares(split));
    Ok((resolved.files, images))
}

fn paths_and_labels(images: &Listing) -> Vec<(PathBuf, u32)> {
    Vec::from_iter((0..images.len()).map(|index| (images.path(index), images.label(index))))
}
