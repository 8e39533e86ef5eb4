//! Photographs and other images of any size: in class folders, in files that a manifest lists, in tar archives, in Parquet files.
//!
//! Images are listed once, when a split is opened, and decoded whenever a sample is wanted. What is done to an image up to the size that
//! the network gets happens here ([`view`]); the rest is done by [`Transform`](crate::Transform), as for every other dataset.

mod classes;
mod decode;
pub(crate) mod download;
mod drawing;
mod error;
mod folders;
mod listing;
mod manifest;
mod pack;
mod probe;
mod raw;
mod reader;
mod remote;
mod rows;
mod shards;
mod sources;
mod tables;
pub(crate) mod tasks;
#[cfg(test)]
mod tests;
mod tiff;
mod view;

use std::borrow::Cow;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use convoy_common::spec::{DataSpec, HeldOut, ImagesSpec, OnBroken, is_remote};

use crate::dataset::{Dataset, ImageShape, Sample};
use crate::draws::Draws;
use crate::error::DataError;
use crate::files::Files;
use crate::splits::Splits;

use listing::{Found, Listing};
use sources::Source;
use view::View;

pub use drawing::Drawing;
pub use error::{Defect, ImagesError};
pub use folders::{FoundSplits, find_splits};
pub use pack::{PackedSplit, Packing, pack, spec_lines};
pub use probe::decoding_digest;
pub(crate) use raw::augmented;
pub use reader::{ImageReader, image_files, image_input, labelled_images};
pub use remote::{RemoteFiles, remote_files, remote_files_with};

/// One split.
pub(crate) struct ImagesDataset {
    files: Listing,
    source: Files,
    /// Of all classes that training images have.
    names: Arc<[String]>,
    classes: u32,
    view: View,
    on_broken: OnBroken,
}

/// The samples of each split.
struct Listed<S> {
    train: S,
    test: S,
    validation: Option<S>,
}

impl<S> Listed<S> {
    fn into_datasets<D: Dataset + 'static>(self, dataset: impl Fn(S) -> D) -> Splits {
        let shared = |samples| Arc::new(dataset(samples)) as Arc<dyn Dataset>;
        Splits {
            train: shared(self.train),
            test: shared(self.test),
            validation: self.validation.map(shared),
        }
    }
}

/// Opens all splits.
pub(crate) fn open(
    spec: &ImagesSpec,
    data: &DataSpec,
    classes: Option<u32>,
) -> Result<Splits, ImagesError> {
    let Found {
        files,
        classes: names,
    } = find("data.train", &spec.train, None)?;
    let classes = checked_classes(&spec.train, &names, classes)?;
    let of_path = |key, path: &Path| Ok(find(key, path, Some(&names))?.files);
    let splits = split(spec, files, of_path, Listing::split, Listing::len)?;
    let names = all_names(names, classes);
    let dataset = |files| ImagesDataset {
        files,
        source: Files::current(),
        names: Arc::clone(&names),
        classes,
        view: View::of(spec, data),
        on_broken: spec.on_broken,
    };
    Ok(splits.into_datasets(dataset))
}

/// Of a class without images nothing is known but its number.
fn all_names(names: Vec<String>, classes: u32) -> Arc<[String]> {
    let numbers = (names.len()..classes as usize).map(|class| class.to_string());
    names.into_iter().chain(numbers).collect()
}

/// Training, test and validation samples: from paths of their own, or as shares that are taken from the first.
fn split<S>(
    spec: &ImagesSpec,
    mut train: S,
    of_path: impl Fn(&'static str, &Path) -> Result<S, ImagesError>,
    take: impl Fn(&S, Range<f64>) -> (S, S),
    count: impl Fn(&S) -> usize,
) -> Result<Listed<S>, ImagesError> {
    let filled = |split, samples| match count(&samples) {
        0 => Err(ImagesError::EmptySplit {
            path: spec.train.clone(),
            split,
        }),
        _ => Ok(samples),
    };
    let mut taken = 0.0;
    let mut held_out = |key, split, from| match from {
        HeldOut::Files(path) => filled(split, of_path(key, path)?),
        HeldOut::Share(share) => {
            let (others, samples) = take(&train, taken..taken + share);
            (train, taken) = (others, taken + share);
            filled(split, samples)
        }
    };
    let test = held_out("data.test", "test", spec.test_split())?;
    let validation = spec
        .validation_split()
        .map(|from| held_out("data.validation", "validation", from))
        .transpose()?;
    Ok(Listed {
        train: filled("training", train)?,
        test,
        validation,
    })
}

/// How many classes there are, if these images can be told apart by a network that has so many.
fn checked_classes(
    path: &Path,
    names: &[String],
    classes: Option<u32>,
) -> Result<u32, ImagesError> {
    let path = path.to_path_buf();
    if let [only] = names {
        let class = only.clone();
        return Err(ImagesError::OneClass { path, class });
    }
    let found = u32::try_from(names.len()).unwrap_or(u32::MAX);
    match classes {
        Some(classes) if found > classes => Err(ImagesError::TooManyClasses {
            path,
            found,
            classes,
        }),
        classes => Ok(classes.unwrap_or(found)),
    }
}

/// Whether a path of `[data]`, or a pattern, names anything on this machine.
pub(crate) fn is_there(path: &Path) -> bool {
    path.exists() || sources::find("data", path).is_ok()
}

/// Whether a folder is there only by chance: it is empty, or it is where a node works, `base`, or
/// lies above that, as `.` and `..` do.
pub(crate) fn is_hollow(folder: &Path, base: &Path) -> bool {
    let real = |path: &Path| path.canonicalize().ok();
    let holds_base = real(base)
        .zip(real(folder))
        .is_some_and(|(base, folder)| base.starts_with(folder));
    let is_empty = folder
        .read_dir()
        .is_ok_and(|mut entries| entries.next().is_none());
    is_empty || (holds_base && matches!(sources::find("data", folder), Ok(Source::Folders(_))))
}

/// The files of a split, with the classes that are known already or their own.
fn find(key: &'static str, path: &Path, known: Option<&[String]>) -> Result<Found, ImagesError> {
    let source = Files::current();
    let downloaded;
    let path = if is_remote(path) && source.is_disk() {
        downloaded = download::for_command(path, source.progress())?;
        &downloaded
    } else {
        path
    };
    match sources::find(key, path)? {
        Source::Folders(folder) => folders::read(key, &folder, known),
        Source::Manifest(manifest) => manifest::read(&manifest, known),
        Source::Shards(archives) => shards::read(key, &archives, known),
        Source::Tables(tables) => tables::read(&tables, known),
    }
}

/// Decodes what was read from `path`, and tells a failed read from a defect of the content.
fn decoded<T, E: Into<Defect>>(
    path: &Path,
    bytes: std::io::Result<Vec<u8>>,
    decode: impl FnOnce(&[u8]) -> Result<T, E>,
) -> Result<T, ImagesError> {
    let bytes = bytes.map_err(|source| ImagesError::Io {
        path: path.to_path_buf(),
        source,
    })?;
    decode(&bytes).map_err(|defect| defect.into().at(path))
}

impl Dataset for ImagesDataset {
    fn len(&self) -> usize {
        self.files.len()
    }

    fn shape(&self) -> ImageShape {
        self.view.shape()
    }

    fn classes(&self) -> u32 {
        self.classes
    }

    fn class_names(&self) -> &[String] {
        &self.names
    }

    fn get(&self, index: usize, draws: Option<Draws>) -> Result<Sample<'_>, DataError> {
        if index >= self.files.len() {
            let samples = self.files.len();
            return Err(DataError::NoSuchSample { index, samples });
        }
        let bytes = self.source.scope(|| self.files.read(index));
        let see = |bytes: &[u8]| self.view.of_file(bytes, draws);
        let pixels = decoded(&self.files.path(index), bytes, see);
        let (pixels, label) = match (pixels, self.on_broken) {
            (Ok(pixels), _) => (pixels, Some(self.files.label(index))),
            (Err(error @ ImagesError::Broken { .. }), OnBroken::Skip) => {
                tracing::warn!(%error, "left out");
                (vec![0; self.shape().values()], None)
            }
            // Another machine may read what this one can't: all workers see the same images, or none.
            (Err(error), OnBroken::Skip | OnBroken::Fail) => return Err(error.into()),
        };
        Ok(Sample {
            pixels: Cow::Owned(pixels),
            label,
            fields: Vec::new(),
        })
    }

    fn label(&self, index: usize) -> Result<Option<u32>, DataError> {
        Ok((index < self.files.len()).then(|| self.files.label(index)))
    }

    fn each_file(&self, visit: &mut dyn FnMut(&Path)) {
        self.files.each_file(visit);
    }

    /// Over names and labels: the files themselves are not read for it.
    fn index_hash(&self) -> [u8; 32] {
        let mut hasher = blake3::Hasher::new_derive_key("convoy 2026 image files v1");
        for name in self.names.iter() {
            hasher.update(&(name.len() as u64).to_le_bytes());
            hasher.update(name.as_bytes());
        }
        self.files.hash(&mut hasher);
        *hasher.finalize().as_bytes()
    }
}
