//! Writes images as WebDataset's shards, which other loaders read too, with the `_info.json` that timm looks for.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::thread;

use convoy_common::ids::EpochIndex;
use convoy_common::order::SampleOrder;
use convoy_common::spec::{ImagesSpec, Interpolation};
use image::RgbImage;
use jpeg_encoder::{ColorType, Encoder, SamplingFactor};
use serde_json::{Map, Value, json};
use tar::Builder;

use super::error::{Defect, ImagesError};
use super::layouts::webdataset;
use super::listing::Listing;
use super::located::Located;
use super::{classified, contents, decode, folders, view};
use crate::batch::Split;
use crate::files::Files;

/// As FFCV and others advise for training: smaller files, no difference to be seen.
const JPEG_QUALITY: u8 = 90;
/// Images that are in memory at a time, for each thread.
const AT_A_TIME: usize = 16;

/// How images are packed.
#[derive(Clone, Copy, Debug)]
pub struct Packing {
    /// A shard is closed once it has so many.
    pub shard_bytes: u64,
    /// Longer images are scaled down to it, and written as JPEG files.
    pub longest_side: Option<u32>,
}

/// What became of a split.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PackedSplit {
    /// `train`, `test` or `validation`, with which the names of its shards begin.
    pub name: &'static str,
    /// Images of each shard.
    pub shards: Vec<u64>,
    /// Images that were not scaled down, because JPEG would lose their levels, bands or transparency.
    pub unscaled: u64,
}

impl PackedSplit {
    /// Of all shards.
    #[must_use]
    pub fn images(&self) -> u64 {
        self.shards.iter().sum()
    }

    fn file(&self, shard: usize) -> String {
        format!("{}-{shard:06}.tar", self.name)
    }
}

/// Packs the splits that have paths in `spec` into shards below `into`. Each is in a random order, as loaders
/// want it that read one after the other. `packed` is told of every image.
///
/// # Errors
/// If an image or a label can't be read, or a shard can't be written: then no shard is left.
pub fn pack(
    spec: &ImagesSpec,
    into: &Path,
    packing: Packing,
    packed: &dyn Fn(),
) -> Result<Vec<PackedSplit>, ImagesError> {
    let located = Located::new(spec)?;
    let (files, classes) = classified(&located, Split::Train, None)?;
    convoy_files::ensure_folder(into)?;
    if !folders::entries(into)?.packed.is_empty() {
        return Err(ImagesError::Unusable {
            path: into.to_path_buf(),
            reason: "there are shards in it already: name another folder, or delete them"
                .to_owned(),
        });
    }
    let mut found = vec![("train", files)];
    for (name, split, path) in [
        ("test", Split::Test, &spec.test),
        ("validation", Split::Validation, &spec.validation),
    ] {
        if path.is_some() {
            found.push((name, classified(&located, split, Some(&classes))?.0));
        }
    }
    let pack = |name, files| {
        located
            .files
            .scope(|| pack_split(name, files, into, packing, packed))
    };
    let splits = found.iter().map(|(name, files)| pack(name, files));
    let splits: Vec<PackedSplit> = match splits.collect() {
        Ok(splits) => splits,
        Err(error) => {
            // A part of the images must not look like all of them.
            for shard in folders::entries(into)?.packed {
                let _ = fs::remove_file(into.join(shard));
            }
            return Err(error);
        }
    };
    let write = |name: &str, text: String| {
        convoy_files::replace(&into.join(name), |writer| writer.write_all(text.as_bytes()))
    };
    write(webdataset::CLASSES, classes.join("\n") + "\n")?;
    write("_info.json", format!("{:#}\n", info(&splits)))?;
    Ok(splits)
}

fn info(splits: &[PackedSplit]) -> Value {
    let about = |split: &PackedSplit| {
        let files: Vec<String> = (0..split.shards.len())
            .map(|shard| split.file(shard))
            .collect();
        let about = json!({
            "name": split.name,
            "num_samples": split.images(),
            "filenames": files,
            "shard_lengths": split.shards,
        });
        (split.name.to_owned(), about)
    };
    json!({ "splits": splits.iter().map(about).collect::<Map<_, _>>() })
}

fn pack_split(
    name: &'static str,
    files: &Listing,
    into: &Path,
    packing: Packing,
    packed: &dyn Fn(),
) -> Result<PackedSplit, ImagesError> {
    let count = files.len() as u64;
    let order = SampleOrder::new(0, EpochIndex(0), count);
    let mut split = PackedSplit {
        name,
        shards: Vec::new(),
        unscaled: 0,
    };
    let mut next = 0;
    while next < count {
        let path = into.join(split.file(split.shards.len()));
        let (first, mut failure) = (next, None);
        let written = convoy_files::replace(&path, |writer| {
            let mut shard = Shard::new(writer);
            while next < count && shard.bytes < packing.shard_bytes {
                let threads = thread::available_parallelism().map_or(1, usize::from);
                let end = count.min(next + (AT_A_TIME * threads) as u64);
                let samples: Vec<usize> = (next..end)
                    // Below the length of a list.
                    .map(|position| order.sample_at(position) as usize)
                    .collect();
                for (sample, image) in samples
                    .iter()
                    .zip(images(files, &samples, threads, packing))
                {
                    let image = image.map_err(|error| {
                        failure = Some(error);
                        io::Error::other("an image can't be packed")
                    })?;
                    if shard.bytes >= packing.shard_bytes {
                        // The rest comes again for the next shard: where it ends must not depend on the number of processors.
                        break;
                    }
                    shard.add(next, &image, files.label(*sample))?;
                    split.unscaled += u64::from(image.is_unscaled);
                    packed();
                    next += 1;
                }
            }
            shard.archive.finish()
        });
        if let Some(error) = failure {
            return Err(error);
        }
        written?;
        split.shards.push(next - first);
    }
    Ok(split)
}

/// One archive.
struct Shard<'a> {
    archive: Builder<&'a mut dyn Write>,
    bytes: u64,
}

impl<'a> Shard<'a> {
    fn new(writer: &'a mut dyn Write) -> Self {
        Self {
            archive: Builder::new(writer),
            bytes: 0,
        }
    }

    fn add(&mut self, number: u64, image: &Prepared, label: u32) -> io::Result<()> {
        let label = label.to_string();
        for (ending, bytes) in [
            (&*image.ending, &image.bytes[..]),
            ("cls", label.as_bytes()),
        ] {
            let name = format!("{number:08}.{ending}");
            webdataset::append(&mut self.archive, &name, bytes)?;
        }
        self.bytes += image.bytes.len() as u64;
        Ok(())
    }
}

struct Prepared {
    ending: String,
    bytes: Vec<u8>,
    /// See [`PackedSplit::unscaled`].
    is_unscaled: bool,
}

fn images(
    files: &Listing,
    samples: &[usize],
    threads: usize,
    packing: Packing,
) -> Vec<Result<Prepared, ImagesError>> {
    let source = &Files::current();
    let read = |samples: &[usize]| -> Vec<_> {
        let packed = samples.iter().map(|sample| image(files, *sample, packing));
        source.scope(|| packed.collect())
    };
    thread::scope(|scope| {
        let portion = samples.len().div_ceil(threads).max(1);
        let start = |samples| scope.spawn(move || read(samples));
        let threads: Vec<_> = samples.chunks(portion).map(start).collect();
        let joined = threads.into_iter().flat_map(|thread| match thread.join() {
            Ok(images) => images,
            Err(panic) => std::panic::resume_unwind(panic),
        });
        joined.collect()
    })
}

fn image(files: &Listing, sample: usize, packing: Packing) -> Result<Prepared, ImagesError> {
    let path = files.path(sample);
    let bytes = files.read(sample).map_err(|source| ImagesError::Io {
        path: path.clone(),
        source,
    })?;
    let ending = path.extension().unwrap_or_default().to_string_lossy();
    // Decoded in any case: what is broken is told now, not to whoever trains on it.
    let decoded = decode::decode(&bytes);
    let mut is_unscaled = false;
    let reduced = decoded.and_then(|image| {
        let is_exceeded = |side: &u32| image.width().max(image.height()) > *side;
        let Some(side) = packing.longest_side.filter(is_exceeded) else {
            return Ok(None);
        };
        is_unscaled = !contents::fits_jpeg(&bytes);
        (!is_unscaled).then(|| reduced(&image, side)).transpose()
    });
    match reduced {
        Ok(Some(bytes)) => Ok(Prepared {
            ending: "jpg".to_owned(),
            bytes,
            is_unscaled,
        }),
        Ok(None) => Ok(Prepared {
            ending: ending.to_lowercase(),
            bytes,
            is_unscaled,
        }),
        Err(reason) => Err(Defect::Image(reason).at(&path)),
    }
}

/// A smaller image of the same form.
fn reduced(image: &RgbImage, longest: u32) -> Result<Vec<u8>, String> {
    let (width, height) = image.dimensions();
    let side = width.max(height);
    let scaled = |length: u32| {
        let scaled = f64::from(length) * f64::from(longest) / f64::from(side);
        // Shorter than before.
        (scaled.round() as u32).max(1)
    };
    let (width, height) = (scaled(width), scaled(height));
    let pixels = view::resized(image, (width, height), Interpolation::Bicubic)?;
    jpeg(&pixels, (width, height))
}

/// With 4:2:0 subsampling, as photographs have. Without restart markers: they would let a crop skip
/// the rows above it, but libjpeg-turbo decodes all others more slowly with them.
fn jpeg(pixels: &[u8], (width, height): (u32, u32)) -> Result<Vec<u8>, String> {
    let side = |side: u32| u16::try_from(side).map_err(|_| "it is too long".to_owned());
    let (width, height) = (side(width)?, side(height)?);
    let mut bytes = Vec::new();
    let mut encoder = Encoder::new(&mut bytes, JPEG_QUALITY);
    encoder.set_sampling_factor(SamplingFactor::F_2_2);
    let encoded = encoder.encode(pixels, width, height, ColorType::Rgb);
    encoded.map_err(|error| error.to_string())?;
    Ok(bytes)
}

/// The lines of a job spec for these shards.
#[must_use]
pub fn spec_lines(into: &Path, splits: &[PackedSplit]) -> Vec<(&'static str, PathBuf)> {
    let line = |split: &PackedSplit| (split.name, into.join(format!("{}-*.tar", split.name)));
    splits.iter().map(line).collect()
}
