//! Resolves the image names in a table or annotation file to files.
//!
//! The names often come from another machine. They may include a labelling server's path or URL,
//! lack an extension, or differ in letter case or Unicode form.

use std::borrow::Cow;
use std::collections::HashMap;
use std::path::{Path, PathBuf};

use convoy_common::diagnostic::Diagnostic;
use icu_normalizer::ComposingNormalizerBorrowed;
use percent_encoding::percent_decode_str;

use super::error::{invalid, quote_truncated};
use super::folders::{images_within, is_image};
use crate::files::Files;
use crate::files::archive::normalised;

/// The number of parent folders included in an index key. Two are needed because in
/// `video/frames/1.jpg`, only `video` may be unique.
const MAX_KEY_FOLDERS: usize = 2;
/// Label Studio prefixes an uploaded file's name with this many hex digits and a dash.
const UPLOAD_PREFIX_LEN: usize = 8;

/// Normalises to Unicode NFC, because macOS stores names decomposed.
pub fn to_nfc(text: &str) -> Cow<'_, str> {
    ComposingNormalizerBorrowed::new_nfc().normalize(text)
}

/// Normalises letter case, Unicode form and leading zeros so that names can be compared.
pub fn fold_name(name: &str) -> String {
    match name.bytes().all(|byte| byte.is_ascii_digit()) {
        true => name.trim_start_matches('0').to_owned(),
        false => to_nfc(name).to_lowercase(),
    }
}

pub fn stem(path: &Path) -> Cow<'_, str> {
    path.file_stem().unwrap_or_default().to_string_lossy()
}

pub fn file_name(path: &Path) -> Cow<'_, str> {
    path.file_name().unwrap_or_default().to_string_lossy()
}

pub fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(Path::new(""))
}

/// An index of image files by name.
#[derive(Default)]
pub struct NameIndex {
    pub(crate) files: Vec<PathBuf>,
    /// Maps each of a file's [`index_keys`] to its index in `files`.
    by_name: HashMap<String, Vec<u32>>,
}

/// A file that a name may refer to.
pub struct NameMatch<'a> {
    pub file: &'a Path,
    /// How many of the file's parent folders also appear in the name.
    pub(crate) matched_folders: usize,
}

impl<'a> NameMatch<'a> {
    /// The folder that the name is relative to.
    pub fn base(&self) -> &'a Path {
        let mut ancestors = self.file.ancestors();
        ancestors
            .nth(1 + self.matched_folders)
            .unwrap_or(Path::new(""))
    }
}

impl NameIndex {
    pub fn new(files: Vec<PathBuf>) -> Self {
        let mut by_name: HashMap<String, Vec<u32>> = HashMap::new();
        for (index, file) in (0..).zip(&files) {
            let folded_stem = fold_name(&stem(file));
            let folders = Vec::from_iter(
                parent(file)
                    .iter()
                    .rev()
                    .take(MAX_KEY_FOLDERS)
                    .map(|name| fold_name(&name.to_string_lossy())),
            );
            for key in index_keys(&folders, &folded_stem) {
                by_name.entry(key).or_default().push(index);
            }
        }
        Self { files, by_name }
    }

    /// The files whose paths best match the end of `raw_name`.
    pub fn matches(&self, raw_name: &str) -> Vec<NameMatch<'_>> {
        let raw_name = raw_name.replace('\\', "/");
        // Label Studio serves local files as `/data/local-files/?d=PATH`. Other queries are noise.
        let path = match raw_name.split_once("?d=") {
            Some((_, path)) => path,
            None if raw_name.contains("://") => raw_name.split('?').next().unwrap_or_default(),
            None => &raw_name,
        };
        let found = self.match_path(path);
        match found.is_empty() && path.contains('%') {
            true => self.match_path(&percent_decode_str(path).decode_utf8_lossy()),
            false => found,
        }
    }

    fn match_path(&self, path: &str) -> Vec<NameMatch<'_>> {
        let mut parts = path.rsplit('/').filter(|part| !matches!(*part, "" | "."));
        let Some(name) = parts.next() else {
            return Vec::new();
        };
        // The folders in the name, innermost first.
        let named_folders: Vec<String> = parts.map(fold_name).collect();
        // Use the first stem that matches anything, with its most specific key.
        let indexes = candidate_stems(name).into_iter().find_map(|stem| {
            index_keys(&named_folders, &fold_name(stem)).find_map(|key| self.by_name.get(&key))
        });
        let (name, exact) = (fold_name(name), Path::new(name));
        let scored = |index: &u32| {
            let file = self.files[*index as usize].as_path();
            let ancestors = parent(file).iter().rev().zip(&named_folders);
            let shared = ancestors.take_while(|(folder, named_folder)| {
                fold_name(&folder.to_string_lossy()) == **named_folder
            });
            let is_exact = file.ends_with(exact) || file.with_extension("").ends_with(exact);
            // Most matching folders first, then a matching extension, then the exact spelling.
            let score = (
                shared.count(),
                fold_name(&file_name(file)) == name,
                is_exact,
            );
            (score, file)
        };
        let scored: Vec<_> = indexes.into_iter().flatten().map(scored).collect();
        let best = scored.iter().map(|(score, _)| *score).max();
        let best = scored.into_iter().filter(|(score, _)| Some(*score) == best);
        best.map(|((matched_folders, ..), file)| NameMatch {
            file,
            matched_folders,
        })
        .collect()
    }
}

/// Keys of the form `stem/parent/grandparent`, longest first. `folders` starts with the parent.
fn index_keys<'k>(folders: &'k [String], stem: &'k str) -> impl Iterator<Item = String> + 'k {
    let depths = (0..=folders.len().min(MAX_KEY_FOLDERS)).rev();
    depths.map(move |depth| {
        folders[..depth]
            .iter()
            .fold(stem.to_owned(), |key, folder| key + "/" + folder)
    })
}

/// The file stems that a name in a table may refer to, likeliest first. `7.0` may be the id 7 as
/// pandas writes it, and `1a2b3c4d-cat.jpg` an upload of `cat.jpg`.
fn candidate_stems(name: &str) -> Vec<&str> {
    let stem = match name.rsplit_once('.') {
        Some((stem, extension)) if extension == "0" || is_image(Path::new(name)) => stem,
        Some(_) | None => name,
    };
    let uploaded = stem.split_once('-').filter(|(prefix, _)| {
        prefix.len() == UPLOAD_PREFIX_LEN && prefix.bytes().all(|byte| byte.is_ascii_hexdigit())
    });
    let uploaded = uploaded.map(|(_, original)| original);
    [stem, name].into_iter().chain(uploaded).collect()
}

/// Finds files under one folder. The folder is only listed if a name has no exact match.
pub(crate) struct FileLookup {
    files: Files,
    pub(crate) folder: PathBuf,
    index: Option<NameIndex>,
    /// Whether any name so far was a file's exact path. If so, a match in another folder is
    /// suspicious and gets reported.
    has_exact_names: bool,
    /// Whether to pick the last of several matches in one folder, such as `a.png` over `a.jpg`.
    /// Specs without `data.layout` do so.
    pub(crate) prefers_last: bool,
}

impl FileLookup {
    pub(crate) fn new(files: &Files, folder: &Path) -> Self {
        Self {
            files: files.clone(),
            folder: folder.to_path_buf(),
            index: None,
            has_exact_names: false,
            prefers_last: false,
        }
    }

    /// Returns the file's path relative to the folder.
    pub(crate) fn find(&mut self, raw_name: &str) -> Result<PathBuf, String> {
        self.try_find(raw_name)?
            .ok_or_else(|| self.missing_file(raw_name).to_string())
    }

    pub(crate) fn missing_file(&self, raw_name: &str) -> Diagnostic {
        let name = quote_truncated(raw_name);
        invalid(format!("there is no file {name} in {:?}", self.folder))
            .hint("correct the file name, or set data.train_images to the right folder")
            .hint(
                "to skip missing images, use `convoy new --skip-broken` or \
                 data.labels.skip_missing = true",
            )
    }

    /// Tries the name as a path, then searches the index. Returns `None` if there is no such file.
    pub(crate) fn try_find(&mut self, raw_name: &str) -> Result<Option<PathBuf>, String> {
        let unix_path = PathBuf::from(raw_name.replace('\\', "/"));
        for name in [Path::new(raw_name), &unix_path] {
            if self.files.is_file(&self.folder.join(name)) {
                self.has_exact_names = true;
                return Ok(Some(name.to_path_buf()));
            }
        }
        self.search(raw_name, &unix_path)
    }

    /// Like [`Self::try_find`], but the file must be inside the folder. The result is normalised.
    pub(crate) fn try_find_within(&mut self, raw_name: &str) -> Result<Option<PathBuf>, String> {
        let Some(found) = self.try_find(raw_name)? else {
            return Ok(None);
        };
        let relative = if found.is_absolute() {
            found.strip_prefix(&self.folder).ok()
        } else {
            Some(found.as_path())
        };
        match relative
            .filter(|path| path.is_relative())
            .and_then(normalised)
        {
            Some(normalised) => Ok(Some(normalised)),
            // The file is outside the folder, so look for one of the same name inside.
            None => self.search(raw_name, Path::new("")),
        }
    }

    /// Looks the name up in the index. Fails if files in several folders match equally well.
    fn search(&mut self, raw_name: &str, unix_path: &Path) -> Result<Option<PathBuf>, String> {
        let folder = &self.folder;
        if self.index.is_none() {
            let images = images_within(&self.files, folder).map_err(|error| error.to_string())?;
            self.index = Some(NameIndex::new(images));
        }
        let index = self.index.as_ref().expect("it was just made");
        let mut matches = index.matches(raw_name);
        // Prefer files whose whole relative path is in the name.
        let starts_at_root = |candidate: &NameMatch<'_>| candidate.base() == Path::new("");
        if matches.iter().any(starts_at_root) {
            matches.retain(starts_at_root);
        }
        let mut found = Vec::from_iter(matches.iter().map(|candidate| candidate.file));
        // If the named folder exists, do not substitute a file of the same name from another
        // folder.
        let named_folder = parent(unix_path);
        if named_folder != Path::new("")
            && named_folder.is_relative()
            && self.files.is_dir(&folder.join(named_folder))
        {
            let named_folder = normalised(named_folder);
            found.retain(|file| Some(parent(file)) == named_folder.as_deref());
        }
        // Several matches in one folder, such as `a.jpg` and `a.png`, are not ambiguous.
        match found[..] {
            [] => Ok(None),
            [first, ..] if found.iter().all(|file| parent(file) == parent(first)) => {
                if self.has_exact_names && parent(first) != named_folder {
                    let example = || format!("{} at {first:?}", quote_truncated(raw_name));
                    self.files.audit.count(
                        "image",
                        "found in a different folder than specified",
                        example,
                    );
                }
                let file = if self.prefers_last {
                    found[found.len() - 1]
                } else {
                    first
                };
                Ok(Some(file.to_path_buf()))
            }
            [first, .., last] => Err(format!(
                "the file name {} is ambiguous: it matches both {first:?} and {last:?} in {folder:?}; set data.train_images or data.test_images to the right folder",
                quote_truncated(raw_name)
            )),
            [_] => unreachable!("one file lies in one folder"),
        }
    }
}
