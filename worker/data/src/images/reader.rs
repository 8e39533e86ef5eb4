//! Image files for a model that was trained.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use convoy_common::spec::{DataFiles, DataSpec, Interpolation};
use convoy_common::trained::ImageInput;

use super::error::ImagesError;
use super::listing::Place;
use super::view::View;
use super::{decode, find, folders, shards};
use crate::dataset::ImageShape;
use crate::error::DataError;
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
    Some(ImageInput {
        size,
        resize,
        interpolation,
        mean,
        std,
    })
}

/// Reads image files as a model takes them.
pub struct ImageReader {
    view: View,
    transform: Transform,
    /// Where the images of archives lie that were asked for.
    archives: Mutex<BTreeMap<PathBuf, Arc<BTreeMap<PathBuf, Place>>>>,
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
            archives: Mutex::default(),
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
        let bytes = self.bytes(path)?;
        let pixels = self.view.of_file(&bytes, None)?;
        Ok(self.transform.normalised(&pixels))
    }

    /// Of a file, or of an image in an archive, as if that were a folder.
    fn bytes(&self, path: &Path) -> Result<Vec<u8>, String> {
        let archive = path.ancestors().skip(1).find(|above| above.is_file());
        let Some(archive) = archive else {
            return decode::read(path).map_err(|error| error.to_string());
        };
        let place = self.index(archive)?.get(path).copied();
        let place = place.ok_or_else(|| format!("there is no such image in {archive:?}"))?;
        let read = File::open(archive).and_then(|file| place.read(&file));
        read.map_err(|error| error.to_string())
    }

    fn index(&self, archive: &Path) -> Result<Arc<BTreeMap<PathBuf, Place>>, String> {
        let mut known = self.archives.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(index) = known.get(archive) {
            return Ok(Arc::clone(index));
        }
        let mut images = Vec::new();
        shards::scan(archive, 0, &mut images).map_err(|error| error.to_string())?;
        let images = images
            .into_iter()
            .map(|image| (archive.join(image.name), image.place));
        let index = Arc::new(images.collect());
        known.insert(archive.to_path_buf(), Arc::clone(&index));
        Ok(index)
    }
}

/// All image files that `path` names: itself, or those in a folder and below it, by name.
///
/// # Errors
/// If there is nothing, or a folder can't be read.
pub fn image_files(path: &Path) -> Result<Vec<PathBuf>, ImagesError> {
    if path.is_dir() {
        return folders::images_below(path);
    }
    match path.exists() {
        true => Ok(vec![path.to_path_buf()]),
        false => Err(ImagesError::Missing {
            key: "IMAGE",
            path: path.to_path_buf(),
        }),
    }
}

/// Images with the indexes of their classes, of a folder or manifest as [`DataFiles::Images`] has them; `key` names the path in messages.
///
/// # Errors
/// If they can't be found, or are of other classes.
pub fn labelled_images(
    key: &'static str,
    path: &Path,
    classes: &[String],
) -> Result<Vec<(PathBuf, u32)>, ImagesError> {
    let files = find(key, path, Some(classes))?.files;
    let images = (0..files.len()).map(|index| (files.path(index), files.label(index)));
    Ok(images.collect())
}
