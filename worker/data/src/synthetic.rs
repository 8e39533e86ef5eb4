//! Generates small seeded datasets in IDX or CIFAR format, so that tests in any crate can run
//! without downloads.
//!
//! Each image is a symmetric pair of blobs on noise; the class determines their height and distance
//! from the centre. Flipping preserves the class, so a CNN learns it in seconds with or without
//! augmentation.

mod cifar;
mod shapes;
mod tiff;

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use convoy_common::order::{SplitMix64, mix};
use convoy_common::spec::{AugmentSpec, DataFiles, DataSpec, IdxPaths};
use flate2::Compression;
use flate2::write::GzEncoder;

pub use cifar::{write_cifar10_dataset, write_cifar100_dataset};
pub use shapes::write_shapes;
pub use tiff::tiff;

/// The parameters of a generated dataset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SyntheticDataset {
    pub train_samples: u32,
    pub test_samples: u32,
    /// Image width and height. The classes are only distinguishable from 8 pixels up.
    pub side_px: u32,
    /// Number of classes, 1 to 256; sample `i` has class `i mod classes`.
    pub classes: u32,
    /// Determines every pixel.
    pub seed: u64,
    pub compression: FileCompression,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileCompression {
    Plain,
    Gzip,
}

/// The four files of a dataset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdxFiles {
    pub train_images: PathBuf,
    pub train_labels: PathBuf,
    pub test_images: PathBuf,
    pub test_labels: PathBuf,
}

impl IdxFiles {
    /// MNIST's file names in `folder`, each followed by `suffix` ("" or ".gz").
    #[must_use]
    pub fn in_folder(folder: &Path, suffix: &str) -> Self {
        let file = |name: &str| folder.join(format!("{name}{suffix}"));
        Self {
            train_images: file("train-images-idx3-ubyte"),
            train_labels: file("train-labels-idx1-ubyte"),
            test_images: file("t10k-images-idx3-ubyte"),
            test_labels: file("t10k-labels-idx1-ubyte"),
        }
    }

    /// A `[data]` section that names these files, without augmentation.
    #[must_use]
    pub fn data_spec(&self) -> DataSpec {
        DataSpec {
            files: DataFiles::Idx(IdxPaths {
                train_images: self.train_images.clone(),
                train_labels: self.train_labels.clone(),
                test_images: self.test_images.clone(),
                test_labels: self.test_labels.clone(),
            }),
            mean: vec![0.25],
            std: vec![0.25],
            augment: AugmentSpec::default(),
        }
    }
}

/// Writes uncompressed IDX files. See [`SyntheticDataset`] for the parameters.
///
/// # Errors
/// If a file can't be written.
pub fn write_idx_dataset(
    folder: &Path,
    train_samples: u32,
    test_samples: u32,
    side_px: u32,
    classes: u32,
    seed: u64,
) -> io::Result<IdxFiles> {
    let compression = FileCompression::Plain;
    SyntheticDataset {
        train_samples,
        test_samples,
        side_px,
        classes,
        seed,
        compression,
    }
    .write(folder)
}

impl SyntheticDataset {
    /// Creates `folder` and writes the four files, overwriting existing ones.
    ///
    /// # Errors
    /// If a file can't be written.
    ///
    /// # Panics
    /// If `classes` is not 1 to 256.
    pub fn write(&self, folder: &Path) -> io::Result<IdxFiles> {
        assert!(
            (1..=256).contains(&self.classes),
            "{} classes don't fit a byte",
            self.classes
        );
        std::fs::create_dir_all(folder)?;
        let suffix = match self.compression {
            FileCompression::Plain => "",
            FileCompression::Gzip => ".gz",
        };
        let files = IdxFiles::in_folder(folder, suffix);
        // Each split gets its own seed, so that their images differ.
        let seed = mix(self.seed);
        self.write_split(
            &files.train_images,
            &files.train_labels,
            self.train_samples,
            mix(seed.wrapping_add(1)),
        )?;
        self.write_split(
            &files.test_images,
            &files.test_labels,
            self.test_samples,
            mix(seed.wrapping_add(2)),
        )?;
        Ok(files)
    }

    fn write_split(&self, images: &Path, labels: &Path, samples: u32, seed: u64) -> io::Result<()> {
        let class_of = |sample: u32| sample % self.classes;
        self.write_file(images, &[samples, self.side_px, self.side_px], |file| {
            for sample in 0..samples {
                let image_seed = mix(seed.wrapping_add(u64::from(sample)));
                file.write_all(&self.image(class_of(sample), image_seed))?;
            }
            Ok(())
        })?;
        self.write_file(labels, &[samples], |file| {
            // There are at most 256 classes.
            let values: Vec<u8> = (0..samples).map(|sample| class_of(sample) as u8).collect();
            file.write_all(&values)
        })
    }

    fn write_file(
        &self,
        path: &Path,
        dimensions: &[u32],
        write_samples: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<()> {
        // The IDX magic number: two zeros, the element type (unsigned byte), the dimension count.
        let mut header = vec![0, 0, 0x08, dimensions.len() as u8];
        header.extend(
            dimensions
                .iter()
                .flat_map(|dimension| dimension.to_be_bytes()),
        );
        let mut file = BufWriter::new(File::create(path)?);
        match self.compression {
            FileCompression::Plain => {
                file.write_all(&header)?;
                write_samples(&mut file)?;
            }
            FileCompression::Gzip => {
                let mut encoder = GzEncoder::new(&mut file, Compression::fast());
                encoder.write_all(&header)?;
                write_samples(&mut encoder)?;
                encoder.finish()?;
            }
        }
        file.flush()
    }

    /// Generates one image. Uses only integer arithmetic, so it is the same on every machine.
    fn image(&self, class: u32, seed: u64) -> Vec<u8> {
        let side = i64::from(self.side_px);
        // Classes form a grid: the row sets the blobs' height, the column their distance from the
        // centre.
        let columns = self.classes.isqrt().max(1);
        let rows = i64::from(self.classes.div_ceil(columns));
        let (row, column) = (i64::from(class / columns), i64::from(class % columns));
        let max_jitter = side / 16;
        let jitter = |draw: u64| (draw % (2 * max_jitter as u64 + 1)) as i64 - max_jitter;
        let centre_y = (2 * row + 1) * side / (2 * rows) + jitter(mix(seed ^ 1));
        let blob_offset = column * (side / 2 - 1) / i64::from(columns - 1).max(1);
        let centre_x = side / 2 + jitter(mix(seed ^ 2));
        let radius = (side / 6).max(1);
        let mut noise = SplitMix64::new(seed);
        let mut image = Vec::with_capacity((side * side) as usize);
        for y in 0..side {
            for x in 0..side {
                // The horizontal distance to the nearer of the two blobs.
                let dx = (x - centre_x).abs() - blob_offset;
                let squared_distance = dx * dx + (y - centre_y) * (y - centre_y);
                // The brightness falls from 190 at a blob's centre to 50 at `radius`, then to 0.
                let blob = (190 - 140 * squared_distance / (radius * radius)).max(0);
                // The sum fits a byte: it is at most 190 + 63.
                image.push((blob + (noise.draw() % 64) as i64) as u8);
            }
        }
        image
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dataset(seed: u64, classes: u32) -> SyntheticDataset {
        let compression = FileCompression::Plain;
        SyntheticDataset {
            train_samples: 40,
            test_samples: 20,
            side_px: 12,
            classes,
            seed,
            compression,
        }
    }

    #[test]
    fn seed_determines_the_bytes() {
        let folder = tempfile::tempdir().unwrap();
        let images = |name: &str, seed| {
            let files = dataset(seed, 10).write(&folder.path().join(name)).unwrap();
            (
                std::fs::read(files.train_images).unwrap(),
                std::fs::read(files.test_images).unwrap(),
            )
        };
        let first = images("a", 1);
        assert_eq!(first, images("b", 1));
        assert_ne!(first, images("c", 2));
        assert_ne!(first.0[16..], first.1[16..], "the splits differ");
    }

    /// If a nearest-mean classifier can separate the classes, so can a CNN.
    #[test]
    fn classes_are_separable_even_when_flipped() {
        let dataset = SyntheticDataset {
            side_px: 16,
            ..dataset(3, 10)
        };
        let means: Vec<Vec<f64>> = (0..10).map(|class| mean_image(&dataset, class)).collect();
        let mut correct = 0;
        for trial in 0..200u32 {
            let class = trial % 10;
            let mut image = dataset.image(class, mix(u64::from(trial) + 1_000_000));
            if trial % 20 < 10 {
                for row in image.as_chunks_mut::<16>().0 {
                    row.reverse();
                }
            }
            let distance = |mean: &Vec<f64>| -> f64 {
                mean.iter()
                    .zip(&image)
                    .map(|(a, b)| (a - f64::from(*b)).powi(2))
                    .sum()
            };
            let nearest =
                (0..10).min_by(|a, b| distance(&means[*a]).total_cmp(&distance(&means[*b])));
            correct += u32::from(nearest == Some(class as usize));
        }
        assert!(correct >= 190, "{correct} of 200 recognised");
    }

    fn mean_image(dataset: &SyntheticDataset, class: u32) -> Vec<f64> {
        let mut mean = vec![0.0; 256];
        for seed in 0..50 {
            for (sum, byte) in mean.iter_mut().zip(dataset.image(class, mix(seed))) {
                *sum += f64::from(byte) / 50.0;
            }
        }
        mean
    }
}
