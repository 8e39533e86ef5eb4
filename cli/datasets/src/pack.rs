//! Packs images into WebDataset shards for `convoy data pack`. Other loaders can read them too;
//! `_info.json` is written for timm, and an index beside each shard for streaming.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::{fs, thread};

use convoy_common::ids::EpochIndex;
use convoy_common::order::SampleOrder;
use convoy_common::spec::ImagesSpec;
use convoy_data::images::downscale::downscale;
use convoy_data::images::error::unusable;
use convoy_data::images::layouts::webdataset;
use convoy_data::images::listing::Listing;
use convoy_data::images::resolved::ResolvedSpec;
use convoy_data::images::{decode, folders, pixel_stats, read_classified};
use convoy_data::stream::{INDEX_EXTENSION, INFO_FILE, write_index_file};
use convoy_data::{Defect, Files, ImagesError, Split};
use convoy_inputs::parallel_map;
use serde_json::{Map, Value, json};
use tar::Builder;

/// Images held in memory at once, per thread.
const IMAGES_PER_THREAD: usize = 16;

#[derive(Clone, Copy, Debug)]
pub struct PackOptions {
    /// A shard is closed once it reaches this size.
    pub shard_bytes: u64,
    /// Larger images are scaled down to this size and re-encoded as JPEG.
    pub longest_side: Option<u32>,
}

/// The result of packing one split.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PackedSplit {
    /// `train`, `test` or `validation`; the prefix of the shard names.
    pub name: &'static str,
    /// The number of images in each shard.
    pub shards: Vec<u64>,
    /// The number of images not scaled down because JPEG would lose their bit depth, bands or
    /// transparency.
    pub unscaled: u64,
}

impl PackedSplit {
    /// The total number of images.
    #[must_use]
    pub fn images(&self) -> u64 {
        self.shards.iter().sum()
    }

    fn shard_name(&self, shard: usize) -> String {
        format!("{}-{shard:06}.tar", self.name)
    }
}

/// Packs each split that has a path in `spec` into shards in `output_dir`. Images are shuffled for
/// the benefit of sequential loaders. Calls `on_image` after each image.
///
/// # Errors
/// If an image or label can't be read, or a shard can't be written. All shards are then removed.
pub fn pack(
    spec: &ImagesSpec,
    output_dir: &Path,
    options: PackOptions,
    on_image: &dyn Fn(),
) -> Result<Vec<PackedSplit>, ImagesError> {
    let resolved = ResolvedSpec::new(&Files::default(), spec)?;
    let files = &resolved.files;
    let (train, classes) = read_classified(&resolved, Split::Train, None)?;
    convoy_files::ensure_folder(output_dir)?;
    let shards_in_output =
        || folders::entries(&Files::default(), output_dir).map(|found| found.packed);
    if !shards_in_output()?.is_empty() {
        let reason = "the folder already contains shards: delete them, or choose another folder";
        return Err(unusable(output_dir, reason));
    }
    let mut listings = vec![("train", train)];
    for (name, split, path) in [
        ("test", Split::Test, &spec.test),
        ("validation", Split::Validation, &spec.validation),
    ] {
        if path.is_some() {
            listings.push((name, read_classified(&resolved, split, Some(&classes))?.0));
        }
    }
    let splits = listings
        .iter()
        .map(|(name, images)| pack_split(files, name, images, output_dir, options, on_image));
    let splits: Vec<PackedSplit> = match splits.collect() {
        Ok(splits) => splits,
        Err(error) => {
            // Partial output must not be mistaken for the complete dataset.
            for shard in shards_in_output()? {
                let shard = output_dir.join(shard);
                let _ = fs::remove_file(shard.with_added_extension(INDEX_EXTENSION));
                let _ = fs::remove_file(shard);
            }
            return Err(error);
        }
    };
    let write = |name: &str, text: String| {
        convoy_files::replace(&output_dir.join(name), |writer| {
            writer.write_all(text.as_bytes())
        })
    };
    write(webdataset::CLASSES_FILE, classes.join("\n") + "\n")?;
    write(INFO_FILE, format!("{:#}\n", info_json(&splits)))?;
    Ok(splits)
}

fn info_json(splits: &[PackedSplit]) -> Value {
    let split_info = |split: &PackedSplit| {
        let files: Vec<String> = (0..split.shards.len())
            .map(|shard| split.shard_name(shard))
            .collect();
        let split_info = json!({
            "name": split.name,
            "num_samples": split.images(),
            "filenames": files,
            "shard_lengths": split.shards,
        });
        (split.name.to_owned(), split_info)
    };
    json!({ "splits": splits.iter().map(split_info).collect::<Map<_, _>>() })
}

fn pack_split(
    files: &Files,
    name: &'static str,
    images: &Listing,
    output_dir: &Path,
    options: PackOptions,
    on_image: &dyn Fn(),
) -> Result<PackedSplit, ImagesError> {
    let count = images.len() as u64;
    // The shuffle has the fixed seed 0, so packing is repeatable.
    let order = SampleOrder::new(0, EpochIndex(0), count);
    let mut split = PackedSplit {
        name,
        shards: Vec::new(),
        unscaled: 0,
    };
    // The position in `order` of the next image to write. Each iteration writes one shard.
    let mut next = 0;
    while next < count {
        let path = output_dir.join(split.shard_name(split.shards.len()));
        let (first, mut failure) = (next, None);
        let written = convoy_files::replace(&path, |writer| {
            let mut shard = ShardWriter::new(writer);
            while next < count && shard.bytes < options.shard_bytes {
                let threads = thread::available_parallelism().map_or(1, usize::from);
                let end = count.min(next + (IMAGES_PER_THREAD * threads) as u64);
                let samples: Vec<usize> = (next..end)
                    // A list index always fits in `usize`.
                    .map(|position| order.sample_at(position) as usize)
                    .collect();
                let prepare = |index: usize| prepare_image(files, images, samples[index], options);
                // Each image's own result is wrapped in `Ok`, so that errors are handled in order
                // below.
                let Ok(prepared) =
                    parallel_map(threads, samples.len(), |index| Ok::<_, !>(prepare(index)));
                for (sample, image) in samples.iter().zip(prepared) {
                    // The closure can only return an I/O error, so keep the real one aside.
                    let image = image.map_err(|error| {
                        failure = Some(error);
                        io::Error::other("an image can't be packed")
                    })?;
                    if shard.bytes >= options.shard_bytes {
                        // The remaining images are prepared again for the next shard, so that shard
                        // boundaries do not depend on the number of CPUs.
                        break;
                    }
                    shard.add(next, &image, images.label(*sample))?;
                    split.unscaled += u64::from(image.is_unscaled);
                    on_image();
                    next += 1;
                }
            }
            shard.archive.finish()
        });
        if let Some(error) = failure {
            return Err(error);
        }
        written?;
        write_index_file(&path)?;
        split.shards.push(next - first);
    }
    Ok(split)
}

struct ShardWriter<'a> {
    archive: Builder<&'a mut dyn Write>,
    bytes: u64,
}

impl<'a> ShardWriter<'a> {
    fn new(writer: &'a mut dyn Write) -> Self {
        Self {
            archive: Builder::new(writer),
            bytes: 0,
        }
    }

    fn add(&mut self, number: u64, image: &EncodedImage, label: u32) -> io::Result<()> {
        let label = label.to_string();
        for (extension, bytes) in [
            (&*image.extension, &image.bytes[..]),
            ("cls", label.as_bytes()),
        ] {
            let name = format!("{number:08}.{extension}");
            webdataset::append(&mut self.archive, &name, bytes)?;
        }
        self.bytes += image.bytes.len() as u64;
        Ok(())
    }
}

struct EncodedImage {
    extension: String,
    bytes: Vec<u8>,
    /// See [`PackedSplit::unscaled`].
    is_unscaled: bool,
}

fn prepare_image(
    files: &Files,
    images: &Listing,
    sample: usize,
    options: PackOptions,
) -> Result<EncodedImage, ImagesError> {
    let path = images.path(sample);
    let bytes = images.read(files, sample).map_err(ImagesError::io(&path))?;
    let extension = path.extension().unwrap_or_default().to_string_lossy();
    // Always decode, so that a broken image is reported now rather than during training.
    let decoded = decode::decode(&bytes);
    let mut is_unscaled = false;
    // `Ok(None)` means that the original file is packed unchanged.
    let downscaled = decoded.and_then(|image| {
        let is_exceeded = |side: &u32| image.width().max(image.height()) > *side;
        let Some(side) = options.longest_side.filter(is_exceeded) else {
            return Ok(None);
        };
        is_unscaled = !pixel_stats::fits_jpeg(&bytes);
        (!is_unscaled).then(|| downscale(&image, side)).transpose()
    });
    match downscaled {
        Ok(Some(bytes)) => Ok(EncodedImage {
            extension: "jpg".to_owned(),
            bytes,
            is_unscaled,
        }),
        Ok(None) => Ok(EncodedImage {
            extension: extension.to_lowercase(),
            bytes,
            is_unscaled,
        }),
        Err(reason) => Err(Defect::Image(reason).into_error(&path)),
    }
}

/// The job spec key and shard pattern for each split.
#[must_use]
pub fn spec_lines(output_dir: &Path, splits: &[PackedSplit]) -> Vec<(&'static str, PathBuf)> {
    let line = |split: &PackedSplit| (split.name, output_dir.join(format!("{}-*.tar", split.name)));
    splits.iter().map(line).collect()
}
