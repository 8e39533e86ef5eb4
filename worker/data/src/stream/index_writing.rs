//! Writes index files beside existing tar shards, for `convoy data index`. An index file lists the
//! offset, label and checksum of each image, so that a job can stream the shard without scanning it
//! first.

mod raw;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use convoy_common::limits::MAX_CLASSES;
use convoy_common::spec::is_remote;
use convoy_inputs::{Progress, parallel_map};
use convoy_stores::{BucketWriter, Environment, Remote, RemoteFile, StoreError, UploadOptions};
use serde_json::json;

use super::indexing::Info;
use super::shard_index::{
    INFO_FILE, IndexKind, MAX_INDEX_BYTES, ShardIndex, index_file_name, index_with_checksums,
};
use crate::files::Files;
use crate::images::error::{invalid, unusable};
use crate::images::folders::{all_files, has_extension};
use crate::images::layouts::webdataset::TarIndex;
use crate::images::lookup::parent;
use crate::images::{ImagesError, download, remote};

/// Kept small because each shard in a bucket is downloaded to a temporary file.
const CONCURRENT_SHARDS: usize = 4;
const CONNECTIONS_PER_SHARD: usize = 4;

/// What to do with the indexes that Convoy wrote earlier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExistingIndexes {
    /// Replaces only an index that was written for a shard of another size.
    Keep,
    Replace,
}

/// What [`write_indexes`] did.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct IndexReport {
    pub written: u64,
    /// The number of shards whose index was already up to date.
    pub unchanged: u64,
    /// The number of images, or of raw samples.
    pub images: u64,
    /// Files that have the name of an index file but some other content. They were left unchanged.
    pub foreign: Vec<String>,
    /// Warnings about truncated or compressed shards, and outdated counts.
    pub warnings: Vec<String>,
}

enum Outcome {
    Written(Contents),
    Unchanged(Contents),
    Foreign,
}

struct Contents {
    images: usize,
    /// The lowest and highest label, if all are numbers.
    classes: Option<RangeInclusive<u32>>,
    warning: Option<String>,
}

impl From<&TarIndex> for Contents {
    fn from(tar: &TarIndex) -> Self {
        let labels: Option<Vec<u32>> = tar.images.iter().map(|image| image.class_index()).collect();
        let range = |labels: Vec<u32>| Some(*labels.iter().min()?..=*labels.iter().max()?);
        Self {
            images: tar.images.len(),
            classes: labels.and_then(range),
            warning: tar.warning.clone(),
        }
    }
}

enum Folder {
    Local(PathBuf),
    Bucket(Arc<Remote>, BucketWriter),
}

/// Writes an index for each tar shard at `location` that has no current one. `location` is a local
/// folder, or a folder, pattern or shard in a bucket. Folders of images also get an
/// [`INFO_FILE`], unless they have one.
///
/// # Errors
/// If there is no tar shard, one is damaged, or a file can't be read or written.
pub fn write_indexes(
    location: &Path,
    kind: IndexKind,
    existing: ExistingIndexes,
    environment: &Environment,
    progress: &Arc<Progress>,
) -> Result<IndexReport, ImagesError> {
    let root = download::root_name(location);
    progress.start_stage(format!("listing {}", root.display()), 0);
    let (folder, mut shards, is_whole_folder) = Folder::list(location, environment, kind)?;
    let mut report = IndexReport::default();
    for RemoteFile { name, .. } in &shards {
        if name.ends_with(".tar.gz") || name.ends_with(".tgz") {
            let warning = format!("{name} is compressed, so it was not indexed; gunzip it first");
            report.warnings.push(warning);
        }
    }
    shards.retain(|file| has_extension(Path::new(&file.name), &["tar"]));
    if shards.is_empty() {
        let reason = invalid(
            "it contains no uncompressed tar shards, the only format that needs index files",
        )
        .hint("to create shards, use `convoy data pack`");
        return Err(unusable(&root, reason));
    }
    let sizes = shards.iter().filter_map(|shard| shard.bytes);
    let bytes = sizes.fold(0, u64::saturating_add);
    progress.start_stage(format!("indexing {}", root.display()), bytes);
    let outcomes = parallel_map(CONCURRENT_SHARDS, shards.len(), |number| {
        let outcome = match kind {
            IndexKind::Images => folder.index(&shards[number], existing)?,
            IndexKind::Raw => folder.index_raw(&shards[number], existing)?,
        };
        progress.advance(shards[number].bytes.unwrap_or(0))?;
        Ok::<_, ImagesError>(outcome)
    })?;
    let mut counts = Vec::new();
    for (shard, outcome) in shards.iter().zip(outcomes) {
        let (counter, contents) = match outcome {
            Outcome::Written(contents) => (&mut report.written, contents),
            Outcome::Unchanged(contents) => (&mut report.unchanged, contents),
            Outcome::Foreign => {
                report.foreign.push(kind.file_name(&shard.name));
                continue;
            }
        };
        *counter += 1;
        report.images += contents.images as u64;
        if let Some(warning) = &contents.warning {
            report.warnings.push(format!("{}: {warning}", shard.name));
        }
        counts.push((Path::new(&shard.name), contents));
    }
    if kind == IndexKind::Images && is_whole_folder && report.foreign.is_empty() {
        report.warnings.extend(folder.write_counts(&counts)?);
    }
    Ok(report)
}

/// The number of classes, if all labels are indexes that start at 0.
fn class_count<'a>(shards: impl Iterator<Item = &'a Contents>) -> Option<u32> {
    let mut has_zero = false;
    let mut highest = 0;
    for shard in shards.filter(|shard| shard.images > 0) {
        let classes = shard.classes.as_ref()?;
        has_zero |= *classes.start() == 0;
        highest = highest.max(*classes.end());
    }
    (has_zero && highest < MAX_CLASSES).then(|| highest + 1)
}

/// Derives a split's name from a shard's file name, such as `train` from `train-0001.tar`.
fn split_name(file_name: &str) -> &str {
    let start = file_name
        .split(|next: char| next.is_ascii_digit() || next == '.')
        .next();
    start.unwrap_or_default().trim_end_matches(['-', '_'])
}

impl Folder {
    /// Returns the folder, its files, and whether `location` refers to the whole folder.
    fn list(
        location: &Path,
        environment: &Environment,
        kind: IndexKind,
    ) -> Result<(Self, Vec<RemoteFile>, bool), ImagesError> {
        let disk = Files::default();
        if is_remote(location) {
            let address = location.to_string_lossy();
            let writer = remote::open(&address, environment)?.0.writer()?;
            let listing = remote::files_of_kind(&disk, &address, environment, kind)?;
            let folder = Self::Bucket(listing.remote, writer);
            return Ok((folder, listing.files, listing.entry.is_empty()));
        }
        if location.is_file() {
            return Err(unusable(
                location,
                invalid("it is a file").hint("pass the folder that contains the shards"),
            ));
        }
        let file = |name: PathBuf| {
            Some(RemoteFile {
                bytes: Some(location.join(&name).metadata().ok()?.len()),
                name: name.to_str()?.to_owned(),
                version: None,
            })
        };
        let files = all_files(&disk, location)?.into_iter().filter_map(file);
        Ok((Self::Local(location.to_owned()), files.collect(), true))
    }

    fn index(&self, shard: &RemoteFile, policy: ExistingIndexes) -> Result<Outcome, ImagesError> {
        let name = index_file_name(&shard.name);
        let path = self.path(&shard.name);
        let existing = self.read(&name)?;
        // A file that does not parse belongs to another program. An outdated index is rewritten
        // below.
        match existing.as_ref().map(|json| ShardIndex::parse(&path, json)) {
            Some(Ok(ShardIndex::Tar(tar)))
                if Some(tar.bytes) == shard.bytes && policy == ExistingIndexes::Keep =>
            {
                return Ok(Outcome::Unchanged((&tar).into()));
            }
            Some(Err(_)) => return Ok(Outcome::Foreign),
            Some(Ok(_)) | None => {}
        }
        let tar = index_with_checksums(&self.open(shard)?, &path)?;
        let contents = Contents::from(&tar);
        self.replace(&name, &ShardIndex::Tar(tar).to_json(), existing.is_some())?;
        Ok(Outcome::Written(contents))
    }

    fn replace(&self, name: &str, bytes: &[u8], exists: bool) -> Result<(), ImagesError> {
        // Writing to a bucket replaces nothing, so the old file is deleted first.
        if let (Self::Bucket(_, writer), true) = (self, exists) {
            writer.delete(name)?;
        }
        self.write(name, bytes)
    }

    /// Writes each folder's `INFO_FILE`, which lists the number of images per shard, and returns
    /// any warnings. An existing file may belong to another program, so it is kept, with a warning
    /// if its counts differ.
    fn write_counts(&self, counts: &[(&Path, Contents)]) -> Result<Vec<String>, ImagesError> {
        #[derive(Default, serde::Serialize)]
        struct Split {
            num_samples: usize,
            filenames: Vec<String>,
            shard_lengths: Vec<usize>,
        }
        // The splits of each folder, by name.
        let mut folders = BTreeMap::<&Path, BTreeMap<String, Split>>::new();
        for (shard, Contents { images, .. }) in counts {
            let file_name = shard.file_name().unwrap_or_default().to_string_lossy();
            let splits = folders.entry(parent(shard)).or_default();
            let split = splits.entry(split_name(&file_name).to_owned()).or_default();
            split.num_samples += images;
            split.filenames.push(file_name.into_owned());
            split.shard_lengths.push(*images);
        }
        let classes = class_count(counts.iter().map(|(_, contents)| contents));
        let mut warnings = Vec::new();
        for (folder, splits) in folders {
            let name = folder.join(INFO_FILE).to_string_lossy().into_owned();
            let Some(existing) = self.read(&name)? else {
                let json = format!("{:#}\n", json!({"num_classes": classes, "splits": splits}));
                self.write(&name, json.as_bytes())?;
                continue;
            };
            let Some(info) = Info::parse(&existing) else {
                warnings.push(format!(
                    "{name} is {}; move or delete it, then run the command again",
                    Info::INVALID
                ));
                continue;
            };
            let recorded = BTreeMap::from_iter(info.into_counts());
            let mut actual = splits
                .values()
                .flat_map(|split| split.filenames.iter().zip(&split.shard_lengths));
            let problem = actual.find_map(|(shard, images)| match recorded.get(shard) {
                Some(count) if count == images => None,
                Some(_) => Some(format!("has the wrong image count for {shard}")),
                None => Some(format!("does not list {shard}")),
            });
            if let Some(problem) = problem {
                warnings.push(format!(
                    "{name} {problem}; delete it, then run the command again"
                ));
            }
        }
        Ok(warnings)
    }

    fn path(&self, name: &str) -> PathBuf {
        match self {
            Self::Local(folder) => folder.join(name),
            Self::Bucket(remote, _) => Path::new(remote.address()).join(name),
        }
    }

    /// Reads an index or info file, or returns `None` if it does not exist. A file larger than
    /// `MAX_INDEX_BYTES` is returned truncated or empty.
    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, ImagesError> {
        let Self::Bucket(remote, _) = self else {
            let path = self.path(name);
            let mut bytes = Vec::new();
            let file = File::open(&path);
            return match file.and_then(|file| file.take(MAX_INDEX_BYTES).read_to_end(&mut bytes)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
                read => read.map(|_| Some(bytes)).map_err(ImagesError::io(&path)),
            };
        };
        let file = match remote.stat(name) {
            Err(StoreError::Missing { .. }) => return Ok(None),
            file => file?,
        };
        let mut bytes = Vec::new();
        if file.bytes.is_some_and(|bytes| bytes <= MAX_INDEX_BYTES) {
            remote.read(&file, 0, &mut bytes)?;
        }
        Ok(Some(bytes))
    }

    fn open(&self, shard: &RemoteFile) -> Result<File, ImagesError> {
        let path = self.path(&shard.name);
        let Self::Bucket(remote, _) = self else {
            return File::open(&path).map_err(ImagesError::io(&path));
        };
        let mut copy = tempfile::tempfile().map_err(remote::temporary_file_error)?;
        match remote.download(shard, CONNECTIONS_PER_SHARD, &mut copy) {
            Ok(()) => Ok(copy),
            Err(StoreError::Sink { source, .. }) => Err(remote::temporary_file_error(source)),
            Err(error) => Err(error.into()),
        }
    }

    fn write(&self, name: &str, mut bytes: &[u8]) -> Result<(), ImagesError> {
        match self {
            Self::Local(_) => {
                convoy_files::replace(&self.path(name), |file| file.write_all(bytes))?
            }
            Self::Bucket(_, writer) => {
                let length = bytes.len() as u64;
                writer.create(name, &mut bytes, length, &UploadOptions::default())?;
            }
        }
        Ok(())
    }
}
