//! From the name that a table or annotation file gives an image to its file.
//!
//! Names come from other machines: with a labelling server's path or address, without an
//! extension, in another letter case or Unicode form.

use std::borrow::Cow;
use std::collections::HashMap;
use std::path::{Path, PathBuf};

use icu_normalizer::ComposingNormalizerBorrowed;
use percent_encoding::percent_decode_str;

use super::error::cut;
use super::folders::{images_within, is_image};
use crate::files::{self, audit};

/// Above a file, that its keys have: `video/frames/1.jpg` may repeat all but the first.
const KEY_FOLDERS: usize = 2;
/// Label Studio puts so many hexadecimal digits and a dash before an uploaded file's name.
const UPLOAD_PREFIX: usize = 8;

/// In Unicode's composed form; macOS stores names decomposed.
pub(crate) fn composed(text: &str) -> Cow<'_, str> {
    ComposingNormalizerBorrowed::new_nfc().normalize(text)
}

/// What names share that differ in letter case, Unicode form or leading zeros.
pub(crate) fn folded(name: &str) -> String {
    match name.bytes().all(|byte| byte.is_ascii_digit()) {
        true => name.trim_start_matches('0').to_owned(),
        false => composed(name).to_lowercase(),
    }
}

pub(crate) fn stem(path: &Path) -> Cow<'_, str> {
    path.file_stem().unwrap_or_default().to_string_lossy()
}

pub(crate) fn file_name(path: &Path) -> Cow<'_, str> {
    path.file_name().unwrap_or_default().to_string_lossy()
}

pub(crate) fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(Path::new(""))
}

/// Image files by their names.
#[derive(Default)]
pub(crate) struct NameIndex {
    pub(crate) files: Vec<PathBuf>,
    /// By each of their [`keys`].
    by_name: HashMap<String, Vec<u32>>,
}

/// A file that a name may mean.
pub(crate) struct Match<'a> {
    pub(crate) file: &'a Path,
    /// How many of the folders above it the name has too.
    pub(crate) folders: usize,
}

impl<'a> Match<'a> {
    /// The folder that the name starts from.
    pub(crate) fn base(&self) -> &'a Path {
        let mut above = self.file.ancestors();
        above.nth(1 + self.folders).unwrap_or(Path::new(""))
    }
}

impl NameIndex {
    pub(crate) fn new(files: Vec<PathBuf>) -> Self {
        let mut by_name: HashMap<String, Vec<u32>> = HashMap::new();
        for (index, file) in (0..).zip(&files) {
            let own = folded(&stem(file));
            let folders = Vec::from_iter(
                parent(file)
                    .iter()
                    .rev()
                    .take(KEY_FOLDERS)
                    .map(|name| folded(&name.to_string_lossy())),
            );
            for key in keys(&folders, &own) {
                by_name.entry(key).or_default().push(index);
            }
        }
        Self { files, by_name }
    }

    /// The files that share most of their path with `written`.
    pub(crate) fn matches(&self, written: &str) -> Vec<Match<'_>> {
        let written = written.replace('\\', "/");
        let path = match written.split_once("?d=") {
            Some((_, path)) => path,
            None if written.contains("://") => written.split('?').next().unwrap_or_default(),
            None => &written,
        };
        let found = self.matches_of_path(path);
        match found.is_empty() && path.contains('%') {
            true => self.matches_of_path(&percent_decode_str(path).decode_utf8_lossy()),
            false => found,
        }
    }

    fn matches_of_path(&self, path: &str) -> Vec<Match<'_>> {
        let mut parts = path.rsplit('/').filter(|part| !matches!(*part, "" | "."));
        let Some(name) = parts.next() else {
            return Vec::new();
        };
        let folders: Vec<String> = parts.map(folded).collect();
        let indexes = stems(name)
            .into_iter()
            .find_map(|stem| keys(&folders, &folded(stem)).find_map(|key| self.by_name.get(&key)));
        let (name, exact) = (folded(name), Path::new(name));
        let scored = |index: &u32| {
            let file = self.files[*index as usize].as_path();
            let above = parent(file).iter().rev().zip(&folders);
            let shared = above.take_while(|(own, named)| folded(&own.to_string_lossy()) == **named);
            let is_exact = file.ends_with(exact) || file.with_extension("").ends_with(exact);
            let score = (shared.count(), folded(&file_name(file)) == name, is_exact);
            (score, file)
        };
        let scored: Vec<_> = indexes.into_iter().flatten().map(scored).collect();
        let best = scored.iter().map(|(score, _)| *score).max();
        let best = scored.into_iter().filter(|(score, _)| Some(*score) == best);
        best.map(|((folders, ..), file)| Match { file, folders })
            .collect()
    }
}

/// A stem with the folders above it, which come nearest first; the longest key first.
fn keys<'k>(folders: &'k [String], stem: &'k str) -> impl Iterator<Item = String> + 'k {
    let depths = (0..=folders.len().min(KEY_FOLDERS)).rev();
    depths.map(move |depth| {
        folders[..depth]
            .iter()
            .fold(stem.to_owned(), |key, folder| key + "/" + folder)
    })
}

/// What the file that has this name in a table may be called without its extension.
fn stems(name: &str) -> Vec<&str> {
    let stem = match name.rsplit_once('.') {
        Some((stem, extension)) if extension == "0" || is_image(Path::new(name)) => stem,
        Some(_) | None => name,
    };
    let uploaded = stem.split_once('-').filter(|(prefix, _)| {
        prefix.len() == UPLOAD_PREFIX && prefix.bytes().all(|byte| byte.is_ascii_hexdigit())
    });
    let uploaded = uploaded.map(|(_, own)| own);
    [stem, name].into_iter().chain(uploaded).collect()
}

/// Finds files below one folder, which is listed only if a name is not there as it stands.
pub(crate) struct Lookup {
    pub(crate) folder: PathBuf,
    index: Option<NameIndex>,
    has_exact_names: bool,
    /// Of `a.jpg` and `a.png`, as specs without a layout do.
    pub(crate) prefers_last: bool,
}

impl Lookup {
    pub(crate) fn new(folder: &Path) -> Self {
        Self {
            folder: folder.to_path_buf(),
            index: None,
            has_exact_names: false,
            prefers_last: false,
        }
    }

    /// The file's path from the folder.
    pub(crate) fn find(&mut self, written: &str) -> Result<PathBuf, String> {
        self.try_find(written)?.ok_or_else(|| self.missing(written))
    }

    pub(crate) fn missing(&self, written: &str) -> String {
        format!(
            "there is no file {} in {:?}; correct its name or the folder of the images (data.train_images), or leave such samples out with `convoy new --skip-broken` or data.labels.skip_missing = true",
            cut(written),
            self.folder
        )
    }

    /// None if there is no such file.
    pub(crate) fn try_find(&mut self, written: &str) -> Result<Option<PathBuf>, String> {
        let slashed = PathBuf::from(written.replace('\\', "/"));
        for name in [Path::new(written), &slashed] {
            if files::is_file(&self.folder.join(name)) {
                self.has_exact_names = true;
                return Ok(Some(name.to_path_buf()));
            }
        }
        self.search(written, &slashed)
    }

    /// The same of a file that must lie below the folder, by the plainest form of its path.
    pub(crate) fn try_find_within(&mut self, written: &str) -> Result<Option<PathBuf>, String> {
        let Some(found) = self.try_find(written)? else {
            return Ok(None);
        };
        let within = found
            .strip_prefix(&self.folder)
            .ok()
            .filter(|_| found.is_absolute());
        let within = Some(within.unwrap_or(&found)).filter(|within| within.is_relative());
        match within.and_then(files::archive::normalised) {
            Some(plain) => Ok(Some(plain)),
            None => self.search(written, Path::new("")),
        }
    }

    fn search(&mut self, written: &str, slashed: &Path) -> Result<Option<PathBuf>, String> {
        let folder = &self.folder;
        if self.index.is_none() {
            let images = images_within(folder).map_err(|error| error.to_string())?;
            self.index = Some(NameIndex::new(images));
        }
        let index = self.index.as_ref().expect("it was just made");
        let mut matches = index.matches(written);
        let is_on_top = |one: &Match<'_>| one.base() == Path::new("");
        if matches.iter().any(is_on_top) {
            matches.retain(is_on_top);
        }
        let mut found = Vec::from_iter(matches.iter().map(|one| one.file));
        // A file that is missing from its folder is not the one of that name in another.
        let named = parent(slashed);
        if named != Path::new("") && named.is_relative() && files::is_dir(&folder.join(named)) {
            let named = files::archive::normalised(named);
            found.retain(|file| Some(parent(file)) == named.as_deref());
        }
        match found[..] {
            [] => Ok(None),
            [first, ..] if found.iter().all(|file| parent(file) == parent(first)) => {
                if self.has_exact_names && parent(first) != named {
                    let example = || format!("{} as {first:?}", cut(written));
                    audit::count("image", "found in another folder than named", example);
                }
                let file = found.last().filter(|_| self.prefers_last).unwrap_or(&first);
                Ok(Some(file.to_path_buf()))
            }
            [first, .., last] => Err(format!(
                "{} may be {first:?} or {last:?} in {folder:?}; name the folder of the images in data.train_images or data.test_images",
                cut(written)
            )),
            [_] => unreachable!("one file lies in one folder"),
        }
    }
}
