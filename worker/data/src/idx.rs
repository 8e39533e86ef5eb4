//! Images and labels in the IDX files of MNIST and its kin.

mod header;
#[cfg(test)]
mod tests;

use std::borrow::Cow;

use convoy_common::limits::MAX_CLASSES;
use convoy_common::placeholder::{PlaceholderFile, SNIFF_BYTES};

use crate::dataset::{Dataset, ImageShape, Sample};
use crate::draws::Draws;
use crate::error::DataError;
use crate::problem::FileProblem;
use crate::storage::{FileBytes, NamedFile, open_bytes};

pub use header::MAX_IMAGE_SIDE_PX;
use header::Order;
pub(crate) use header::{Content, Header};

/// One split: images stay in the mapped file, labels are copied, so that the range check holds for good.
pub(crate) struct IdxDataset {
    images: FileBytes,
    header: Header,
    labels: Box<[u32]>,
    classes: u32,
}

impl IdxDataset {
    /// Opens a pair of files and checks headers, lengths and all labels. Without `classes` there are as many as labels.
    pub(crate) fn open(
        images: &NamedFile<'_>,
        labels: &NamedFile<'_>,
        classes: Option<u32>,
    ) -> Result<Self, DataError> {
        let image_bytes = open_bytes(images, Content::Images)?;
        let header =
            checked_header(&image_bytes, Content::Images).map_err(|problem| problem.of(images))?;
        let label_bytes = open_bytes(labels, Content::Labels)?;
        let label_values = read_labels(&label_bytes, classes.unwrap_or(MAX_CLASSES));
        let label_values = label_values.map_err(|problem| problem.of(labels))?;
        if u64::from(header.samples) != label_values.len() as u64 {
            return Err(DataError::CountsDiffer {
                images_path: images.path.to_path_buf(),
                images: u64::from(header.samples),
                labels_path: labels.path.to_path_buf(),
                labels: label_values.len() as u64,
            });
        }
        Ok(Self {
            images: image_bytes,
            header,
            classes: classes
                .unwrap_or_else(|| label_values.iter().max().map_or(0, |most| most + 1)),
            labels: label_values,
        })
    }
}

/// The header of a whole file, once its length is known to be right.
pub(crate) fn checked_header(bytes: &FileBytes, content: Content) -> Result<Header, FileProblem> {
    let actual = bytes.len();
    let beginning = bytes.slice(0, actual.min(SNIFF_BYTES as u64))?;
    if let Some(impostor) = PlaceholderFile::detect(beginning) {
        return Err(FileProblem::Impostor(impostor));
    }
    let header = Header::parse(beginning, content)?;
    header.check_length(actual)?;
    Ok(header)
}

fn read_labels(bytes: &FileBytes, classes: u32) -> Result<Box<[u32]>, FileProblem> {
    let header = checked_header(bytes, Content::Labels)?;
    let samples = bytes.slice(header.bytes, header.file_bytes() - header.bytes)?;
    // At most 32 bytes.
    let samples = samples.chunks_exact(header.sample_bytes() as usize);
    let labels = samples.map(|sample| header.element.first(sample));
    let checked = labels.enumerate().map(|(index, label)| {
        let found = u32::try_from(label).ok().filter(|label| *label < classes);
        found.ok_or(FileProblem::LabelOutOfRange {
            index,
            label,
            classes,
        })
    });
    checked.collect()
}

impl Dataset for IdxDataset {
    fn len(&self) -> usize {
        self.labels.len()
    }

    fn shape(&self) -> ImageShape {
        self.header.shape
    }

    fn classes(&self) -> u32 {
        self.classes
    }

    fn get(&self, index: usize, _draws: Option<Draws>) -> Result<Sample<'_>, DataError> {
        let label = *self.labels.get(index).ok_or(DataError::NoSuchSample {
            index,
            samples: self.labels.len(),
        })?;
        let image_bytes = self.header.sample_bytes();
        let start = self.header.bytes + index as u64 * image_bytes;
        // Open checked the length, so that this can't fail; an error costs nothing and beats a panic.
        let pixels =
            self.images
                .slice(start, image_bytes)
                .map_err(|_| DataError::NoSuchSample {
                    index,
                    samples: self.labels.len(),
                })?;
        let pixels = match self.header.order {
            Order::Pixels if self.header.shape.channels > 1 => {
                Cow::Owned(planes(pixels, self.header.shape.channels))
            }
            Order::Planes | Order::Pixels => Cow::Borrowed(pixels),
        };
        Ok(Sample {
            pixels: crate::Pixels::Bytes(pixels),
            label: Some(label),
            fields: Vec::new(),
            flaws: crate::Flaws::default(),
        })
    }

    fn index_hash(&self) -> [u8; 32] {
        let mut hasher = blake3::Hasher::new_derive_key("convoy 2026 IDX split v1");
        let ImageShape { height, width, .. } = self.header.shape;
        // Both at most `MAX_IMAGE_SIDE_PX`.
        for number in [self.header.samples, height as u32, width as u32] {
            hasher.update(&number.to_le_bytes());
        }
        hasher.update(&self.images.len().to_le_bytes());
        // The same labels have the same hash, whatever numbers the file has them in.
        let bytes: Option<Vec<u8>> = self
            .labels
            .iter()
            .map(|label| (*label).try_into().ok())
            .collect();
        let numbers = || {
            self.labels
                .iter()
                .flat_map(|label| label.to_le_bytes())
                .collect()
        };
        hasher.update(&bytes.unwrap_or_else(numbers));
        *hasher.finalize().as_bytes()
    }
}

/// Channel by channel what lies pixel by pixel.
fn planes(pixels: &[u8], channels: usize) -> Vec<u8> {
    let mut planes = Vec::with_capacity(pixels.len());
    for channel in 0..channels {
        planes.extend(pixels.iter().skip(channel).step_by(channels));
    }
    planes
}
