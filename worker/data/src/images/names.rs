//! Heuristics on file and folder names for layout recognition: which split a name refers to, and
//! whether it suggests labels.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use crate::images::lookup::{file_name, stem};

/// Words that mark a folder, file suffix or column as holding labels.
const LABEL_WORDS: [&str; 25] = [
    "seg",
    "segs",
    "segm",
    "segmentation",
    "segmentations",
    "segmented",
    "label",
    "labels",
    "lab",
    "gt",
    "gts",
    "groundtruth",
    "truth",
    "ann",
    "anns",
    "annots",
    "annotation",
    "annotations",
    "manual",
    "matte",
    "mattes",
    "trimap",
    "trimaps",
    "targets",
    "instances",
];
/// Suffixes that may directly follow a split's name, as in `trainset`.
const SPLIT_SUFFIXES: [&str; 8] = [
    "", "set", "data", "annot", "images", "labels", "list", "dataset",
];

/// The split that a file, folder or column value refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SplitRole {
    Train,
    /// Training and validation together.
    TrainVal,
    Validation,
    Test,
}

impl SplitRole {
    pub(crate) fn is_training(self) -> bool {
        matches!(self, Self::Train | Self::TrainVal)
    }

    fn from_word(word: &str) -> Option<Self> {
        let mut bases = SPLIT_SUFFIXES
            .iter()
            .filter_map(|suffix| word.strip_suffix(suffix));
        bases.find_map(|base| match base {
            "train" | "training" => Some(Self::Train),
            "trainval" => Some(Self::TrainVal),
            "val" | "valid" | "validation" | "validate" | "dev" | "eval" | "evaluation" => {
                Some(Self::Validation)
            }
            "test" | "testing" | "holdout" => Some(Self::Test),
            _ => None,
        })
    }

    /// Returns `None` if the name mentions no split, or conflicting splits.
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        let mut roles = Vec::from_iter(
            split_words(name)
                .iter()
                .filter_map(|word| Self::from_word(word)),
        );
        roles.sort_unstable();
        roles.dedup();
        match roles[..] {
            [role] => Some(role),
            [Self::Train, Self::Validation] => Some(Self::TrainVal),
            [Self::Validation, Self::Test] => Some(Self::Test),
            _ => None,
        }
    }

    /// Uses the last path component that names a split.
    pub(crate) fn from_path(path: &Path) -> Option<Self> {
        let mut names = path.iter().rev();
        names.find_map(|name| Self::from_name(&name.to_string_lossy()))
    }
}

/// Splits a name into lowercase words: `obj_TrainData2` gives `obj`, `train` and `data`.
pub(crate) fn split_words(name: &str) -> Vec<String> {
    let (mut words, mut previous) = (Vec::<String>::new(), ' ');
    for ch in name.chars() {
        if ch.is_alphabetic() {
            if !previous.is_alphabetic() || (previous.is_lowercase() && ch.is_uppercase()) {
                words.push(String::new());
            }
            words
                .last_mut()
                .into_iter()
                .for_each(|word| word.extend(ch.to_lowercase()));
        }
        previous = ch;
    }
    words
}

pub(crate) fn has_label_word(name: &str) -> bool {
    let has_label_suffix = |word: &str| {
        ["mask", "masks", "annot"]
            .iter()
            .any(|end| word.ends_with(end))
    };
    split_words(name)
        .iter()
        .any(|word| LABEL_WORDS.contains(&&**word) || has_label_suffix(word))
}

/// Whether the file has a conventional name for a dataset's label file.
pub(crate) fn is_label_file_name(path: &Path) -> bool {
    let name = stem(path);
    let is_usual = |word: &String| ["metadata", "classes", "coco"].contains(&&**word);
    SplitRole::from_name(&name).is_some()
        || has_label_word(&name)
        || split_words(&name).iter().any(is_usual)
}

/// Whether these folders are splits. Classes may be called `train`, `valid` or `test_tube` too.
pub(crate) fn are_splits(folders: &[PathBuf]) -> bool {
    let roles = Vec::from_iter(folders.iter().filter_map(|folder| {
        let name = file_name(folder);
        Some((SplitRole::from_name(&name)?, split_words(&name).len() == 1))
    }));
    let has_split = |is_training, is_exact: bool| {
        roles
            .iter()
            .any(|(role, exact)| role.is_training() == is_training && (*exact || !is_exact))
    };
    let is_exact = 2 * roles.len() < folders.len();
    has_split(true, is_exact) && has_split(false, is_exact)
}

/// Compares two paths, ignoring split names. Returns 0 if they match, and a negative score
/// otherwise.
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

/// The deepest common ancestor of `folders`.
pub(crate) fn common_folder<'p>(folders: impl IntoIterator<Item = &'p Path>) -> PathBuf {
    let shared = |common: &'p Path, folder: &'p Path| {
        let mut ancestor = common.ancestors();
        ancestor
            .find(|ancestor| folder.starts_with(ancestor))
            .unwrap_or(Path::new(""))
    };
    folders
        .into_iter()
        .reduce(shared)
        .unwrap_or(Path::new(""))
        .to_path_buf()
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
