//! Which files `data.train` and `data.test` name, and how images lie in them.

use std::path::{Path, PathBuf};

use super::error::{ImagesError, listed, unusable};
use super::folders::{self, Entries};
use super::unsupported::describe;
use crate::files;

/// Names of a manifest beside its images.
pub(crate) const MANIFESTS: [&str; 4] = [
    "metadata.csv",
    "metadata.tsv",
    "metadata.jsonl",
    "metadata.parquet",
];
/// Folders around files, as downloads have them.
const MOST_LEVELS: usize = 4;
/// The most files of a pattern in braces.
const MOST_FILES: u64 = 1_000_000;

/// Images with their labels.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// A folder for each class.
    Folders(PathBuf),
    /// A table of files.
    Manifest(PathBuf),
    /// Tar archives.
    Shards(Vec<PathBuf>),
    /// Parquet files, which may be a table of files too.
    Tables(Vec<PathBuf>),
}

/// What of `path` there is.
pub(crate) fn find(key: &'static str, path: &Path) -> Result<Source, ImagesError> {
    if files::is_dir(path) {
        return inside(key, path, 0);
    }
    let files = match files::exists(path) {
        true => vec![path.to_path_buf()],
        false => matching(path)?,
    };
    let unsupported = || describe(&[path.to_path_buf()]).map(|reason| unusable(path, reason));
    let Some(first) = files.first() else {
        let missing = ImagesError::Missing {
            key,
            path: path.to_path_buf(),
        };
        return Err(unsupported()
            .filter(|_| !is_packed(&path.to_string_lossy()))
            .unwrap_or(missing));
    };
    match Container::of(first) {
        Some(container) => Ok(container.source(files)),
        None if is_other_archive(first) => Err(ImagesError::Archive {
            key,
            path: first.clone(),
        }),
        None => unsupported().map_or(Ok(Source::Manifest(path.to_path_buf())), Err),
    }
}

fn is_other_archive(file: &Path) -> bool {
    let ending = file.extension().unwrap_or_default();
    ["7z", "rar", "xz", "bz2"]
        .iter()
        .any(|known| ending.eq_ignore_ascii_case(known))
}

pub(crate) fn manifest_inside(folder: &Path) -> Option<PathBuf> {
    let mut paths = MANIFESTS.iter().map(|name| folder.join(name));
    paths.find(|path| files::is_file(path))
}

fn inside(key: &'static str, folder: &Path, level: usize) -> Result<Source, ImagesError> {
    if let Some(manifest) = manifest_inside(folder) {
        return Ok(match Container::of(&manifest) {
            Some(container) => container.source(vec![manifest]),
            None => Source::Manifest(manifest),
        });
    }
    let Entries {
        images,
        folders,
        packed,
    } = folders::entries(folder)?;
    match (&folders[..], &packed[..]) {
        ([], [first, ..]) if images.is_empty() => {
            let splits = splits(&packed);
            if let [_, _, ..] = &splits[..] {
                return Err(ImagesError::Splits {
                    key,
                    path: folder.to_path_buf(),
                    splits: listed(&splits),
                });
            }
            let files = packed.iter().map(|name| folder.join(name)).collect();
            let container = Container::of(first).unwrap_or(Container::Tar);
            Ok(container.source(files))
        }
        // An archive, or a download, may have put one around them.
        ([only], []) if images.is_empty() && level < MOST_LEVELS => {
            match inside(key, &folder.join(only), level + 1)? {
                Source::Folders(_) => Ok(Source::Folders(folder.to_path_buf())),
                found @ (Source::Manifest(_) | Source::Shards(_) | Source::Tables(_)) => Ok(found),
            }
        }
        _ => Ok(Source::Folders(folder.to_path_buf())),
    }
}

/// What holds many images in one file.
#[derive(Clone, Copy)]
enum Container {
    Tar,
    Parquet,
}

impl Container {
    fn of(file: &Path) -> Option<Self> {
        let name = file.file_name()?.to_string_lossy().to_lowercase();
        let ends = |endings: &[&str]| endings.iter().any(|ending| name.ends_with(ending));
        // Compressed ones can't be read, which is told when they are opened.
        if ends(&[".tar", ".tar.gz", ".tgz"]) {
            return Some(Self::Tar);
        }
        ends(&[".parquet"]).then_some(Self::Parquet)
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
    // The second was unpacked from the first.
    Container::of(Path::new(name)).is_some() && !name.to_lowercase().ends_with(".parquet.tar")
}

/// Patterns for the files of each split, if their names say which they are of: `train*.tar`.
fn splits(packed: &[PathBuf]) -> Vec<String> {
    let mut splits = Vec::new();
    for name in packed {
        let name = name.to_string_lossy();
        let letters = name.find(|symbol: char| !symbol.is_ascii_alphabetic());
        let split = &name[..letters.unwrap_or_default()];
        let ending = name.rsplit('.').next().unwrap_or_default();
        let pattern = format!("{split}*.{ending}");
        if folders::is_split(Path::new(split)) && !splits.contains(&pattern) {
            splits.push(pattern);
        }
    }
    splits
}

/// Whether this is a table of files by its ending, if it is a file at all.
pub(crate) fn is_manifest(name: &str) -> bool {
    let ending = Path::new(name).extension().unwrap_or_default();
    let ending = ending.to_string_lossy().to_lowercase();
    ["csv", "tsv", "jsonl", "ndjson"].contains(&&*ending)
}

/// What the `*` of a pattern stands for in a name that fits it.
pub(crate) fn wildcard<'n>(pattern: &str, name: &'n str) -> Option<&'n str> {
    let Some((before, after)) = pattern.split_once('*') else {
        return (pattern == name).then_some("");
    };
    name.strip_prefix(before)?.strip_suffix(after)
}

/// Whether the name of a file fits a pattern with one `*`.
pub(crate) fn fits(pattern: &str, name: &str) -> bool {
    wildcard(pattern, name).is_some()
}

/// The files of a pattern: `train-{0000..0127}.tar`, `train-*.tar`.
fn matching(path: &Path) -> Result<Vec<PathBuf>, ImagesError> {
    let folder = path.parent().unwrap_or(Path::new(""));
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    if let Some(names) = numbered(&name) {
        let files: Vec<PathBuf> = names.map(|name| folder.join(name)).collect();
        return match files.iter().find(|file| !files::is_file(file)) {
            Some(missing) => Err(ImagesError::MissingShard {
                path: missing.clone(),
            }),
            None => Ok(files),
        };
    }
    if !name.contains('*') {
        return Ok(Vec::new());
    }
    let fits = |file: &&PathBuf| fits(&name, &file.to_string_lossy());
    let packed = folders::entries(folder)?.packed;
    Ok(packed
        .iter()
        .filter(fits)
        .map(|file| folder.join(file))
        .collect())
}

/// `a{08..11}b` is `a08b`, `a09b`, `a10b` and `a11b`.
pub(crate) fn numbered(name: &str) -> Option<impl Iterator<Item = String>> {
    let (before, rest) = name.split_once('{')?;
    let (range, after) = rest.split_once('}')?;
    let (first, last) = range.split_once("..")?;
    let (digits, first, last) = (first.len(), first.parse().ok()?, last.parse::<u64>().ok()?);
    let last = last.min(MOST_FILES.saturating_add(first));
    let (before, after) = (before.to_owned(), after.to_owned());
    Some((first..=last).map(move |number| format!("{before}{number:0digits$}{after}")))
}
