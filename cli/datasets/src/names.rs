//! Heuristics on file and folder names for recognising a dataset's layout, and the formatting of
//! paths in messages.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use convoy_data::images::lookup::stem;
use convoy_data::images::names::{SplitRole, has_label_word, split_words};

/// Files with these words in their names are documentation.
const DOCUMENTATION_WORDS: [&str; 6] = [
    "readme", "license", "licence", "copying", "citation", "notice",
];

pub(crate) fn is_documentation(file: &Path) -> bool {
    split_words(&stem(file))
        .iter()
        .any(|word| DOCUMENTATION_WORDS.contains(&&**word))
}

/// Whether the file has a conventional name for a dataset's label file.
pub(crate) fn is_label_file_name(path: &Path) -> bool {
    let name = stem(path);
    let is_usual = |word: &String| ["metadata", "classes", "coco"].contains(&&**word);
    SplitRole::from_name(&name).is_some()
        || has_label_word(&name)
        || split_words(&name).iter().any(is_usual)
}

/// Scores how similar two paths are: the negated number of words and numbers that only one of them
/// has, ignoring split names. The best score is 0, as for `labels/train` and `labels/val`.
pub(crate) fn path_similarity(left: &Path, right: &Path) -> isize {
    let tokens = |path: &Path| {
        let text = path.to_string_lossy();
        let mut tokens = split_words(&text);
        tokens.retain(|word| SplitRole::from_word(word).is_none());
        let numbers = text.split(|ch: char| !ch.is_ascii_digit());
        tokens.extend(
            numbers
                .filter(|number| !number.is_empty())
                .map(str::to_owned),
        );
        tokens
    };
    let (left, right) = (tokens(left), tokens(right));
    let count_missing = |source: &[String], others: &[String]| {
        source
            .iter()
            .filter(|token| !others.contains(token))
            .count()
    };
    -((count_missing(&left, &right) + count_missing(&right, &left)) as isize)
}

/// The components of `path` that do not occur in `other`.
pub(crate) fn unique_components(path: &Path, other: &Path) -> Vec<String> {
    let unique = path
        .iter()
        .filter(|name| other.iter().all(|component| component != *name));
    unique
        .map(|name| name.to_string_lossy().into_owned())
        .collect()
}

/// For paths that differ in one component, returns a pattern with one `*` and the text it matches
/// in each path. The `*` covers all digits of a number, so that files added later match too.
pub(crate) fn infer_pattern(paths: &[&Path]) -> Option<(PathBuf, Vec<String>)> {
    let names = |path: &&Path| {
        path.iter()
            .map(OsStr::to_str)
            .map(|name| Some(name?.to_owned()))
            .collect::<Option<Vec<_>>>()
    };
    let components: Vec<Vec<String>> = paths.iter().map(names).collect::<Option<_>>()?;
    let first = components
        .first()
        .filter(|first| components.iter().all(|other| other.len() == first.len()))?;
    let differs = |level: &usize| {
        components
            .iter()
            .any(|other| other[*level] != first[*level])
    };
    let [level] = Vec::from_iter((0..first.len()).filter(differs))[..] else {
        return None;
    };
    let (name, names) = (&first[level], || {
        components.iter().map(|other| other[level].as_str())
    });
    let boundaries = || {
        name.char_indices()
            .map(|(offset, _)| offset)
            .chain([name.len()])
    };
    // Find the longest common prefix, then the longest common suffix that doesn't overlap it.
    let end = boundaries()
        .take_while(|end| names().all(|other| other.starts_with(&name[..*end])))
        .last()?;
    let prefix = name[..end].trim_end_matches(|ch: char| ch.is_ascii_digit());
    let is_shared = |start: &usize| {
        *start >= prefix.len()
            && names().all(|other| other[prefix.len()..].ends_with(&name[*start..]))
    };
    let suffix =
        name[boundaries().find(is_shared)?..].trim_start_matches(|ch: char| ch.is_ascii_digit());
    let wildcards = names().map(|other| other[prefix.len()..other.len() - suffix.len()].to_owned());
    let mut pattern = first.clone();
    pattern[level] = format!("{prefix}*{suffix}");
    Some((pattern.iter().collect(), wildcards.collect()))
}

/// Formats a path relative to the dataset root for a message.
pub(crate) fn quote_path(path: &Path) -> String {
    format!("{:?}", path_or_dot(path))
}

/// Replaces an empty relative path with `.`, for use in a spec.
pub(crate) fn path_or_dot(path: &Path) -> PathBuf {
    match path.as_os_str().is_empty() {
        true => ".".into(),
        false => path.to_path_buf(),
    }
}
