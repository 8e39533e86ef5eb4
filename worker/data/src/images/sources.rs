//! Resolves a split's path or pattern, such as `data.train`, to its source: class folders, a
//! manifest, tar shards or Parquet files.

use std::path::{Path, PathBuf};

use convoy_common::diagnostic::{Code, Diagnostic};

use super::error::{ImagesError, format_names, invalid, unusable};
use super::folders::{self, Entries, has_extension};
use super::layouts::parquet::partitions;
use super::unsupported::describe;
use crate::files::Files;

/// File names of a manifest stored next to its images.
pub(crate) const MANIFEST_NAMES: [&str; 4] = [
    "metadata.csv",
    "metadata.tsv",
    "metadata.jsonl",
    "metadata.parquet",
];
/// How many wrapper folders to descend through; downloads often add some.
const MAX_WRAPPER_DEPTH: usize = 4;
/// Limits the expansion of a range in braces.
const MAX_RANGE_FILES: u64 = 1_000_000;

/// How a split's images and labels are stored.
#[derive(Debug, PartialEq, Eq)]
pub enum Source {
    /// A folder for each class.
    Folders(PathBuf),
    /// A table that lists image files.
    Manifest(PathBuf),
    /// Tar archives.
    Shards(Vec<PathBuf>),
    /// Parquet files, which either embed images or list image files.
    Tables(Vec<PathBuf>),
}

/// Determines the source at `path`. `key` is the spec key to name in errors.
pub fn find(files: &Files, key: &'static str, path: &Path) -> Result<Source, ImagesError> {
    if files.is_dir(path) {
        return find_in_folder(files, key, path, 0);
    }
    let paths = match files.exists(path) {
        true => vec![path.to_path_buf()],
        false => expand_pattern(files, path)?,
    };
    let unsupported = || describe(&[path.to_path_buf()]).map(|reason| unusable(path, reason));
    let Some(first) = paths.first() else {
        let missing = ImagesError::missing(key, path);
        return Err(unsupported()
            .filter(|_| !is_packed(&path.to_string_lossy()))
            .unwrap_or(missing));
    };
    match Container::from_path(first) {
        Some(container) => Ok(container.source(paths)),
        None if has_extension(first, &["7z", "rar", "xz", "bz2"]) => Err(invalid(format!(
            "{key} = {first:?}: only .zip and .tar archives can be read directly"
        ))
        .hint("unpack this archive and use the extracted folder")
        .into()),
        None => unsupported().map_or(Ok(Source::Manifest(path.to_path_buf())), Err),
    }
}

pub(crate) fn manifest_inside(files: &Files, folder: &Path) -> Option<PathBuf> {
    let mut paths = MANIFEST_NAMES.iter().map(|name| folder.join(name));
    paths.find(|path| files.is_file(path))
}

fn find_in_folder(
    files: &Files,
    key: &'static str,
    folder: &Path,
    level: usize,
) -> Result<Source, ImagesError> {
    if let Some(manifest) = manifest_inside(files, folder) {
        return Ok(match Container::from_path(&manifest) {
            Some(container) => container.source(vec![manifest]),
            None => Source::Manifest(manifest),
        });
    }
    let Entries {
        images,
        folders,
        packed,
    } = folders::entries(files, folder)?;
    match (&folders[..], &packed[..]) {
        // Only archives or Parquet files. They must all belong to one split.
        ([], [first, ..]) if images.is_empty() => {
            let splits = split_patterns(&packed);
            if splits.len() > 1 {
                return Err(ImagesError::holds_splits(
                    key,
                    folder,
                    &format_names(&splits),
                ));
            }
            let files = packed.iter().map(|name| folder.join(name)).collect();
            let container = Container::from_path(first).unwrap_or(Container::Tar);
            Ok(container.source(files))
        }
        // Unpacking or downloading may have added a wrapper folder.
        ([only], []) if images.is_empty() && level < MAX_WRAPPER_DEPTH => {
            match find_in_folder(files, key, &folder.join(only), level + 1)? {
                // Return the outer folder: the reader of class folders skips wrappers itself.
                Source::Folders(_) => Ok(Source::Folders(folder.to_path_buf())),
                found @ (Source::Manifest(_) | Source::Shards(_) | Source::Tables(_)) => Ok(found),
            }
        }
        // Only folders named like Parquet partitions (`column=value`).
        ([_, ..], [])
            if images.is_empty() && folders.iter().all(|name| partitions::is_partition(name)) =>
        {
            let tables = partitions::tables(files, folder)?;
            if tables.is_empty() {
                return Ok(Source::Folders(folder.to_path_buf()));
            }
            Ok(Source::Tables(tables))
        }
        _ => Ok(Source::Folders(folder.to_path_buf())),
    }
}

/// A file format that holds many images.
#[derive(Clone, Copy)]
enum Container {
    Tar,
    Parquet,
}

impl Container {
    fn from_path(file: &Path) -> Option<Self> {
        let name = file.file_name()?.to_string_lossy().to_lowercase();
        let ends_with_any =
            |extensions: &[&str]| extensions.iter().any(|extension| name.ends_with(extension));
        // Compressed archives can't be read; that is reported when they are opened.
        if ends_with_any(&[".tar", ".tar.gz", ".tgz"]) {
            return Some(Self::Tar);
        }
        ends_with_any(&[".parquet"]).then_some(Self::Parquet)
    }

    fn source(self, files: Vec<PathBuf>) -> Source {
        match self {
            Self::Tar => Source::Shards(files),
            Self::Parquet => Source::Tables(files),
        }
    }
}

/// Whether a file holds many images.
pub(crate) fn is_packed(name: &str) -> bool {
    // `x.parquet.tar` only holds the images unpacked from `x.parquet`.
    Container::from_path(Path::new(name)).is_some()
        && !name.to_lowercase().ends_with(".parquet.tar")
}

/// Returns a pattern such as `train*.tar` for each split that the file names mention.
pub(crate) fn split_patterns(packed: &[PathBuf]) -> Vec<String> {
    let mut splits = Vec::new();
    for name in packed {
        let name = name.to_string_lossy();
        let prefix_len = name.find(|ch: char| !ch.is_ascii_alphabetic());
        let split = &name[..prefix_len.unwrap_or_default()];
        let extension = name.rsplit('.').next().unwrap_or_default();
        let pattern = format!("{split}*.{extension}");
        if folders::is_split(Path::new(split)) && !splits.contains(&pattern) {
            splits.push(pattern);
        }
    }
    splits
}

/// Whether `name` has the extension of a manifest.
pub(crate) fn is_manifest(name: &str) -> bool {
    has_extension(Path::new(name), &["csv", "tsv", "jsonl", "ndjson"])
}

/// The text that `*` matches in `name`, or `None` if `name` does not match the pattern.
pub fn wildcard_match<'n>(pattern: &str, name: &'n str) -> Option<&'n str> {
    let Some((prefix, suffix)) = pattern.split_once('*') else {
        return (pattern == name).then_some("");
    };
    name.strip_prefix(prefix)?.strip_suffix(suffix)
}

/// Whether a file name matches a pattern with one `*`.
pub(crate) fn matches_pattern(pattern: &str, name: &str) -> bool {
    wildcard_match(pattern, name).is_some() && !crate::stream::is_index_file(name)
}

/// The files that match a pattern such as `train-{0000..0127}.tar` or `train-*.tar`.
pub(crate) fn expand_pattern(files: &Files, path: &Path) -> Result<Vec<PathBuf>, ImagesError> {
    let folder = path.parent().unwrap_or(Path::new(""));
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    if let Some(names) = expand_range(&name) {
        let paths: Vec<PathBuf> = names.map(|name| folder.join(name)).collect();
        return match paths.iter().find(|file| !files.is_file(file)) {
            Some(missing) => {
                let headline = format!("the shard {missing:?} does not exist");
                let error = Diagnostic::error(Code::FILE_NOT_FOUND, headline);
                Err(error.hint("correct the pattern").into())
            }
            None => Ok(paths),
        };
    }
    if !name.contains('*') {
        return Ok(Vec::new());
    }
    let is_match = |file: &&PathBuf| matches_pattern(&name, &file.to_string_lossy());
    let packed = folders::entries(files, folder)?.packed;
    Ok(packed
        .iter()
        .filter(is_match)
        .map(|file| folder.join(file))
        .collect())
}

/// Expands `a{08..11}b` to `a08b`, `a09b`, `a10b` and `a11b`.
pub(crate) fn expand_range(name: &str) -> Option<impl Iterator<Item = String>> {
    let (prefix, rest) = name.split_once('{')?;
    let (range, suffix) = rest.split_once('}')?;
    let (first, last) = range.split_once("..")?;
    let (digits, first, last) = (first.len(), first.parse().ok()?, last.parse::<u64>().ok()?);
    let last = last.min(MAX_RANGE_FILES.saturating_add(first));
    let (prefix, suffix) = (prefix.to_owned(), suffix.to_owned());
    Some((first..=last).map(move |number| format!("{prefix}{number:0digits$}{suffix}")))
}
